//! gRPC on the wire. An RPC's request and response are each one or more [`Part`]s, which travel as typed payloads.

// Without the adapter, only the fuzz target and the lookup of handlers use this module.
#![cfg_attr(not(feature = "tonic"), allow(dead_code))]

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::cbor;
use crate::wire::frame::CHUNK;
use crate::wire::typed::MAGIC;

/// The most data that this node puts into a part of a stream, in bytes. Streams take turns between parts, and a message of 64 KiB
/// needs only one.
pub(crate) const MAX_STREAMED_DATA: usize = 2 * CHUNK;
/// The length of such a part, in bytes. The head of its byte string has five.
pub(crate) const MAX_STREAMED_PART: usize = MAGIC.len() + ONLY_DATA.len() + 5 + MAX_STREAMED_DATA;

/// In CBOR: a map of one entry, and the key `data`.
const ONLY_DATA: &[u8] = b"\xa1\x64data";

/// The limit on a list of headers or trailers, in bytes. Each field counts [`FIELD_OVERHEAD`] more, as in HTTP/2.
pub(crate) const MAX_FIELDS: usize = 64 * 1024;
const FIELD_OVERHEAD: usize = 32;

/// The limit on a method's path, in bytes.
const MAX_PATH: usize = 512;

/// A part of a request or of a response. What is empty is left out.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Part {
    /// In the first part of a response: the HTTP status, unless that is 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<u16>,
    /// In the first part: a list of [fields](decode_fields).
    #[serde(with = "crate::payload::shared_bytes", skip_serializing_if = "Bytes::is_empty")]
    pub(crate) headers: Bytes,
    /// In the first part of a request: the `host:port` by which the client knows the server, unless that is the advertised one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) authority: Option<Box<str>>,
    /// The next bytes of gRPC's length-prefixed messages.
    #[serde(with = "crate::payload::shared_bytes", skip_serializing_if = "Bytes::is_empty")]
    pub(crate) data: Bytes,
    /// The slices after `data`, in a part that was [received in slices](Self::decode).
    #[serde(skip)]
    pub(crate) more_data: VecDeque<Bytes>,
    /// In the last part of a response.
    #[serde(with = "crate::payload::shared_bytes", skip_serializing_if = "Bytes::is_empty")]
    pub(crate) trailers: Bytes,
    /// In the request of a call: the token under which the server may push further parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rest: Option<u64>,
    /// In the response to a call: the server pushes the further parts under the request's token.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) pushed: bool,
}

impl Part {
    /// Decodes the payload that consists of the slices `first` and `more`. A part with only data keeps those, without a copy.
    pub(crate) fn decode(mut first: Bytes, mut more: VecDeque<Bytes>) -> Result<Self, String> {
        if let Some(start) = start_of_data(&first, more.iter().map(Bytes::len).sum()) {
            first.advance(start);
            return Ok(Self { data: first, more_data: more, ..Self::default() });
        }
        if !more.is_empty() {
            more.push_front(first);
            first = more.make_contiguous().concat().into();
        }
        cbor::decode_sharing(&first)
    }

    pub(crate) fn has_data(&self) -> bool {
        !self.data.is_empty() || !self.more_data.is_empty()
    }

    /// Takes the next slice of its data.
    pub(crate) fn take_data(&mut self) -> Option<Bytes> {
        let first = Some(std::mem::take(&mut self.data)).filter(|data| !data.is_empty());
        first.or_else(|| self.more_data.pop_front())
    }
}

/// Where the data begins in `first`, if that and so many `more` bytes are a part with only data, as this library encodes it.
fn start_of_data(first: &[u8], more: usize) -> Option<usize> {
    let mut rest = first.strip_prefix(&MAGIC)?.strip_prefix(ONLY_DATA)?;
    // The head of a byte string has its length, or says that 1, 2 or 4 bytes with the length follow (RFC 8949, section 3).
    let len = match rest.try_get_u8().ok()? {
        head @ 0x40..0x58 => u64::from(head - 0x40),
        head @ 0x58..=0x5a => rest.try_get_uint(1 << (head - 0x58)).ok()?,
        _ => return None,
    };
    (len == (rest.len() + more) as u64).then_some(first.len() - rest.len())
}

