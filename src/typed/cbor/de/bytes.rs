//! Decodes a byte string as an array of its bytes.

use cbor4ii::core::major;
use serde::de::value::U8Deserializer;
use serde::de::{self, DeserializeSeed, SeqAccess, Visitor};

use super::{Decoder, Elements, too_many};
use crate::typed::cbor::Error;
use crate::typed::cbor::memory::Slots;
use crate::typed::cbor::packed::is_byte;

/// Each byte as a CBOR item.
static NUMBERS: [[u8; 2]; 256] = {
    let (mut numbers, mut byte) = ([[24, 0]; 256], 0);
    while byte < 256 {
        numbers[byte][1] = byte as u8;
        byte += 1;
    }
    numbers
};

impl<'de> Decoder<'de> {
    /// `tuple` is the length that the visitor expects, unless it makes a collection.
    pub(super) fn bytes_as_array<V: Visitor<'de>>(
        &mut self,
        tuple: Option<usize>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let bytes = &*self.string(major::BYTES)?;
        if tuple.is_some_and(|len| bytes.len() < len) {
            return Err(de::Error::invalid_length(bytes.len(), &visitor));
        }
        let slots = if tuple.is_some() { Slots::NONE } else { Slots::VEC };
        self.nested(|decoder| {
            let elements = Elements::new(decoder, None, slots, &[]);
            let mut state = State { elements, counted: tuple.is_some(), unread: bytes.len() };
            let value = visitor.visit_seq(Bytes { bytes, state: &mut state })?;
            if !state.counted {
                state.elements.decoder.memory.allocate(bytes.len())?;
            }
            if state.unread == 0 { Ok(value) } else { Err(too_many()) }
        })
    }
}

/// The visitor owns this, so that its loop keeps the position in a register. That more than doubles its speed.
struct Bytes<'s, 'd, 'de> {
    bytes: &'s [u8],
    state: &'s mut State<'d, 'de>,
}

struct State<'d, 'de> {
    /// Decodes elements of other types than `u8`, as from a plain array.
    elements: Elements<'d, 'de>,
    /// Whether the memory of the elements is counted already.
    counted: bool,
    unread: usize,
}

impl Drop for Bytes<'_, '_, '_> {
    #[inline]
    fn drop(&mut self) {
        self.state.unread = self.bytes.len();
    }
}

impl<'de> SeqAccess<'de> for Bytes<'_, '_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(&byte) = self.bytes.split_off_first() else { return Ok(None) };
        if is_byte::<S::Value>() {
            return seed.deserialize(U8Deserializer::new(byte)).map(Some);
        }
        let State { elements, counted, .. } = &mut *self.state;
        *counted = true;
        let rest = std::mem::replace(&mut elements.decoder.rest, &NUMBERS[usize::from(byte)]);
        let value = elements.value(seed);
        elements.decoder.rest = rest;
        value.map(Some)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.bytes.len())
    }
}
