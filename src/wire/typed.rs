//! The envelope of a typed payload: what tells it from a raw one, and its compression.

mod unpack;

use std::borrow::Cow;

use bytes::BytesMut;
use miniz_oxide::deflate::compress_to_vec_zlib;
use miniz_oxide::inflate::{DecompressError, decompress_to_vec_zlib_with_limit};

pub(crate) use self::unpack::{unpack, unpack_tell};
use super::codec::Fields;
use super::context::Values;
use super::frame::{RemoteTellRef, TELL_BYTE, topic_message};
use super::{FrameError, MAX_FRAME};

/// Tag 55799, with which a payload begins.
pub(crate) const MAGIC: [u8; 3] = [0xd9, 0xd9, 0xf7];
/// Tag 55798 takes its place if the payload has packed arrays.
pub(crate) const PACKED_MAGIC: [u8; 3] = [0xd9, 0xd9, 0xf6];
/// Tag 64 (RFC 8746) marks a byte string that stands for an array of its bytes.
pub(crate) const PACKED_ARRAY: [u8; 2] = [0xd8, 64];
/// After [`MAGIC`]: tag 55797, an array of two, and the head of a byte string.
const CONTEXT: [u8; 5] = [0xd9, 0xd9, 0xf5, 0x82, 0x59];
/// In CBOR: a byte string whose length takes four bytes.
const LONG_BYTE_STRING: u8 = 0x5a;
/// The manifest of a topic's messages.
pub(crate) const MANIFEST: &str = "cbor";

/// The gossip topic of an actor cluster's membership. Its messages are no requests, so they have no context.
pub(crate) const MEMBERSHIP_TOPIC: &str = "cluster-quic/membership";

/// Longer payloads are compressed. The rest of a message is for its header.
pub(crate) const MAX_PLAIN: usize = MAX_FRAME - 16 * 1024;
/// A compressed payload inflates to at most so many times its length, because the node's budgets count only that length.
/// The names of fields can make a list of small structs that much longer than its values.
pub(crate) const MAX_INFLATION: usize = 8;
/// The limit before compression.
pub(crate) const MAX_ENCODED: usize = MAX_INFLATION * MAX_PLAIN;

/// Compresses the payload from `start` on, if it needs that to fit into a message.
#[inline]
pub(crate) fn fit(buf: &mut BytesMut, start: usize) -> Result<(), FrameError> {
    if buf.len() - start > MAX_PLAIN { compress(buf, start) } else { Ok(()) }
}

fn compress(buf: &mut BytesMut, start: usize) -> Result<(), FrameError> {
    let len = buf.len() - start;
    let compressed = (len <= MAX_ENCODED).then(|| compress_to_vec_zlib(&buf[start..], 1));
    let Some(mut compressed) = compressed.filter(|compressed| compressed.len() <= MAX_PLAIN) else {
        return Err(FrameError::TooLarge { len, max: MAX_PLAIN });
    };
    compressed.resize(compressed.len().max(len.div_ceil(MAX_INFLATION)), 0);
    // A new buffer, because budgets count the length and not the capacity.
    *buf = BytesMut::from(&buf[..start]);
    buf.extend_from_slice(&compressed);
    Ok(())
}

/// Whether `payload` has the header of a zlib stream: deflate with a window of any size, and the check bits.
#[inline]
fn is_zlib(payload: &[u8]) -> bool {
    payload.first_chunk().is_some_and(|&header| {
        header[0] & 0x8f == 8 && u16::from_be_bytes(header).is_multiple_of(31)
    })
}

/// Undoes [`fit`].
#[inline]
pub(crate) fn inflate(payload: &[u8]) -> Result<Cow<'_, [u8]>, DecompressError> {
    if !is_zlib(payload) {
        return Ok(payload.into());
    }
    decompress_to_vec_zlib_with_limit(payload, MAX_INFLATION * payload.len()).map(Cow::Owned)
}

/// Appends a topic's payload, which `encode` appends, wrapped together with the values of its context.
#[inline]
pub(crate) fn put_with_context<T>(
    values: &Values,
    buf: &mut BytesMut,
    encode: impl FnOnce(&mut BytesMut) -> T,
) -> T {
    buf.extend_from_slice(&MAGIC);
    buf.extend_from_slice(&CONTEXT);
    buf.extend_from_slice(&(values.encoded().len() as u16).to_be_bytes());
    buf.extend_from_slice(values.encoded());
    buf.extend_from_slice(&[LONG_BYTE_STRING, 0, 0, 0, 0]);
    let start = buf.len();
    let encoded = encode(buf);
    let len = (buf.len() - start) as u32;
    buf[start - size_of::<u32>()..start].copy_from_slice(&len.to_be_bytes());
    encoded
}

#[cfg(test)]
pub(crate) fn with_context(values: &Values, payload: &[u8]) -> BytesMut {
    let mut buf = BytesMut::new();
    put_with_context(values, &mut buf, |buf| buf.extend_from_slice(payload));
    buf
}

