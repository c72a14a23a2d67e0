//! Refuses a value that leaves out a field. bincode has no names, so the receiver would read the next field in its place.

use serde::ser::{self, Serialize, Serializer};

use super::USE_A_TOPIC;
use crate::util::text::format_truncated;
use crate::wire::MAX_FRAME;

type Name = &'static str;

/// Wraps a value, a serializer, or the serializer of a compound with the name of its type. It changes no byte.
pub(super) struct Watched<T>(pub(super) T, pub(super) Name);

impl<T: Serialize + ?Sized> Serialize for Watched<&T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Watched(serializer, ""))
    }
}

macro_rules! leaves {
    ($($method:ident($($arg:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method(self, $($arg: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($arg),*)
        }
    )*};
}

macro_rules! wrappers {
    ($($method:ident($($arg:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<T: Serialize + ?Sized>(self, $($arg: $type,)* value: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($arg,)* &Watched(value, ""))
        }
    )*};
}

macro_rules! beginnings {
    ($($method:ident($($arg:ident: $type:ty),*) -> $compound:ident, $name:expr;)*) => {$(
        type $compound = Watched<S::$compound>;

        #[inline]
        fn $method(self, $($arg: $type),*) -> Result<Self::$compound, S::Error> {
            Ok(Watched(self.0.$method($($arg),*)?, $name))
        }
    )*};
}

impl<S: Serializer> Serializer for Watched<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    leaves! {
        serialize_bool(v: bool) serialize_char(v: char) serialize_str(v: &str) serialize_bytes(v: &[u8])
        serialize_i8(v: i8) serialize_i16(v: i16) serialize_i32(v: i32) serialize_i64(v: i64) serialize_i128(v: i128)
        serialize_u8(v: u8) serialize_u16(v: u16) serialize_u32(v: u32) serialize_u64(v: u64) serialize_u128(v: u128)
        serialize_f32(v: f32) serialize_f64(v: f64) serialize_none() serialize_unit() serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    fn collect_str<T: std::fmt::Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        // A text that is cut here is still too large for a frame, so it is refused.
        self.0.serialize_str(&format_truncated(value, MAX_FRAME + size_of::<char>()).0)
    }

    wrappers! {
        serialize_some()
        serialize_newtype_struct(name: Name)
        serialize_newtype_variant(name: Name, index: u32, variant: Name)
    }

    beginnings! {
        serialize_seq(len: Option<usize>) -> SerializeSeq, "";
        serialize_map(len: Option<usize>) -> SerializeMap, "";
        serialize_tuple(len: usize) -> SerializeTuple, "";
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct, name;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant, name;
        serialize_struct(name: Name, len: usize) -> SerializeStruct, name;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant, name;
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

macro_rules! compounds {
    ($($trait:ident { $($method:ident($($key:ident)?))* })*) => {$(
        impl<C: ser::$trait> ser::$trait for Watched<C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), C::Error> {
                self.0.$method($($key,)? &Watched(value, ""))
            }

            $(fn skip_field(&mut self, $key: Name) -> Result<(), C::Error> {
                Err(ser::Error::custom(format_args!(
                    "`{}` skips its field `{}`, so the receiver would misread it: {USE_A_TOPIC}", self.1, $key
                )))
            })?)*

            #[inline]
            fn end(self) -> Result<C::Ok, C::Error> {
                self.0.end()
            }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(key) }
    SerializeStructVariant { serialize_field(key) }
}
