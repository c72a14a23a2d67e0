//! Maps CBOR to serde's data model, within limits on depth and memory.

mod access;
mod bytes;

use std::convert::Infallible;

use cbor4ii::core::dec::{self, Decode};
use cbor4ii::core::{major, marker, types};
use serde::de::{self, Deserializer, IgnoredAny, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

use self::access::{Elements, Variant};
use super::memory::{Memory, Slots};
use super::{Error, MAX_DEPTH, NULL, SOME, UNDEFINED};
use crate::wire::typed::PACKED_ARRAY;

const POSITIVE_BIGNUM: u8 = 0xc2;
const MAP_OF_ONE: u8 = major::MAP << 5 | 1;

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    depth: usize,
    memory: Memory,
    /// The size of the place where the next value goes. A larger value must be in a box, which takes memory.
    inline: usize,
    /// The name that is likely to come next. It needs no check for UTF-8.
    field: &'static str,
}

impl<'de> dec::Read<'de> for Decoder<'de> {
    type Error = Infallible;

    #[inline]
    fn fill<'b>(&'b mut self, want: usize) -> Result<dec::Reference<'de, 'b>, Infallible> {
        Ok(dec::Reference::Long(&self.rest[..want.min(self.rest.len())]))
    }

    #[inline]
    fn advance(&mut self, n: usize) {
        self.rest = self.rest.get(n..).unwrap_or_default();
    }
}

impl From<dec::Error<Infallible>> for Error {
    fn from(_: dec::Error<Infallible>) -> Self {
        malformed()
    }
}

#[cold]
fn malformed() -> Error {
    Error::new("the CBOR is malformed")
}

fn too_many() -> Error {
    Error::new("it has more elements than expected")
}

impl<'de> Decoder<'de> {
    pub(super) fn new(item: &'de [u8]) -> Self {
        Self { rest: item, depth: 0, memory: Memory::new(usize::MAX), inline: 0, field: "" }
    }

    pub(super) fn whole<T: Deserialize<'de>>(mut self, limit: usize) -> Result<T, Error> {
        self.memory = Memory::new(limit);
        let value = T::deserialize(&mut self)?;
        if self.rest.is_empty() { Ok(value) } else { Err(malformed()) }
    }

    /// Consumes `bytes` if they come next.
    #[inline]
    fn eat(&mut self, bytes: &[u8]) -> bool {
        self.rest.strip_prefix(bytes).map(|rest| self.rest = rest).is_some()
    }

    #[inline]
    fn next_is(&self, major: u8) -> bool {
        self.rest.first().is_some_and(|byte| byte >> 5 == major)
    }

    /// Consumes a head with a number or a definite length, if one of this `major` type comes next. The common items take this
    /// path, because cbor4ii's does not inline.
    #[inline(always)]
    fn head(&mut self, major: u8) -> Option<u64> {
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

    /// Consumes a text or byte string.
    #[inline(always)]
    fn string(&mut self, major: u8) -> Result<&'de [u8], Error> {
        let len = self.head(major).and_then(|len| usize::try_from(len).ok());
        len.and_then(|len| self.rest.split_off(..len)).ok_or_else(malformed)
    }

    #[inline(always)]
    fn text(&mut self) -> Result<&'de str, Error> {
        str::from_utf8(self.string(major::STRING)?).map_err(|_| malformed())
    }

    /// Like [`text`](Self::text), for a name.
    #[inline(always)]
    fn name(&mut self) -> Result<&'de str, Error> {
        match self.string(major::STRING)? {
            name if name == self.field.as_bytes() => Ok(self.field),
            name => str::from_utf8(name).map_err(|_| malformed()),
        }
    }

    /// Decodes a number, unless `narrow` would change it. serde itself would round.
    fn float(&mut self, narrow: fn(f64) -> f64) -> Result<f64, Error> {
        let is_integer = self.next_is(major::UNSIGNED) || self.next_is(major::NEGATIVE);
        let integer = is_integer.then(|| i128::decode(self)).transpose()?;
        let number = match (integer, self.rest.first()) {
            (Some(integer), _) => integer as f64,
            (_, Some(&marker::F32)) => f32::decode(self)?.into(),
            (_, Some(&marker::F64)) => f64::decode(self)?,
            _ => return Err(Error::new("invalid type: expected a number")),
        };
        let is_exact = integer.is_none_or(|integer| number as i128 == integer)
            && (number.is_nan() || narrow(number) == number);
        if is_exact {
            Ok(number)
        } else {
            Err(Error::new(format_args!("the number {number:e} would be rounded")))
        }
    }

    /// Decodes a value with inner values.
    #[inline]
    fn nested<T>(
        &mut self,
        decode: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::new(format_args!("it is nested more than {MAX_DEPTH} deep")));
        }
        if size_of::<T>() > self.inline {
            self.memory.allocate(size_of::<T>())?;
            self.inline = size_of::<T>();
        }
        self.depth += 1;
        let value = decode(self);
        self.depth -= 1;
        value
    }

    /// Decodes an array or a map. The elements of a `collection` take memory; those of a struct or tuple lie within it.
    fn compound<V: Visitor<'de>>(
        &mut self,
        collection: bool,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let is_map = self.next_is(major::MAP);
        self.nested(|decoder| {
            let left = match decoder.head(if is_map { major::MAP } else { major::ARRAY }) {
                Some(len) => Some(usize::try_from(len).map_err(|_| malformed())?),
                None if is_map => types::Map::len(decoder)?,
                None => types::Array::len(decoder)?,
            };
            let slots = match (collection, is_map) {
                (false, _) => Slots::NONE,
                (true, true) => Slots::MAP,
                (true, false) => Slots::VEC,
            };
            let mut elements = Elements::new(decoder, left, slots, fields);
            let value = if is_map {
                visitor.visit_map(&mut elements)
            } else {
                visitor.visit_seq(&mut elements)
            }?;
            if elements.has_next() {
                return Err(too_many());
            }
            Ok(value)
        })
    }
}

