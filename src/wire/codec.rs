//! Encodes and decodes frames, raw gossip and control messages with bincode. No other file names bincode.
//!
//! The configuration is bincode 2's `config::standard()` (little-endian varints, `u32` enum tags), because
//! `atomr-cluster` uses the same.
//!
//! Decoding has a limit in bytes. Without it, ten bytes that claim to be a string of 64 TiB would abort the
//! process on allocation. [`guard`] stops the attacks that a limit in bytes does not stop.

use std::cell::Cell;
use std::str::Utf8Error;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::error::{DecodeError, EncodeError};
use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use self::budget::Budget;
use self::checksum::Summed;
use self::guard::guarded;
use crate::util::text::escape;
use crate::wire::FrameError;
use crate::wire::MAX_FRAME;

mod budget;
mod checksum;
mod guard;

const ENCODE: Configuration = bincode::config::standard();
const DECODE: Configuration<LittleEndian, Varint, Limit<DECODE_LIMIT>> =
    bincode::config::standard().with_limit::<DECODE_LIMIT>();

/// How many bytes bincode may count while it decodes one frame. This is more than a frame's greatest length,
/// because bincode counts the full width of an integer even if its encoding is shorter.
///
/// The elements of a frame's sequences and maps may also take this many bytes of memory.
const DECODE_LIMIT: usize = 2 * MAX_FRAME;

/// Raw gossip is all that has the application's types.
const USE_A_TOPIC: &str = "use a `GossipTopic`";

/// Appends the encoding of `value` to `buf`. After an error `buf` may hold a part of it, which the caller has
/// to cut off.
pub(crate) fn encode<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
) -> Result<(), FrameError> {
    let mut appender = Appender { buf, len: 0 };
    let encoded = bincode::serde::encode_into_writer(value, &mut appender, ENCODE);
    encoded.map(drop).map_err(|e| match e {
        EncodeError::UnexpectedEnd => FrameError::TooLarge { len: appender.len, max: MAX_FRAME },
        EncodeError::Serde(_) => FrameError::Encode(format!(
            "bincode needs lengths in advance, so it does not support `flatten`: {USE_A_TOPIC}"
        )),
        EncodeError::OtherString(text) => FrameError::Encode(text),
        other => FrameError::Encode(other.to_string()),
    })
}

/// Decodes a `T`, which may borrow from `bytes`. Every byte must belong to it.
///
/// This decodes gossip, whose type the user defines, and control messages. Only gossip needs the guard: the
/// types of control messages are not recursive, and each of their elements takes at least a byte.
pub(crate) fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, FrameError> {
    let budget = Budget::new(bytes.len(), DECODE_LIMIT);
    let (value, used) = bincode::serde::seed_decode_from_slice(guarded(&budget), bytes, DECODE)
        .map_err(|e| budget.refusal().unwrap_or_else(|| undecodable(e)))?;
    match bytes.len() - used {
        0 => Ok(value),
        trailing => Err(FrameError::Trailing { bytes: trailing }),
    }
}

/// Like [`encode`], for a type of the application. Returns the value's [`checksum`].
pub(crate) fn encode_summed<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
) -> Result<u64, FrameError> {
    let sum = Cell::new(0);
    encode(&Summed::new(value, &sum), buf)?;
    Ok(sum.get())
}

/// Fails unless `value`, which has just been decoded, has the checksum of the value that was sent.
pub(crate) fn verify<T: Serialize>(value: &T, checksum: u64) -> Result<(), FrameError> {
    if encode_summed(value, &mut BytesMut::new()) == Ok(checksum) {
        return Ok(());
    }
    let cause = match checksum {
        0 => "its sender has another type, or an older release",
        _ => "its sender has another type, or it skips a variant or a field",
    };
    let name = std::any::type_name::<T>();
    Err(FrameError::Decode(format!("`{name}` would be misread, because {cause}: {USE_A_TOPIC}")))
}

/// Puts bincode's error into words. Its own text is Rust code, such as `OtherString("...")`.
fn undecodable(error: DecodeError) -> FrameError {
    FrameError::Decode(match error {
        DecodeError::OtherString(text) => escape(&text),
        DecodeError::UnexpectedEnd { additional } => format!("{additional} bytes are missing"),
        DecodeError::LimitExceeded => "a length exceeds the maximum frame size".into(),
        DecodeError::Serde(_) => {
            format!("the type needs a self-describing format, which bincode is not: {USE_A_TOPIC}")
        }
        DecodeError::Utf8 { inner } => inner.to_string(),
        other => other.to_string(),
    })
}

/// Splits the encoding of an enum into its tag and its content.
pub(crate) fn split_tag(bytes: &[u8]) -> Result<(u32, &[u8]), FrameError> {
    let (tag, used) = bincode::decode_from_slice::<u32, _>(bytes, DECODE).map_err(undecodable)?;
    Ok((tag, &bytes[used..]))
}

/// How many bytes bincode's varint needs for the length `n`.
#[inline]
pub(crate) const fn varint_len(n: usize) -> usize {
    match n {
        0..=250 => 1,
        251..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        _ => 9,
    }
}

