//! Reads CBOR's items in every form that RFC 8949 allows. The forms that this crate writes take the inlined paths.

use std::borrow::Cow;

use super::{Decoder, is_same, malformed};
use crate::payload::cbor::{Error, SOME, UNDEFINED};
use crate::wire::cbor::{major, marker};
use crate::wire::typed::PACKED_ARRAY;

const STRING_REFERENCE: u64 = 25;
const SHARED_REFERENCE: u64 = 29;
const PACKED_TAG: u64 = PACKED_ARRAY[1] as u64;
const SOME_TAG: u64 = SOME[1] as u64;

/// What an item's tags mean for serde.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tag {
    /// It has none, or only tags that annotate it.
    None,
    Some,
    PackedArray,
    /// Its bytes are no elements, but parts of wider ones (RFC 8746).
    TypedArray,
    PositiveBignum,
    NegativeBignum,
}

pub(super) enum Integer {
    Positive(u128),
    Negative(i128),
    /// No integer type holds it.
    Huge,
}

impl Integer {
    pub(super) fn too_large() -> Error {
        Error::new("an integer has more than 128 bits")
    }
}

/// The standard library checks text beyond ASCII one character at a time, which takes longer than sending it.
#[inline(always)]
pub(super) fn utf8(text: &[u8]) -> Result<&str, Error> {
    simdutf8::basic::from_utf8(text).map_err(|_| malformed())
}

impl<'de> Decoder<'de> {
    /// Consumes `bytes` if they come next.
    #[inline]
    pub(super) fn eat(&mut self, bytes: &[u8]) -> bool {
        self.rest.strip_prefix(bytes).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes the text `name`, if it comes next and has a head of one byte.
    #[inline(always)]
    pub(super) fn eat_name(&mut self, name: &str) -> bool {
        let Some(([head, text @ ..], rest)) = self.rest.split_at_checked(1 + name.len()) else {
            return false;
        };
        let has_head = name.len() < 24 && *head == major::STRING << 5 | name.len() as u8;
        (has_head && is_same(text, name.as_bytes())).then(|| self.rest = rest).is_some()
    }

    #[inline]
    pub(super) fn next_is(&self, major: u8) -> bool {
        self.rest.first().is_some_and(|byte| byte >> 5 == major)
    }

    /// Consumes a head with a number or a definite length, if one of this `major` type comes next.
    #[inline(always)]
    pub(super) fn head(&mut self, major: u8) -> Option<u64> {
        let (first, rest) = self.rest.split_first()?;
        let number;
        (number, self.rest) = match (first ^ major << 5, rest) {
            (small @ ..24, _) => (small.into(), rest),
            (24, &[a, ref rest @ ..]) => (a.into(), rest),
            (25, &[a, b, ref rest @ ..]) => (u16::from_be_bytes([a, b]).into(), rest),
            (26, &[a, b, c, d, ref rest @ ..]) => (u32::from_be_bytes([a, b, c, d]).into(), rest),
            (27, _) => rest.split_first_chunk().map(|(n, rest)| (u64::from_be_bytes(*n), rest))?,
            _ => return None,
        };
        Some(number)
    }

    /// Consumes the head of an array or a map. `None` is an indefinite length.
    #[inline(always)]
    pub(super) fn length(&mut self, major: u8) -> Result<Option<usize>, Error> {
        match self.head(major).map(usize::try_from) {
            Some(Ok(len)) => Ok(Some(len)),
            None if self.eat(&[major << 5 | marker::START]) => Ok(None),
            _ => Err(malformed()),
        }
    }

    /// Consumes a text or byte string of definite length, if a whole one comes next.
    #[inline(always)]
    pub(super) fn definite(&mut self, major: u8) -> Option<&'de [u8]> {
        let before = self.rest;
        let len = usize::try_from(self.head(major)?).ok();
        len.and_then(|len| self.rest.split_off(..len)).or_else(|| {
            self.rest = before;
            None
        })
    }