macro_rules! integers {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.head(major::UNSIGNED) {
                Some(number) => visitor.visit_u64(number),
                None => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    #[inline(never)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let first = *self.rest.first().ok_or_else(malformed)?;
        match (first >> 5, first) {
            (major::UNSIGNED, _) => visitor.visit_u64(u64::decode(self)?),
            (major::STRING, _) => self.deserialize_str(visitor),
            (major::BYTES, _) => {
                let bytes = self.string(major::BYTES)?;
                self.memory.allocate(bytes.len())?;
                visitor.visit_borrowed_bytes(bytes)
            }
            (major::ARRAY | major::MAP, _) => self.compound(true, &[], visitor),
            (_, POSITIVE_BIGNUM) => visitor.visit_u128(u128::decode(self)?),
            _ if self.eat(&SOME) => self.nested(|decoder| visitor.visit_some(decoder)),
            _ if self.eat(&PACKED_ARRAY) => self.bytes_as_array(None, visitor),
            (major::NEGATIVE | major::TAG, _) => {
                let number = i128::decode(self)?;
                match i64::try_from(number) {
                    Ok(number) => visitor.visit_i64(number),
                    Err(_) => visitor.visit_i128(number),
                }
            }
            _ if self.eat(&[NULL]) => visitor.visit_none(),
            _ if self.eat(&[UNDEFINED]) => visitor.visit_unit(),
            (_, marker::F32) => visitor.visit_f32(f32::decode(self)?),
            (_, marker::F64) => visitor.visit_f64(f64::decode(self)?),
            _ => visitor.visit_bool(bool::decode(self)?),
        }
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.eat(&[NULL]) || self.eat(&[UNDEFINED]) {
            return visitor.visit_none();
        }
        self.eat(&SOME);
        self.nested(|decoder| visitor.visit_some(decoder))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.nested(|decoder| visitor.visit_newtype_struct(decoder))
    }

    /// A struct without fields may have gained some.
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.next_is(major::MAP) {
            IgnoredAny::deserialize(self)?;
            return visitor.visit_unit();
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.next_is(major::MAP) {
            self.compound(false, fields, visitor)
        } else if self.next_is(major::ARRAY) || self.eat(&PACKED_ARRAY) {
            // serde would fill the fields by position.
            Err(de::Error::invalid_type(de::Unexpected::Seq, &visitor))
        } else if self.eat(&[UNDEFINED]) {
            self.nested(|decoder| {
                visitor.visit_map(Elements::new(decoder, Some(0), Slots::NONE, &[]))
            })
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        if self.next_is(major::ARRAY) {
            // With defaults, serde would accept fewer elements, and not know which ones were skipped.
            if let Some(found) =
                types::Array::len(&mut Decoder::new(self.rest))?.filter(|found| *found < len)
            {
                return Err(de::Error::invalid_length(found, &visitor));
            }
            self.compound(false, &[], visitor)
        } else if self.eat(&PACKED_ARRAY) {
            self.bytes_as_array(Some(len), visitor)
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let has_content = self.eat(&[MAP_OF_ONE]);
        if has_content || self.next_is(major::STRING) {
            self.nested(|decoder| {
                visitor.visit_enum(Variant { name: decoder.rest, variants, decoder, has_content })
            })
        } else {
            self.deserialize_any(visitor)
        }
    }

    /// serde would take a number for the position of a field or variant.
    #[inline]
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.next_is(major::STRING) {
            return visitor.visit_borrowed_str(self.name()?);
        }
        if self.next_is(major::UNSIGNED) {
            return Err(de::Error::invalid_type(
                de::Unexpected::Unsigned(u64::decode(self)?),
                &visitor,
            ));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f32(self.float(|number| f64::from(number as f32))? as f32)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(self.float(|number| number)?)
    }

    /// The sender's `Vec<u8>` may have gained `serde_bytes`.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.next_is(major::BYTES) {
            return self.bytes_as_array(None, visitor);
        }
        self.deserialize_any(visitor)
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !self.next_is(major::STRING) {
            return self.deserialize_any(visitor);
        }
        let text = self.text()?;
        self.memory.allocate(text.len())?;
        visitor.visit_borrowed_str(text)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    integers! {
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
    }

    forward_to_deserialize_any! {
        bool i128 u128 char bytes byte_buf unit map ignored_any
    }
}