/// Appends a length, as bincode does before text and bytes.
#[inline]
pub(crate) fn put_len(buf: &mut BytesMut, n: usize) {
    match short_len(n) {
        Some(byte) => buf.put_u8(byte),
        None => put_long_len(buf, n),
    }
}

/// The single byte that encodes a length below 251; `None` for a greater length.
#[inline]
pub(crate) fn short_len(n: usize) -> Option<u8> {
    u8::try_from(n).ok().filter(|byte| *byte < U16)
}

fn put_long_len(buf: &mut BytesMut, n: usize) {
    match varint_len(n) {
        0..=3 => {
            buf.put_u8(U16);
            buf.put_u16_le(n as u16);
        }
        5 => {
            buf.put_u8(U32);
            buf.put_u32_le(n as u32);
        }
        _ => {
            buf.put_u8(U64);
            buf.put_u64_le(n as u64);
        }
    }
}

/// Appends `bytes` with their length in front.
#[inline]
pub(crate) fn put_bytes(buf: &mut BytesMut, bytes: &[u8]) {
    put_len(buf, bytes.len());
    buf.extend_from_slice(bytes);
}

/// The first byte of a varint if the integer does not fit into one byte. It tells how wide the integer is that
/// follows.
const U16: u8 = 251;
const U32: u8 = 252;
const U64: u8 = 253;

/// Reads the fields of a tell one after the other, without copying them.
///
/// A node may decode millions of tells a second, and bincode with serde is too slow for that. A property test
/// checks that both give the same result.
pub(crate) struct Fields<'a>(&'a [u8]);

/// Why a field cannot be read. It is small because every result has room for it. The text is made only when the
/// error is reported.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Malformed {
    Short { wanted: u64, left: usize },
    Length(u8),
    Option(u8),
    Text(Utf8Error),
    Trailing(usize),
}

impl From<Malformed> for FrameError {
    #[cold]
    fn from(malformed: Malformed) -> Self {
        match malformed {
            Malformed::Short { wanted, left } => {
                Self::Decode(format!("expected {wanted} bytes, but only {left} remain"))
            }
            Malformed::Length(byte) => Self::Decode(format!("invalid length prefix {byte}")),
            Malformed::Option(byte) => Self::Decode(format!("invalid Option tag {byte}")),
            Malformed::Text(error) => Self::Decode(error.to_string()),
            Malformed::Trailing(bytes) => Self::Trailing { bytes },
        }
    }
}

impl<'a> Fields<'a> {
    #[inline]
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.len()?;
        let split = usize::try_from(len).ok().and_then(|len| self.0.split_at_checked(len));
        let Some((bytes, rest)) = split else { return Err(self.short(len)) };
        self.0 = rest;
        Ok(bytes)
    }

    /// Reads a text. `like` is the text that most likely stands here. If the bytes are equal to it, they need
    /// no check for UTF-8.
    #[inline]
    pub(crate) fn text(&mut self, like: &'a str) -> Result<&'a str, Malformed> {
        let bytes = self.bytes()?;
        if bytes == like.as_bytes() {
            return Ok(like);
        }
        std::str::from_utf8(bytes).map_err(Malformed::Text)
    }

    #[inline]
    pub(crate) fn optional_text(
        &mut self,
        like: Option<&'a str>,
    ) -> Result<Option<&'a str>, Malformed> {
        match self.array()? {
            [0] => Ok(None),
            [1] => self.text(like.unwrap_or_default()).map(Some),
            [other] => Err(Malformed::Option(other)),
        }
    }

    /// The bytes that are left.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Checks that no bytes are left.
    #[inline]
    pub(crate) fn end(self) -> Result<(), Malformed> {
        match self.0.len() {
            0 => Ok(()),
            bytes => Err(Malformed::Trailing(bytes)),
        }
    }

    #[inline]
    fn len(&mut self) -> Result<u64, Malformed> {
        match self.array()? {
            [small] if small < U16 => Ok(small.into()),
            [first] => self.long_len(first),
        }
    }

    fn long_len(&mut self, first: u8) -> Result<u64, Malformed> {
        match first {
            U16 => self.array().map(|bytes| u16::from_le_bytes(bytes).into()),
            U32 => self.array().map(|bytes| u32::from_le_bytes(bytes).into()),
            U64 => self.array().map(u64::from_le_bytes),
            other => Err(Malformed::Length(other)),
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let Some((array, rest)) = self.0.split_first_chunk() else {
            return Err(self.short(N as u64));
        };
        self.0 = rest;
        Ok(*array)
    }

    fn short(&self, wanted: u64) -> Malformed {
        Malformed::Short { wanted, left: self.0.len() }
    }
}

struct Appender<'a> {
    buf: &'a mut BytesMut,
    len: usize,
}

impl bincode::enc::write::Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.len += bytes.len();
        // Encoding stops here, because the rest of a message that is too large could take any amount of memory.
        if self.len > MAX_FRAME {
            return Err(EncodeError::UnexpectedEnd);
        }
        self.buf.extend_from_slice(bytes);
        Ok(())
    }
}
