//! Maps CBOR to serde's data model, within limits on depth and memory.

use std::convert::Infallible;

use cbor4ii::core::dec::{self, Decode};
use cbor4ii::core::{major, marker, types};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

use super::memory::{Memory, Slots};
use super::{Error, MAX_DEPTH, NULL, SOME, UNDEFINED};

const POSITIVE_BIGNUM: u8 = 0xc2;
const MAP_OF_ONE: u8 = major::MAP << 5 | 1;

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    depth: usize,
    memory: Memory,
    /// The size of the place where the next value goes. A larger value must be in a box, which takes memory.
    inline: usize,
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

fn malformed() -> Error {
    Error::new("the CBOR is malformed")
}

impl<'de> Decoder<'de> {
    pub(super) fn new(item: &'de [u8]) -> Self {
        Self { rest: item, depth: 0, memory: Memory::new(usize::MAX), inline: 0 }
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
        visitor: V,
    ) -> Result<V::Value, Error> {
        let is_map = self.next_is(major::MAP);
        self.nested(|decoder| {
            let left = if is_map { types::Map::len(decoder)? } else { types::Array::len(decoder)? };
            let slots = match (collection, is_map) {
                (false, _) => Slots::NONE,
                (true, true) => Slots::MAP,
                (true, false) => Slots::VEC,
            };
            let mut elements = Elements { decoder, left, slots, key: &[] };
            let value = if is_map {
                visitor.visit_map(&mut elements)
            } else {
                visitor.visit_seq(&mut elements)
            }?;
            if elements.has_next() {
                return Err(Error::new("it has more elements than expected"));
            }
            Ok(value)
        })
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let first = *self.rest.first().ok_or_else(malformed)?;
        match (first >> 5, first) {
            (major::UNSIGNED, _) => visitor.visit_u64(u64::decode(self)?),
            (major::STRING, _) => {
                let text = <&str>::decode(self)?;
                self.memory.allocate(text.len())?;
                visitor.visit_borrowed_str(text)
            }
            (major::BYTES, _) => {
                let bytes = <types::Bytes<&[u8]>>::decode(self)?.0;
                self.memory.allocate(bytes.len())?;
                visitor.visit_borrowed_bytes(bytes)
            }
            (major::ARRAY | major::MAP, _) => self.compound(true, visitor),
            (_, POSITIVE_BIGNUM) => visitor.visit_u128(u128::decode(self)?),
            _ if self.eat(&SOME) => self.nested(|decoder| visitor.visit_some(decoder)),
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
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.next_is(major::MAP) {
            self.compound(false, visitor)
        } else if self.next_is(major::ARRAY) {
            // serde would fill the fields by position.
            Err(de::Error::invalid_type(de::Unexpected::Seq, &visitor))
        } else if self.eat(&[UNDEFINED]) {
            self.nested(|decoder| {
                visitor.visit_map(Elements { decoder, left: Some(0), slots: Slots::NONE, key: &[] })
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
            self.compound(false, visitor)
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
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.next_is(major::STRING) {
            return visitor.visit_borrowed_str(<&str>::decode(self)?);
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
            let bytes = <types::Bytes<&[u8]>>::decode(self)?.0;
            return de::value::SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor);
        }
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 char str string bytes byte_buf unit map ignored_any
    }
}

struct Elements<'d, 'de> {
    decoder: &'d mut Decoder<'de>,
    /// `None` while the length is indefinite.
    left: Option<usize>,
    slots: Slots,
    /// Where the last key begins, for error messages.
    key: &'de [u8],
}

impl<'de> Elements<'_, 'de> {
    #[inline]
    fn has_next(&mut self) -> bool {
        if self.left.is_none() && self.decoder.eat(&[marker::BREAK]) {
            self.left = Some(0);
        }
        let has_next = self.left != Some(0);
        self.left = self.left.map(|left| left.saturating_sub(1));
        has_next
    }

    #[inline]
    fn element<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.decoder.inline = size_of::<S::Value>();
        let scope = self.decoder.memory.begin::<S::Value>(&mut self.slots)?;
        let value = seed.deserialize(&mut *self.decoder);
        self.decoder.memory.end(scope);
        value
    }

    /// Decodes an element of an array, or the value that completes an entry of a map.
    #[inline]
    fn value<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = self.element(seed);
        self.slots.advance();
        value
    }

    /// Each element takes a byte at least.
    fn hint(&self) -> Option<usize> {
        self.left.map(|left| left.min(self.decoder.rest.len()))
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.has_next().then(|| self.value(seed)).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        self.hint()
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.key = self.decoder.rest;
        self.has_next().then(|| self.element(seed)).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.value(seed).map_err(|error| match <&str>::decode(&mut Decoder::new(self.key)) {
            Ok(key) if key.len() + error.0.len() < 300 => {
                Error::new(format_args!("in `{key}`: {error}"))
            }
            _ => error,
        })
    }

    fn size_hint(&self) -> Option<usize> {
        self.hint()
    }
}

struct Variant<'d, 'de> {
    decoder: &'d mut Decoder<'de>,
    has_content: bool,
    /// Where its name begins.
    name: &'de [u8],
    variants: &'static [&'static str],
}

impl<'d, 'de> Variant<'d, 'de> {
    fn content(self) -> Result<&'d mut Decoder<'de>, Error> {
        let missing =
            || de::Error::invalid_type(de::Unexpected::UnitVariant, &"a variant with content");
        self.has_content.then_some(self.decoder).ok_or_else(missing)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    /// Ignores fields that the variant has gained, and the content of one that `#[serde(other)]` stands for.
    fn unit_variant(self) -> Result<(), Error> {
        let is_known = || {
            <&str>::decode(&mut Decoder::new(self.name))
                .is_ok_and(|name| self.variants.contains(&name))
        };
        if self.has_content && !self.decoder.next_is(major::MAP) && is_known() {
            return Err(de::Error::invalid_type(de::Unexpected::NewtypeVariant, &"a unit variant"));
        }
        self.has_content.then(|| IgnoredAny::deserialize(self.decoder)).transpose().map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.content()?.deserialize_tuple(len, visitor)
    }

    /// A variant without fields may have gained some.
    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut none = Decoder::new(&[UNDEFINED]);
        let decoder = if self.has_content { self.decoder } else { &mut none };
        decoder.deserialize_struct("", fields, visitor)
    }
}