/// Undoes [`put_with_context`], and returns the encoded values too. Any other payload stays as it is.
#[inline]
pub(crate) fn split_context(payload: &[u8]) -> (&[u8], &[u8]) {
    let split = || {
        let (len, rest) =
            payload.strip_prefix(&MAGIC)?.strip_prefix(&CONTEXT)?.split_first_chunk()?;
        let (values, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
        let (len, inner) = rest.strip_prefix(&[LONG_BYTE_STRING])?.split_first_chunk()?;
        (u32::from_be_bytes(*len) as usize == inner.len()).then_some((values, inner))
    };
    split().unwrap_or((&[], payload))
}

/// Whether a method's response holds the application's error.
pub(crate) fn is_error(payload: &[u8]) -> bool {
    payload.get(MAGIC.len()..).is_some_and(|item| item.starts_with(b"\xa1\x63Err"))
}

/// The first bytes of a payload, also of a compressed one.
fn magic(payload: &[u8]) -> Option<[u8; 3]> {
    if !is_zlib(payload) {
        return payload.first_chunk().copied();
    }
    let begin = decompress_to_vec_zlib_with_limit(payload, MAGIC.len());
    begin.unwrap_or_else(|error| error.output).first_chunk().copied()
}

fn topic_magic(tell: &RemoteTellRef<'_>) -> Option<[u8; 3]> {
    ((tell.manifest, tell.sender_path) == (MANIFEST, None)).then(|| magic(tell.payload))?
}

/// Whether `tell` is a topic's message. Raw tells may have that manifest too.
pub(crate) fn is_topic(tell: &RemoteTellRef<'_>) -> bool {
    matches!(topic_magic(tell), Some(MAGIC | PACKED_MAGIC))
}

pub(crate) fn is_typed(payload: &[u8]) -> bool {
    matches!(magic(payload), Some(MAGIC | PACKED_MAGIC))
}

/// False only if `payload` [is not typed](is_typed). Decompresses nothing.
pub(crate) fn may_be_typed(payload: &[u8]) -> bool {
    is_zlib(payload) || is_typed(payload)
}

/// Like [`is_topic`], for a frame without its prefix. Decodes only frames with that manifest, because every tell comes by.
#[inline]
pub(crate) fn is_topic_frame(frame: &[u8]) -> bool {
    let mut fields = Fields::of(frame.get(1..).unwrap_or_default());
    let manifest = fields.bytes().and_then(|_target_path| fields.bytes());
    manifest.is_ok_and(|manifest| manifest == MANIFEST.as_bytes())
        && topic_message(frame).is_some_and(|tell| is_topic(&tell))
}

/// The topic and the payload, if `frame` is a topic's uncompressed message.
#[inline]
pub(crate) fn plain_message(frame: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut fields = Fields::of(frame.strip_prefix(&[TELL_BYTE])?);
    let (path, manifest, payload) =
        (fields.bytes().ok()?, fields.bytes().ok()?, fields.bytes().ok()?);
    let is_typed = matches!(*payload.first_chunk()?, MAGIC | PACKED_MAGIC);
    let has_no_sender = fields.rest() == [0];
    let is_topic = manifest == MANIFEST.as_bytes() && has_no_sender;
    (is_topic && is_typed).then_some((path, payload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::ClusterFrame;

    #[test]
    fn only_a_plain_message_of_the_topic_is_one() {
        let payload = b"\xd9\xd9\xf7\x07";
        let plain =
            RemoteTellRef { target_path: "t", manifest: MANIFEST, payload, sender_path: None };
        let message = |tell: RemoteTellRef<'_>, trailing: &[u8]| {
            let frame = ClusterFrame::<()>::RemoteTell(tell.to_owned()).encode().unwrap();
            let frame = [&frame, trailing].concat();
            plain_message(&frame)
                .filter(|(topic, _)| topic == b"t")
                .map(|(_, payload)| payload.to_vec())
        };
        assert_eq!([message(plain, &[]), message(plain, &[0])], [Some(payload.to_vec()), None]);
        for other in [
            RemoteTellRef { target_path: "t/", ..plain },
            RemoteTellRef { manifest: "raw", ..plain },
            RemoteTellRef { sender_path: Some(""), ..plain },
            RemoteTellRef { payload: &payload[1..], ..plain },
        ] {
            assert_eq!(message(other, &[]), None, "{other:?}");
        }
    }

    #[test]
    fn a_compressed_payload_is_known_by_what_it_inflates_to() {
        let typed = [&MAGIC[..], &[7; 100_000]].concat();
        for (plain, expected) in [(&typed[..], true), (&typed[1..], false)] {
            let payload = &compress_to_vec_zlib(plain, 1);
            let tell =
                RemoteTellRef { target_path: "t", manifest: MANIFEST, payload, sender_path: None };
            assert_eq!(is_topic(&tell), expected);
        }
    }
}
