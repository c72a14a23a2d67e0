//! Protects the decoder from hostile input, whatever type it decodes.
//!
//! The length of a frame limits most of what it can decode into. Three attacks remain:
//!
//! * Ten bytes can claim to be a `Vec<()>` of 2^60 elements, because none of them takes a byte.
//! * A type that contains `Option<Box<Self>>` can nest one level with each byte. That overflows the stack,
//!   which aborts the process.
//! * The smallest variant of an enum may take one byte on the wire. In memory it takes as much as the largest
//!   variant, perhaps a thousand bytes.
//!
//! The user defines these types, so the library cannot avoid them. Instead it wraps their deserializer in one
//! that counts.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::budget::{Budget, MAX_DEPTH};
use crate::wire::FrameError;

/// Decodes a `T` within a budget.
pub(super) fn guarded<'de, T: Deserialize<'de>>(
    budget: &Budget,
) -> impl DeserializeSeed<'de, Value = T> {
    Guard { inner: PhantomData::<T>, budget, depth: 0, room: size_of::<T>() }
}

/// Wraps one of serde's parts: a deserializer, a visitor, a seed or an access. It works `depth` levels below
/// the outermost value.
struct Guard<'b, I> {
    inner: I,
    budget: &'b Budget,
    depth: usize,
    /// How many bytes are already taken off the budget for the next value, because it lies inside another one.
    room: usize,
}

impl<'b, I> Guard<'b, I> {
    #[inline]
    fn same<J>(&self, inner: J) -> Guard<'b, J> {
        Guard { inner, budget: self.budget, depth: self.depth, room: self.room }
    }

    /// Wraps `inner`, which produces a `T`. If a `T` does not fit into the room, it must be in a box of its
    /// own, so its memory is taken off the budget.
    #[inline]
    fn part<T, J, E: Error>(&self, inner: J) -> Result<Guard<'b, J>, E> {
        let size = size_of::<T>();
        if size > self.room {
            self.budget.take_memory(1, size)?;
        }
        Ok(Guard { inner, budget: self.budget, depth: self.depth, room: size })
    }

    /// Unwraps this part, and wraps the visitor that produces a `T`, one level deeper.
    #[inline]
    fn enter<T, V, E: Error>(self, visitor: V) -> Result<(I, Guard<'b, V>), E> {
        if self.depth == MAX_DEPTH {
            return Err(self.budget.refuse(FrameError::TooDeep { max: MAX_DEPTH }));
        }
        let mut visitor = self.part::<T, V, E>(visitor)?;
        visitor.depth += 1;
        Ok((self.inner, visitor))
    }
}

/// Types without inner values need no guard.
macro_rules! leaves {
    ($($method:ident$(($arg:ident: $type:ty))?)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($arg: $type,)? visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method($($arg,)? visitor)
        }
    )*};
}