/// The service of a path such as `/package.Service/Method`. A path has only one spelling, so an interceptor can rely on it.
pub(crate) fn service_of(path: &str) -> Option<&str> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
    };
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    (path.len() <= MAX_PATH && is_name(service) && is_name(method)).then_some(service)
}

/// Encodes names and values. `None` if they exceed [`MAX_FIELDS`].
pub(crate) fn encode_fields<'a>(
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Option<Bytes> {
    let (mut encoded, mut left) = (Vec::with_capacity(128), MAX_FIELDS);
    for (name, value) in fields {
        left = left.checked_sub(name.len() + value.len() + FIELD_OVERHEAD)?;
        for text in [name, value] {
            encoded.put_u16(text.len() as u16);
            encoded.put_slice(text);
        }
    }
    Some(encoded.into())
}

/// Passes each name and value to `add`. `None` if the list is malformed or exceeds [`MAX_FIELDS`], or `add` refuses a field.
pub(crate) fn decode_fields<'a>(
    mut encoded: &'a [u8],
    mut add: impl FnMut(&'a [u8], &'a [u8]) -> Option<()>,
) -> Option<()> {
    let mut left = MAX_FIELDS;
    while !encoded.is_empty() {
        let mut text = || {
            let len = encoded.try_get_u16().ok()?;
            encoded.split_off(..usize::from(len))
        };
        let (name, value) = (text()?, text()?);
        left = left.checked_sub(name.len() + value.len() + FIELD_OVERHEAD)?;
        add(name, value)?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(part: &Part) -> Bytes {
        let mut payload = bytes::BytesMut::new();
        cbor::encode(part, &mut payload).unwrap();
        payload.freeze()
    }

    #[test]
    fn data_is_not_copied_and_survives_any_split() {
        for len in [1, 23, 24, 255, 256, 65_535, 65_536, MAX_STREAMED_DATA] {
            let data: Bytes = (0..len).map(|n| (n % 251) as u8).collect();
            let payload = encoded(&Part { data: data.clone(), ..Part::default() });
            assert!(payload.len() <= MAX_STREAMED_PART);
            for at in 0..payload.len().min(20) {
                let mut part =
                    Part::decode(payload.slice(..at), [payload.slice(at..)].into()).unwrap();
                let slices = Vec::from_iter(std::iter::from_fn(|| part.take_data()));
                assert!(slices.concat() == data, "{len} at {at}");
                let is_shared = payload.as_ptr_range().contains(&slices[0].as_ptr());
                assert_eq!(is_shared, at >= payload.len() - len, "{len} at {at}");
            }
            assert!(Part::decode(payload.slice(..payload.len() - 1), [].into()).is_err());
            assert!(Part::decode(payload, ["x".into()].into()).is_err());
        }
    }

    #[test]
    fn part_with_trailers_is_decoded_from_slices() {
        let part = Part { data: vec![7; 99].into(), trailers: "t".into(), ..Part::default() };
        let mut payload = encoded(&part);
        assert_eq!(Part::decode(payload.split_to(50), [payload].into()), Ok(part));
    }

    #[test]
    fn path_has_one_spelling() {
        assert_eq!(service_of("/grpc.health.v1.Health/Check"), Some("grpc.health.v1.Health"));
        let long = format!("/a/{}", "b".repeat(MAX_PATH));
        for path in
            ["a/b", "/a", "/a/", "//b", "/a/b/", "/a/b?c", "/a/%62", "/a/b#", "/a/b\n", &long]
        {
            assert_eq!(service_of(path), None, "{path}");
        }
    }

    #[test]
    fn both_sides_have_the_same_limit_on_fields() {
        let count = |encoded: &[u8]| {
            let mut count = 0;
            let add = |_, _| {
                count += 1;
                Some(())
            };
            decode_fields(encoded, add).map(|()| count)
        };
        let fields =
            |count| encode_fields(std::iter::repeat_n((&b"name"[..], &[b'x'; 28][..]), count));
        let full = fields(1024).unwrap();
        assert_eq!((count(&full), fields(1025)), (Some(1024), None));
        assert_eq!(count(&[&full[..], &[0; 4]].concat()), None);
        assert!((1..36).all(|len| count(&full[..len]).is_none()));
    }
}