    /// Consumes a text or byte string.
    #[inline]
    pub(super) fn string(&mut self, major: u8) -> Result<Cow<'de, [u8]>, Error> {
        if let Some(whole) = self.definite(major) {
            return Ok(whole.into());
        }
        let mut joined = Vec::new();
        self.chunks(major, &mut |chunk| {
            joined.extend_from_slice(chunk);
            // No character may span two chunks.
            if major == major::STRING { utf8(chunk).map(drop) } else { Ok(()) }
        })?;
        Ok(joined.into())
    }

    #[cold]
    pub(super) fn text(&mut self) -> Result<String, Error> {
        String::from_utf8(self.string(major::STRING)?.into_owned()).map_err(|_| malformed())
    }

    /// Consumes a string of indefinite length.
    #[cold]
    fn chunks(
        &mut self,
        major: u8,
        each: &mut dyn FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.eat(&[major << 5 | marker::START]) {
            return Err(malformed());
        }
        while !self.eat(&[marker::BREAK]) {
            each(self.definite(major).ok_or_else(malformed)?)?;
        }
        Ok(())
    }

    /// Consumes the tags that come next, up to one that has a meaning.
    #[inline(always)]
    pub(super) fn tag(&mut self) -> Result<Tag, Error> {
        if self.next_is(major::TAG) { self.tags() } else { Ok(Tag::None) }
    }

    fn tags(&mut self) -> Result<Tag, Error> {
        while let Some(number) = self.head(major::TAG) {
            let tag = match number {
                2 => Tag::PositiveBignum,
                3 => Tag::NegativeBignum,
                SOME_TAG => return Ok(Tag::Some),
                PACKED_TAG => Tag::PackedArray,
                65..=87 => Tag::TypedArray,
                // Their content is an index, which would be taken for the value.
                STRING_REFERENCE | SHARED_REFERENCE => {
                    return Err(Error::new("references to other items are not supported"));
                }
                _ => continue,
            };
            return if self.next_is(major::BYTES) { Ok(tag) } else { Err(malformed()) };
        }
        Ok(Tag::None)
    }

    /// Consumes an integer, if the item after `tag` is one.
    pub(super) fn integer(&mut self, tag: Tag) -> Result<Option<Integer>, Error> {
        let is_negative = tag == Tag::NegativeBignum || self.next_is(major::NEGATIVE);
        let argument = if let Tag::PositiveBignum | Tag::NegativeBignum = tag {
            let digit =
                |number: u128, digit: &u8| Some(number.checked_mul(256)? | u128::from(*digit));
            self.string(major::BYTES)?.iter().try_fold(0, digit)
        } else {
            match self.head(if is_negative { major::NEGATIVE } else { major::UNSIGNED }) {
                Some(argument) => Some(argument.into()),
                None => return Ok(None),
            }
        };
        Ok(Some(match argument {
            Some(n) if is_negative => {
                i128::try_from(n).map_or(Integer::Huge, |n| Integer::Negative(-1 - n))
            }
            Some(n) => Integer::Positive(n),
            None => Integer::Huge,
        }))
    }

    /// Consumes a float of any width, if one comes next.
    pub(super) fn float(&mut self) -> Option<f64> {
        Some(match *self.rest.first()? {
            marker::F16 => half(self.head(major::SIMPLE)? as u16),
            marker::F32 => f32::from_bits(self.head(major::SIMPLE)? as u32).into(),
            marker::F64 => f64::from_bits(self.head(major::SIMPLE)?),
            _ => return None,
        })
    }

    /// Consumes `undefined` or an unassigned simple value, if one comes next.
    #[inline]
    pub(super) fn undefined(&mut self) -> bool {
        matches!(self.rest, [0xe0..0xf4 | UNDEFINED | 0xf8, ..]) && self.simple().is_ok()
    }

    /// Consumes a simple value.
    pub(super) fn simple(&mut self) -> Result<(), Error> {
        self.rest = match self.rest {
            [0xe0..0xf8, rest @ ..] | [0xf8, 32..=255, rest @ ..] => rest,
            _ => return Err(malformed()),
        };
        Ok(())
    }

    /// Consumes any well-formed item.
    pub(super) fn skip(&mut self) -> Result<(), Error> {
        while self.head(major::TAG).is_some() {}
        match *self.rest.first().ok_or_else(malformed)? >> 5 {
            major @ (major::BYTES | major::STRING) => match self.definite(major) {
                Some(_) => Ok(()),
                None => self.chunks(major, &mut |_| Ok(())),
            },
            major @ (major::ARRAY | major::MAP) => self.nested(|decoder| {
                let mut left = decoder.length(major)?;
                while left.map_or_else(|| !decoder.eat(&[marker::BREAK]), |left| left > 0) {
                    left = left.map(|left| left - 1);
                    decoder.skip()?;
                    if major == major::MAP {
                        decoder.skip()?;
                    }
                }
                Ok(())
            }),
            major::SIMPLE if self.float().is_none() => self.simple(),
            major::SIMPLE => Ok(()),
            major => self.head(major).map(drop).ok_or_else(malformed),
        }
    }
}

/// The value of an IEEE 754 binary16.
fn half(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match bits >> 10 & 0x1f {
        0 => fraction / f64::from(1 << 24),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        exponent => (1024.0 + fraction) * f64::from(1 << exponent) / f64::from(1 << 25),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}
