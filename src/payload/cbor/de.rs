//! Maps CBOR to serde's data model, within limits on depth and memory.

mod access;
mod bytes;
mod items;
mod namesake;

use std::borrow::Cow;

use serde::de::value::MapDeserializer;
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

use self::access::{Elements, Fields, Variant};
use self::items::{Integer, Tag, utf8};
use super::memory::{Memory, Slots, is_buffer};
use super::{Error, MAX_DEPTH, NULL, Sender};
use crate::wire::cbor::{major, marker};

/// `Option`s and newtypes are no levels, but a type may recurse through them without reading a byte.
const MAX_WRAPPERS: usize = 3 * MAX_DEPTH;

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    /// The structs, collections and variants around the next value.
    depth: usize,
    /// The other types around it.
    wrappers: usize,
    memory: Memory,
    /// The size of the place where the next value goes. A larger value must be in a box, which takes memory.
    inline: usize,
    /// The bytes of byte strings, and of packed arrays that became a `Vec<u8>`.
    pub(super) copied: usize,
    pub(super) sender: Sender,
}

#[cold]
fn malformed() -> Error {
    Error::new("the CBOR is malformed")
}

#[cold]
fn too_deep() -> Error {
    Error::new(format_args!("it is nested more than {MAX_DEPTH} deep"))
}

fn too_many() -> Error {
    Error::new("it has more elements than expected")
}

/// What a visitor makes of an array or a map.
#[derive(Clone, Copy)]
enum Shape {
    /// Its elements take memory. Those of the others lie within the value.
    Collection,
    Struct,
    Tuple(usize),
}

impl<'de> Decoder<'de> {
    #[inline]
    pub(super) fn new(item: &'de [u8]) -> Self {
        let memory = Memory::new(usize::MAX);
        Self {
            rest: item,
            depth: 0,
            wrappers: 0,
            memory,
            inline: 0,
            copied: 0,
            sender: Sender::SameType,
        }
    }