/// Types with inner values count as a level. The arguments before the visitor are passed on.
macro_rules! nests {
    ($($method:ident($($arg:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($arg: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            let (inner, visitor) = self.enter::<V::Value, V, D::Error>(visitor)?;
            inner.$method($($arg,)* visitor)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Guard<'_, D> {
    type Error = D::Error;

    leaves! {
        deserialize_any deserialize_ignored_any deserialize_identifier deserialize_bool
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64 deserialize_char deserialize_str deserialize_string
        deserialize_bytes deserialize_byte_buf deserialize_unit
        deserialize_unit_struct(name: &'static str)
    }

    nests! {
        deserialize_option()
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let (inner, visitor) = self.enter::<V::Value, V, D::Error>(visitor)?;
        inner.deserialize_seq(Counting(visitor))
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let (inner, visitor) = self.enter::<V::Value, V, D::Error>(visitor)?;
        inner.deserialize_map(Counting(visitor))
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Visits types with a fixed number of inner values.
impl<'de, V: Visitor<'de>> Visitor<'de> for Guard<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, some: D) -> Result<V::Value, D::Error> {
        let some = self.same(some);
        self.inner.visit_some(some)
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, new: D) -> Result<V::Value, D::Error> {
        let new = self.same(new);
        self.inner.visit_newtype_struct(new)
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        let fields = self.same(fields);
        self.inner.visit_seq(fields)
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        let variant = self.same(variant);
        self.inner.visit_enum(variant)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Guard<'_, S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        let value = self.same(value);
        self.inner.deserialize(value)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Guard<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let seed = self.part::<S::Value, S, A::Error>(seed)?;
        self.inner.next_element_seed(seed)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, 'b, A: EnumAccess<'de>> EnumAccess<'de> for Guard<'b, A> {
    type Error = A::Error;
    type Variant = Guard<'b, A::Variant>;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        // The tag needs no guard, because it has no inner values.
        let (tag, content) = self.inner.variant_seed(seed)?;
        let Self { budget, depth, room, .. } = self;
        Ok((tag, Guard { inner: content, budget, depth, room }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Guard<'_, A> {
    type Error = A::Error;

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let seed = self.part::<S::Value, S, A::Error>(seed)?;
        self.inner.newtype_variant_seed(seed)
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        let visitor = self.same(visitor);
        self.inner.tuple_variant(len, visitor)
    }

    #[inline]
    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let visitor = self.same(visitor);
        self.inner.struct_variant(fields, visitor)
    }
}

/// Visits sequences and maps. The input says how many elements they have, so that number is taken off the
/// budget before the first element is decoded.
struct Counting<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for Counting<Guard<'_, V>> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.inner.expecting(f)
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        let elements = Elements::of(elements.size_hint(), self.0.same(elements))?;
        self.0.inner.visit_seq(elements)
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        let entries = Elements::of(entries.size_hint(), self.0.same(entries))?;
        self.0.inner.visit_map(entries)
    }
}

/// A `BTreeMap` with one entry has room for so many.
const MAP: usize = 11;

/// The elements of a sequence or a map. Their number is already taken off the budget. Their memory follows when
/// the first one is decoded, because only then their type is known.
struct Elements<'b, A> {
    access: Guard<'b, A>,
    /// How many keys and how many values still have to be taken off the memory budget.
    keys: usize,
    values: usize,
}

impl<'b, A> Elements<'b, A> {
    #[inline]
    fn of<E: Error>(len: Option<usize>, access: Guard<'b, A>) -> Result<Self, E> {
        // bincode always gives the number. Without one the elements are refused.
        access.budget.take_elements(len)?;
        let len = len.unwrap_or_default();
        Ok(Self { access, keys: len, values: len })
    }

    /// Wraps the seed of one element of type `T`. With the first element, the memory of all `unpaid` ones is
    /// taken off the budget. The collection allocates memory for `least` elements or more.
    #[inline]
    fn one_of<T, S, E: Error>(
        access: &Guard<'b, A>,
        unpaid: &mut usize,
        least: usize,
        seed: S,
    ) -> Result<Guard<'b, S>, E> {
        let size = size_of::<T>();
        match std::mem::take(unpaid) {
            0 => {}
            len => access.budget.take_memory(len.max(least), size)?,
        }
        Ok(Guard { inner: seed, budget: access.budget, depth: access.depth, room: size })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Elements<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let Self { access, values, .. } = self;
        let seed = Self::one_of::<S::Value, S, A::Error>(access, values, 0, seed)?;
        access.inner.next_element_seed(seed)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.access.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Elements<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let Self { access, keys, .. } = self;
        let seed = Self::one_of::<S::Value, S, A::Error>(access, keys, MAP, seed)?;
        access.inner.next_key_seed(seed)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let Self { access, values, .. } = self;
        let seed = Self::one_of::<S::Value, S, A::Error>(access, values, MAP, seed)?;
        access.inner.next_value_seed(seed)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.access.inner.size_hint()
    }
}
