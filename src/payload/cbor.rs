//! The payloads of the typed layer: self-described CBOR (RFC 8949), compressed if that makes it fit into a message.
//!
//! The serde mapping of cbor4ii does not suit, because it turns JSON's `null` into `[]` and `Some(None)` into `None`, and does not
//! limit memory.

mod de;
mod memory;
mod packed;
mod ser;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::ser::Style;
use crate::payload::shared_bytes::lend;
use crate::util::text::escape_truncated;
use crate::util::yielding::before_serde;
use crate::wire::FrameError;
use crate::wire::message::{Appended, SharedPart};
use crate::wire::typed::{MAGIC, MAX_ENCODED, MAX_PLAIN, PACKED_MAGIC, fit, inflate};

const NULL: u8 = 0xf6;
const UNDEFINED: u8 = 0xf7;
/// Tag 122 marks a `Some` whose content would be taken for `None`.
const SOME: [u8; 2] = [0xd8, 122];

/// A decoded value may take so many times its payload's length, within these bounds.
const MEMORY_PER_BYTE: usize = 128;
const MIN_MEMORY: usize = 32 << 20;
const MAX_MEMORY: usize = 256 << 20;
const TOO_LARGE: usize = MAX_ENCODED + 1;
const MAX_DEPTH: usize = 128;

/// The capacity to begin with. Growing a buffer step by step takes longer than encoding a small struct.
pub(crate) const SMALL: usize = 192;

/// What becomes of a payload that does not fit into a message.
#[derive(Clone, Copy)]
pub(crate) enum Oversize {
    Compress,
    /// For a sender that can split its value, which takes far less time.
    #[cfg_attr(not(feature = "openraft-0_10"), expect(dead_code))]
    Refuse,
}

/// What the receiver knows of the type that was encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// It is a version of the receiver's type.
    SameType,
    /// It only has the same name, so its fields and variants must show that it is related.
    Namesake,
}

/// Appends the payload for `value`.
pub(crate) fn encode<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
) -> Result<(), FrameError> {
    buf.reserve(SMALL);
    encode_counting(value, buf).map(drop)
}

/// The same for a call, whose message can leave out one [shared](crate::shared_bytes) field.
pub(crate) fn encode_sharing<T: Serialize + ?Sized>(value: &T, buf: &mut BytesMut) -> Appended {
    let mut shared = None;
    encode_parts(value, buf, Some(&mut shared), Style::USUAL).map(|_| shared)
}

/// The same for a receiver that may borrow each sequence of bytes, however short.
#[inline]
pub(super) fn encode_lendable<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
    oversize: Oversize,
) -> Result<(), FrameError> {
    let max_bytes = match oversize {
        Oversize::Compress => MAX_ENCODED,
        Oversize::Refuse => MAX_PLAIN,
    };
    encode_parts(value, buf, None, Style { max_bytes, min_packed: 0 }).map(drop)
}

/// Whether `E` is the error of this module's serializer and deserializer, which identifies those.
pub(crate) fn is_own_error<E>() -> bool {
    std::any::type_name::<E>() == std::any::type_name::<Error>()
}

/// Like [`encode`], but returns a measure of the work: the bytes that were not copied in bulk.
#[inline]
pub(crate) fn encode_counting<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
) -> Result<usize, FrameError> {
    encode_parts(value, buf, None, Style::USUAL)
}

#[inline]
fn encode_parts<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
    shared: Option<&mut Option<SharedPart>>,
    style: Style,
) -> Result<usize, FrameError> {
    let start = buf.len();
    buf.extend_from_slice(&MAGIC);
    let mut encoder = ser::Encoder::new(buf, shared.is_some(), style);
    let encoded = value.serialize(&mut encoder);
    let (copied, refused, left_out) = (encoder.copied, encoder.refused, encoder.left_out.take());
    if encoder.has_packed {
        buf[start..][..MAGIC.len()].copy_from_slice(&PACKED_MAGIC);
    }
    if let (Some(shared), Some((at, bytes))) = (shared, left_out) {
        let part = SharedPart { bytes, tail: buf.len() - at };
        match buf.len() - start + part.bytes.len() {
            ..=MAX_PLAIN => *shared = Some(part),
            len @ TOO_LARGE.. => return Err(FrameError::TooLarge { len, max: MAX_PLAIN }),
            // It has to be compressed.
            _ => part.copy_into(buf),
        }
    }
    let len = (buf.len() - start).saturating_add(refused);
    if len > style.max_bytes {
        return Err(FrameError::TooLarge { len, max: MAX_PLAIN });
    }
    encoded.map_err(|error| FrameError::Encode((*error.0).into()))?;
    fit(buf, start).map(|()| len.saturating_sub(copied))
}

/// Returns the value, or the cause in words.
#[inline]
pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    decode_counting(payload, &mut 0)
}

/// The same for a call, whose [shared](crate::shared_bytes) fields may refer to `payload`.
pub(crate) fn decode_sharing<T: DeserializeOwned>(payload: &Bytes) -> Result<T, String> {
    lend(payload, || decode(payload))
}

/// Also sets `copied` to the bytes that were copied in bulk.
#[inline]
pub(crate) fn decode_counting<T: DeserializeOwned>(
    payload: &[u8],
    copied: &mut usize,
) -> Result<T, String> {
    decode_inflated(&inflated(payload)?, payload.len(), Sender::SameType, copied)
}

/// The first step of decoding.
#[inline]
pub(super) fn inflated(payload: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    before_serde(payload.len());
    inflate(payload).map_err(|error| format!("it cannot be inflated: {error}"))
}

/// The second step, for a payload that has arrived as `sent_bytes`.
#[inline]
pub(super) fn decode_inflated<'de, T: Deserialize<'de>>(
    inflated: &'de [u8],
    sent_bytes: usize,
    sender: Sender,
    copied: &mut usize,
) -> Result<T, String> {
    let Some((&(MAGIC | PACKED_MAGIC), item)) = inflated.split_first_chunk() else {
        return Err("it is no typed payload: both nodes must use the declaration".into());
    };
    let memory = sent_bytes.saturating_mul(MEMORY_PER_BYTE).clamp(MIN_MEMORY, MAX_MEMORY);
    let mut decoder = de::Decoder::new(item);
    decoder.sender = sender;
    let value = decoder.whole(memory);
    *copied = decoder.copied;
    value.map_err(|error| escape_truncated(&error.0, 500))
}

/// One word, so that results stay in registers.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Error(Box<Box<str>>);

impl Error {
    #[cold]
    fn new(text: impl fmt::Display) -> Self {
        Self(Box::new(text.to_string().into()))
    }
}

impl serde::ser::Error for Error {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Self::new(text)
    }
}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Self::new(text)
    }
}