    #[inline]
    pub(super) fn whole<T: Deserialize<'de>>(&mut self, limit: usize) -> Result<T, Error> {
        self.memory = Memory::new(limit);
        let value = T::deserialize(&mut *self)?;
        if self.rest.is_empty() { Ok(value) } else { Err(malformed()) }
    }

    /// Decodes a number, unless `narrow` would change it. serde itself would round.
    fn exact_float(&mut self, narrow: fn(f64) -> f64) -> Result<f64, Error> {
        let tag = self.tag()?;
        let (number, is_exact) = match self.integer(tag)? {
            Some(Integer::Positive(n)) => (n as f64, n < u128::MAX && n as f64 as u128 == n),
            Some(Integer::Negative(n)) => (n as f64, n as f64 as i128 == n),
            Some(Integer::Huge) => return Err(Integer::too_large()),
            None => match self.float().filter(|_| tag == Tag::None) {
                Some(number) => (number, true),
                None => return Err(Error::new("invalid type: expected a number")),
            },
        };
        if is_exact && (number.is_nan() || narrow(number) == number) {
            Ok(number)
        } else {
            Err(Error::new(format_args!("a number near {number:e} would be rounded")))
        }
    }

    /// Counts the box that a `T` needs if it is larger than its place.
    #[inline]
    fn place<T>(&mut self) -> Result<(), Error> {
        if size_of::<T>() > self.inline {
            self.memory.allocate(size_of::<T>())?;
            self.inline = size_of::<T>();
        }
        Ok(())
    }

    /// Decodes a value whose inner values are a level deeper.
    #[inline]
    fn nested<T>(
        &mut self,
        decode: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.depth == MAX_DEPTH {
            return Err(too_deep());
        }
        self.place::<T>()?;
        self.depth += 1;
        let value = decode(self);
        self.depth -= 1;
        value
    }

    /// Decodes a `Some` or a newtype.
    #[inline]
    fn wrapped<T>(
        &mut self,
        decode: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.wrappers == MAX_WRAPPERS {
            return Err(too_deep());
        }
        self.place::<T>()?;
        self.wrappers += 1;
        let value = decode(self);
        self.wrappers -= 1;
        value
    }

    /// Decodes an array or a map.
    fn compound<V: Visitor<'de>>(&mut self, shape: Shape, visitor: V) -> Result<V::Value, Error> {
        let is_map = self.next_is(major::MAP);
        self.nested(|decoder| {
            let len = decoder.length(if is_map { major::MAP } else { major::ARRAY })?;
            let (slots, min) = match shape {
                Shape::Collection if is_map => (Slots::MAP, 0),
                Shape::Collection => (Slots::VEC, 0),
                Shape::Struct => (Slots::NONE, 0),
                Shape::Tuple(len) => (Slots::NONE, len),
            };
            // With defaults, serde would accept fewer elements, and not know which ones were skipped.
            if let Some(len) = len.filter(|len| *len < min) {
                return Err(de::Error::invalid_length(len, &visitor));
            }
            let mut elements = Elements::new(decoder, len, slots);
            let value = if is_map {
                visitor.visit_map(&mut elements)
            } else {
                visitor.visit_seq(&mut elements)
            }?;
            if elements.has_next() {
                return Err(too_many());
            }
            if len.is_none() && elements.counted < min {
                return Err(de::Error::invalid_length(elements.counted, &"a longer tuple"));
            }
            Ok(value)
        })
    }

    /// Decodes the item whose `tag` was just consumed, whatever its type.
    #[inline(never)]
    fn any<V: Visitor<'de>>(&mut self, tag: Tag, visitor: V) -> Result<V::Value, Error> {
        self.check_unbuffered::<V>()?;
        match tag {
            Tag::Some => return self.nested(|decoder| visitor.visit_some(decoder)),
            Tag::PackedArray => return self.bytes_as_array(None, visitor),
            _ => {}
        }
        if let Some(integer) = self.integer(tag)? {
            return visit_integer(integer, visitor);
        }
        let first = *self.rest.first().ok_or_else(malformed)?;
        match first >> 5 {
            major::STRING => self.deserialize_str(visitor),
            major::BYTES => {
                let bytes = self.string(major::BYTES)?;
                self.memory.allocate(bytes.len())?;
                self.copied += bytes.len();
                match bytes {
                    Cow::Borrowed(bytes) => visitor.visit_borrowed_bytes(bytes),
                    Cow::Owned(bytes) => visitor.visit_byte_buf(bytes),
                }
            }
            major::ARRAY | major::MAP => self.compound(Shape::Collection, visitor),
            _ if self.eat(&[marker::FALSE]) => visitor.visit_bool(false),
            _ if self.eat(&[marker::TRUE]) => visitor.visit_bool(true),
            _ if self.eat(&[NULL]) => visitor.visit_none(),
            _ => match self.float() {
                Some(number) if first == marker::F64 => visitor.visit_f64(number),
                Some(number) => visitor.visit_f32(number as f32),
                None => self.simple().and_then(|()| visitor.visit_unit()),
            },
        }
    }
}

/// Most names are so short that a call of `memcmp` takes longer than the comparison.
#[inline(always)]
pub(super) fn is_same(a: &[u8], b: &[u8]) -> bool {
    #[inline(always)]
    fn ends_match<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
    }
    match a.len() {
        len if len != b.len() => false,
        2..4 => ends_match::<2>(a, b),
        4..8 => ends_match::<4>(a, b),
        8..=16 => ends_match::<8>(a, b),
        _ => a == b,
    }
}

