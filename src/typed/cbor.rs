//! The payloads of the typed layer: self-described CBOR (RFC 8949), compressed if that makes it fit into a message.
//!
//! cbor4ii reads and writes the items. Its own serde mapping is not used, because it turns JSON's `null` into `[]` and
//! `Some(None)` into `None`, and does not limit memory.

mod de;
mod memory;
mod ser;
#[cfg(test)]
mod tests;

use std::fmt;

use bytes::BytesMut;
use miniz_oxide::deflate::compress_to_vec_zlib;
use miniz_oxide::inflate::decompress_to_vec_zlib_with_limit;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::text::escape_truncated;
use crate::wire::typed::{MAGIC, ZLIB};
use crate::wire::{FrameError, MAX_FRAME};

const NULL: u8 = 0xf6;
const UNDEFINED: u8 = 0xf7;
/// Tag 122 marks a `Some` whose content would be taken for `None`.
const SOME: [u8; 2] = [0xd8, 122];

/// Longer payloads are compressed. The rest of a message is for its header.
const MAX_PLAIN: usize = MAX_FRAME - 16 * 1024;
/// A compressed payload inflates to at most so many times its length, because the node's budgets count only that length.
/// The names of fields can make a list of small structs that much longer than its values.
const MAX_INFLATION: usize = 8;
/// The limit before compression.
const MAX_ENCODED: usize = MAX_INFLATION * MAX_PLAIN;
/// A decoded value may take so many times its payload's length, within these bounds.
const MEMORY_PER_BYTE: usize = 128;
const MIN_MEMORY: usize = 32 << 20;
const MAX_MEMORY: usize = 256 << 20;
const MAX_DEPTH: usize = 128;

/// Appends the payload for `value`.
pub(super) fn encode<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
) -> Result<(), FrameError> {
    let start = buf.len();
    buf.extend_from_slice(&MAGIC);
    let encoded = value.serialize(&mut ser::Encoder::new(buf));
    let len = buf.len() - start;
    if len > MAX_ENCODED {
        return Err(FrameError::TooLarge { len, max: MAX_FRAME });
    }
    encoded.map_err(|error| FrameError::Encode(error.0.into()))?;
    if len > MAX_PLAIN {
        let mut compressed = compress_to_vec_zlib(&buf[start..], 1);
        compressed.resize(compressed.len().max(len.div_ceil(MAX_INFLATION)), 0);
        if compressed.len() > MAX_PLAIN {
            return Err(FrameError::TooLarge { len, max: MAX_FRAME });
        }
        // A new buffer, because budgets count the length and not the capacity.
        *buf = BytesMut::from(&buf[..start]);
        buf.extend_from_slice(&compressed);
    }
    Ok(())
}

/// Returns the value, or the cause in words.
pub(super) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    let inflate = || {
        decompress_to_vec_zlib_with_limit(payload, MAX_INFLATION * payload.len())
            .map_err(|error| format!("it cannot be inflated: {error}"))
    };
    let inflated = (payload.first() == Some(&ZLIB)).then(inflate).transpose()?;
    let Some(item) = inflated.as_deref().unwrap_or(payload).strip_prefix(&MAGIC) else {
        return Err("it is no typed payload: both nodes must use the declaration".into());
    };
    let memory = payload.len().saturating_mul(MEMORY_PER_BYTE).clamp(MIN_MEMORY, MAX_MEMORY);
    de::Decoder::new(item).whole(memory).map_err(|error| escape_truncated(&error.0, 500))
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Error(Box<str>);

impl Error {
    #[cold]
    fn new(text: impl fmt::Display) -> Self {
        Self(text.to_string().into())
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
