//! Decodes a byte string as an array of its bytes.

use std::any::type_name;
use std::iter::empty;

use castaway::cast;
use serde::de::value::{SeqDeserializer, U8Deserializer};
use serde::de::{self, DeserializeSeed, SeqAccess, Visitor};

use super::{Decoder, Elements, too_many};
use crate::payload::cbor::Error;
use crate::payload::cbor::memory::Slots;
use crate::payload::cbor::packed::is_byte;
use crate::wire::cbor::major;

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
            if makes_byte_vec::<V>() {
                decoder.memory.allocate(bytes.len())?;
                decoder.copied += bytes.len();
                return copy_into_vec(bytes, visitor);
            }
            let elements = Elements::new(decoder, None, slots);
            let mut state = State { elements, counted: tuple.is_some(), unread: bytes.len() };
            let value = visitor.visit_seq(Bytes { bytes, state: &mut state })?;
            if !state.counted {
                state.elements.decoder.memory.allocate(bytes.len())?;
            }
            if state.unread == 0 { Ok(value) } else { Err(too_many()) }
        })
    }
}

/// Whether `V` is serde's own visitor for `Vec<u8>`, which pushes each byte by itself. A constant after optimization. If its name
/// changes, such vectors are merely slower.
#[inline]
fn makes_byte_vec<V>() -> bool {
    let name = type_name::<V>();
    name.starts_with("serde_core::de::impls::") && name.ends_with("::VecVisitor<u8>")
}

/// Lets that visitor make an empty vector, and fills it with one copy.
fn copy_into_vec<'de, V: Visitor<'de>>(bytes: &[u8], visitor: V) -> Result<V::Value, Error> {
    let mut value = visitor.visit_seq(SeqDeserializer::<_, Error>::new(empty::<u8>()))?;
    let vec = cast!(&mut value, &mut Vec<u8>).map_err(|_| Error::new("expected a `Vec<u8>`"))?;
    *vec = bytes.to_vec();
    Ok(value)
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

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use serde::{Deserialize, Deserializer, forward_to_deserialize_any};

    use super::*;

    /// Fails with the verdict on its visitor.
    struct Verdict;

    impl<'de> Deserializer<'de> for Verdict {
        type Error = Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            Err(Error::new(makes_byte_vec::<V>()))
        }

        forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
            unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
        }
    }

    #[test]
    fn only_byte_vectors_are_copied() {
        fn is_copied<T: Deserialize<'static>>() -> bool {
            T::deserialize(Verdict).is_err_and(|verdict| verdict.to_string() == "true")
        }
        assert!(is_copied::<Vec<u8>>() && is_copied::<Box<[u8]>>());
        assert!(!is_copied::<Vec<i8>>() && !is_copied::<Vec<Vec<u8>>>());
        assert!(!is_copied::<VecDeque<u8>>());
    }
}