/// Passes the narrowest type, which every visitor of integers takes.
fn visit_integer<'de, V: Visitor<'de>>(integer: Integer, visitor: V) -> Result<V::Value, Error> {
    match integer {
        Integer::Positive(n) if n <= u128::from(u64::MAX) => visitor.visit_u64(n as u64),
        Integer::Negative(n) if n >= i128::from(i64::MIN) => visitor.visit_i64(n as i64),
        // serde's buffers hold 64 bits. An unknown field ignores this placeholder, and a known one refuses it, because no type
        // is a newtype of a map whose key is NaN. A unit would pass for `None`.
        _ if is_buffer::<V::Value>() => {
            visitor.visit_newtype_struct(MapDeserializer::new([(f32::NAN, ())].into_iter()))
        }
        Integer::Positive(n) => visitor.visit_u128(n),
        Integer::Negative(n) => visitor.visit_i128(n),
        Integer::Huge => Err(Integer::too_large()),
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

    #[inline]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let tag = self.tag()?;
        self.any(tag, visitor)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let tagged = self.rest;
        match self.tag()? {
            Tag::Some => {}
            Tag::None if self.eat(&[NULL]) || self.undefined() => {
                return visitor.visit_none();
            }
            Tag::None => {}
            _ => self.rest = tagged,
        }
        self.wrapped(|decoder| visitor.visit_some(decoder))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.wrapped(|decoder| visitor.visit_newtype_struct(decoder))
    }

    /// A struct without fields may have gained some.
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.check_fields(&[])?;
        match self.tag()? {
            Tag::None if self.next_is(major::MAP) => self.deserialize_ignored_any(visitor),
            tag => self.any(tag, visitor),
        }
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.check_fields(fields)?;
        if let Some(mut left) = self.head(major::MAP) {
            let value =
                self.nested(|decoder| visitor.visit_map(Fields::new(decoder, &mut left, fields)));
            return if left > 0 && value.is_ok() { Err(too_many()) } else { value };
        }
        match self.tag()? {
            Tag::None if self.next_is(major::MAP) => self.compound(Shape::Struct, visitor),
            Tag::None if self.undefined() => self
                .nested(|decoder| visitor.visit_map(Elements::new(decoder, Some(0), Slots::NONE))),
            // serde would fill the fields by position.
            tag if tag == Tag::PackedArray || self.next_is(major::ARRAY) => {
                Err(de::Error::invalid_type(de::Unexpected::Seq, &visitor))
            }
            tag => self.any(tag, visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        match self.tag()? {
            Tag::None if self.next_is(major::ARRAY) => self.compound(Shape::Tuple(len), visitor),
            Tag::PackedArray => self.bytes_as_array(Some(len), visitor),
            tag => self.any(tag, visitor),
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
        let (has_content, indefinite) = match self.tag()? {
            Tag::None if self.next_is(major::STRING) => (false, false),
            Tag::None if self.next_is(major::MAP) => match self.length(major::MAP)? {
                len @ (Some(1) | None) => (true, len.is_none()),
                _ => return Err(de::Error::invalid_type(de::Unexpected::Map, &visitor)),
            },
            tag => return self.any(tag, visitor),
        };
        self.check_variant(variants)?;
        self.place::<V::Value>()?;
        let variant = Variant { name: self.rest, variants, decoder: self, has_content };
        let value = visitor.visit_enum(variant)?;
        if indefinite && !self.eat(&[marker::BREAK]) { Err(too_many()) } else { Ok(value) }
    }

    /// serde would take a number for the position of a field or variant.
    #[inline(never)]
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(name) = self.definite(major::STRING) {
            return visitor.visit_borrowed_str(utf8(name)?);
        }
        match self.tag()? {
            tag if tag == Tag::PositiveBignum || self.next_is(major::UNSIGNED) => {
                Err(de::Error::invalid_type(de::Unexpected::Other("integer"), &visitor))
            }
            tag => self.any(tag, visitor),
        }
    }

    #[inline]
    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some((&[marker::F32, ref bytes @ ..], rest)) = self.rest.split_first_chunk::<5>() {
            self.rest = rest;
            return visitor.visit_f32(f32::from_be_bytes(*bytes));
        }
        visitor.visit_f32(self.exact_float(|number| f64::from(number as f32))? as f32)
    }

    #[inline]
    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some((&[marker::F64, ref bytes @ ..], rest)) = self.rest.split_first_chunk::<9>() {
            self.rest = rest;
            return visitor.visit_f64(f64::from_be_bytes(*bytes));
        }
        visitor.visit_f64(self.exact_float(|number| number)?)
    }

    /// The sender's `Vec<u8>` may have gained `serde_bytes`.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.tag()? {
            Tag::None if self.next_is(major::BYTES) => self.bytes_as_array(None, visitor),
            tag => self.any(tag, visitor),
        }
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(text) = self.definite(major::STRING) {
            self.memory.allocate(text.len())?;
            return visitor.visit_borrowed_str(utf8(text)?);
        }
        if !self.next_is(major::STRING) {
            return self.deserialize_any(visitor);
        }
        let text = self.text()?;
        self.memory.allocate(text.len())?;
        visitor.visit_string(text)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    /// A `&[u8]` is encoded as a sequence, and decoded as bytes.
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.tag()? {
            Tag::PackedArray => self.any(Tag::None, visitor),
            tag => self.any(tag, visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.skip()?;
        visitor.visit_unit()
    }

    integers! {
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
    }

    forward_to_deserialize_any! {
        bool i128 u128 char byte_buf unit map
    }
}
