//! Gives a visitor the elements of an array or a map, and the content of a variant.

use std::marker::PhantomData;

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, Visitor};

use super::{Decoder, Tag};
use crate::payload::cbor::memory::{Slots, is_derived_field};
use crate::payload::cbor::{Error, UNDEFINED};
use crate::wire::cbor::{major, marker};

pub(super) struct Elements<'d, 'de> {
    pub(super) decoder: &'d mut Decoder<'de>,
    /// `None` while the length is indefinite.
    left: Option<usize>,
    /// How many elements of an indefinite length have begun.
    pub(super) counted: usize,
    slots: Slots,
    /// Where the last key begins, for error messages.
    key: &'de [u8],
}

impl<'d, 'de> Elements<'d, 'de> {
    #[inline]
    pub(super) fn new(decoder: &'d mut Decoder<'de>, left: Option<usize>, slots: Slots) -> Self {
        Self { decoder, left, counted: 0, slots, key: &[] }
    }

    #[inline]
    pub(super) fn has_next(&mut self) -> bool {
        if self.left.is_none() {
            self.left = self.decoder.eat(&[marker::BREAK]).then_some(0);
            self.counted += usize::from(self.left.is_none());
        }
        let has_next = self.left != Some(0);
        self.left = self.left.map(|left| left.saturating_sub(1));
        has_next
    }

    #[inline(always)]
    fn element<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.decoder.inline = size_of::<S::Value>();
        let scope = self.decoder.memory.begin::<S::Value>(&mut self.slots)?;
        let value = seed.deserialize(&mut *self.decoder);
        self.decoder.memory.end(scope);
        value
    }

    /// Decodes an element of an array, or the value that completes an entry of a map.
    #[inline(always)]
    pub(super) fn value<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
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

    #[inline(always)]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.key = self.decoder.rest;
        self.has_next().then(|| self.element(seed)).transpose()
    }

    #[inline(always)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.value(seed).map_err(|error| in_field(self.key, error))
    }

    fn size_hint(&self) -> Option<usize> {
        self.hint()
    }
}

/// The entries of a struct's map of definite length. They lie within the value, so they need less than [`Elements`].
pub(super) struct Fields<'d, 'de> {
    decoder: &'d mut Decoder<'de>,
    /// Borrowed, because the visitor owns the rest, which lets it keep that in registers.
    left: &'d mut u64,
    /// Where the last key begins, for error messages.
    key: &'de [u8],
    /// The keys that are likely to follow.
    names: &'static [&'static str],
}

impl<'d, 'de> Fields<'d, 'de> {
    #[inline]
    pub(super) fn new(
        decoder: &'d mut Decoder<'de>,
        left: &'d mut u64,
        names: &'static [&'static str],
    ) -> Self {
        Self { decoder, left, key: &[], names }
    }
}

impl<'de> de::MapAccess<'de> for Fields<'_, 'de> {
    type Error = Error;

    #[inline(always)]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        (*self.left, self.key) = (left, self.decoder.rest);
        // The expected name needs no check for UTF-8.
        if let Some(name) = self.names.split_off_first()
            && is_derived_field::<S::Value>()
            && self.decoder.eat_name(name)
        {
            return seed.deserialize(BorrowedStrDeserializer::new(name)).map(Some);
        }
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    #[inline(always)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.decoder.inline = size_of::<S::Value>();
        let scope = self.decoder.memory.begin_field();
        let value = seed.deserialize(&mut *self.decoder);
        self.decoder.memory.end(scope);
        value.map_err(|error| in_field(self.key, error))
    }

    // serde's defaults for these two do not inline.
    #[inline(always)]
    fn next_key<K: de::Deserialize<'de>>(&mut self) -> Result<Option<K>, Error> {
        self.next_key_seed(PhantomData)
    }

    #[inline(always)]
    fn next_value<V: de::Deserialize<'de>>(&mut self) -> Result<V, Error> {
        self.next_value_seed(PhantomData)
    }
}

#[cold]
fn in_field(key: &[u8], error: Error) -> Error {
    match Decoder::new(key).text() {
        Ok(key) if key.len() + error.0.len() < 300 => {
            Error::new(format_args!("in `{key}`: {error}"))
        }
        _ => error,
    }
}

pub(super) struct Variant<'d, 'de> {
    pub(super) decoder: &'d mut Decoder<'de>,
    pub(super) has_content: bool,
    /// Where its name begins.
    pub(super) name: &'de [u8],
    pub(super) variants: &'static [&'static str],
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
        if !self.has_content {
            return Ok(());
        }
        self.decoder.check_fields(&[])?;
        let (mut name, mut content) = (Decoder::new(self.name), Decoder::new(self.decoder.rest));
        let name = name.tag().and_then(|_| name.text());
        let has_fields = matches!(content.tag(), Ok(Tag::None)) && content.next_is(major::MAP);
        let is_other = name.is_ok_and(|name| !self.variants.contains(&&*name));
        if !has_fields && !is_other {
            return Err(de::Error::invalid_type(de::Unexpected::NewtypeVariant, &"a unit variant"));
        }
        self.decoder.skip()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.content()?.nested(|decoder| seed.deserialize(decoder))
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
        let mut none = Decoder { sender: self.decoder.sender, ..Decoder::new(&[UNDEFINED]) };
        let decoder = if self.has_content { self.decoder } else { &mut none };
        decoder.deserialize_struct("", fields, visitor)
    }
}
