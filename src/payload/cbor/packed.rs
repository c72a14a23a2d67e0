//! Sequences of `u8`, which serde passes one element at a time. These paths inline to a plain loop.

use std::any::type_name;
use std::fmt;

use serde::ser::{Impossible, Serialize, Serializer};

/// A shorter sequence gains too little.
pub(super) const MIN_PACKED: usize = 16;

/// A constant after optimization. `TypeId` needs `'static`, which serde does not promise. If the names change, sequences are
/// merely slower.
#[inline]
pub(super) fn is_byte<T>() -> bool {
    matches!(type_name::<T>(), "u8" | "&u8")
}

/// Copies `items`, which are [bytes](is_byte). Returns whether there are as many as `slots`.
#[inline]
pub(super) fn fill(slots: &mut [u8], mut items: impl Iterator<Item: Serialize>) -> bool {
    let count = items.try_fold(0, |at, item| {
        *slots.get_mut(at)? = item.serialize(Byte).ok()?;
        Some(at + 1)
    });
    count == Some(slots.len())
}

/// Returns a `u8`, and refuses all else.
struct Byte;

type Name = &'static str;
type Never = Impossible<u8, fmt::Error>;

macro_rules! refuse {
    ($ok:ty: $($method:ident$(<$value:ident>)?($($argument:ty),*))*) => {$(
        fn $method$(<$value: Serialize + ?Sized>)?(self, $(_: $argument),*) -> Result<$ok, fmt::Error> {
            Err(fmt::Error)
        }
    )*};
}

impl Serializer for Byte {
    type Ok = u8;
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    #[inline]
    fn serialize_u8(self, byte: u8) -> Result<u8, fmt::Error> {
        Ok(byte)
    }

    refuse! { u8:
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_f32(f32) serialize_f64(f64)
        serialize_none() serialize_some<T>(&T) serialize_unit() serialize_unit_struct(Name)
        serialize_unit_variant(Name, u32, Name) serialize_newtype_struct<T>(Name, &T)
        serialize_newtype_variant<T>(Name, u32, Name, &T)
    }

    refuse! { Never:
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_tuple_struct(Name, usize)
        serialize_tuple_variant(Name, u32, Name, usize) serialize_map(Option<usize>)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }
}
