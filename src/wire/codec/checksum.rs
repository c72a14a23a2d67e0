//! The checksum of raw gossip, which covers what bincode leaves out: the names of fields and variants.
//!
//! The receiver encodes what it has read. It gets the sender's checksum only if it has read the sender's value.
//! docs/wire.md specifies the sum.
//!
//! Without it, 6 of the 8 tests in tests/values/gossip.rs receive a wrong value without an error: a `Sell(7)` arrives as `Cancel(7)`. CBOR
//! would need no checksum, but its frames would not be atomr's, and old and new nodes could not gossip during an upgrade.

use std::cell::Cell;

use serde::ser::{self, Serialize, Serializer};

use super::USE_A_TOPIC;
use crate::util::hash::{hash, mix};
use crate::util::text::format_truncated;
use crate::wire::MAX_FRAME;

type Name = &'static str;

/// A place within a value: the hash of the steps that lead to it from the root.
#[derive(Clone, Copy)]
struct Place<'a> {
    path: u64,
    /// Adds up the paths of all places, so the order of a hash map's entries does not matter.
    sum: &'a Cell<u64>,
}

const ROOT: u64 = 0;

impl Place<'_> {
    fn step(self, bytes: &[u8]) -> Self {
        let path = mix(self.path.wrapping_add(hash(bytes)));
        self.sum.update(|sum| sum.wrapping_add(path));
        Self { path, ..self }
    }

    /// A field or a variant.
    fn part(self, position: u32, name: &str) -> Self {
        self.step(&position.to_le_bytes()).step(name.as_bytes())
    }

    /// Text, bytes and unsigned numbers have no parts to confuse. Gossip that has nothing else gets the checksum 0.
    fn plain(self, bytes: &[u8]) {
        if self.path != ROOT {
            self.step(bytes);
        }
    }
}

/// Wraps a value or a serializer. It changes no byte.
pub(super) struct Summed<'a, T>(T, Place<'a>);

impl<'a, T> Summed<'a, T> {
    pub(super) fn new(value: T, sum: &'a Cell<u64>) -> Self {
        Self(value, Place { path: ROOT, sum })
    }
}

impl<T: Serialize + ?Sized> Serialize for Summed<'_, &T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Summed(serializer, self.1))
    }
}

macro_rules! leaves {
    ($($add:ident |$value:ident| $bytes:expr => $($method:ident($type:ty))*;)*) => {$($(
        fn $method(self, $value: $type) -> Result<S::Ok, S::Error> {
            self.1.$add($bytes);
            self.0.$method($value)
        }
    )*)*};
}

impl<'a, S: Serializer> Serializer for Summed<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Compound<'a, S::SerializeSeq>;
    type SerializeMap = Compound<'a, S::SerializeMap>;
    type SerializeTuple = Compound<'a, S::SerializeTuple>;
    type SerializeTupleStruct = Compound<'a, S::SerializeTupleStruct>;
    type SerializeTupleVariant = Compound<'a, S::SerializeTupleVariant>;
    type SerializeStruct = Compound<'a, S::SerializeStruct>;
    type SerializeStructVariant = Compound<'a, S::SerializeStructVariant>;

    leaves! {
        plain |v| v => serialize_bytes(&[u8]);
        plain |v| v.as_bytes() => serialize_str(&str);
        plain |v| &u128::from(v).to_le_bytes() =>
            serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64);
        plain |v| &v.to_le_bytes() => serialize_u128(u128);
        step |v| &i128::from(v).to_le_bytes() =>
            serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64);
        step |v| &v.to_le_bytes() => serialize_i128(i128) serialize_f32(f32) serialize_f64(f64);
        step |v| &[v.into()] => serialize_bool(bool);
        step |v| &u32::from(v).to_le_bytes() => serialize_char(char);
    }

    fn collect_str<T: std::fmt::Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        // A text that is cut here is still too large for a frame, so it is refused.
        self.serialize_str(&format_truncated(value, MAX_FRAME + size_of::<char>()).0)
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.0.serialize_unit()
    }

    fn serialize_unit_struct(self, name: Name) -> Result<S::Ok, S::Error> {
        self.0.serialize_unit_struct(name)
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.1.part(0, "None");
        self.0.serialize_none()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.serialize_some(&Summed(value, self.1.part(1, "Some")))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.0.serialize_newtype_struct(name, &Summed(value, self.1))
    }

    fn serialize_unit_variant(
        self,
        name: Name,
        index: u32,
        variant: Name,
    ) -> Result<S::Ok, S::Error> {
        self.1.part(index, variant);
        self.0.serialize_unit_variant(name, index, variant)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = Summed(value, self.1.part(index, variant));
        self.0.serialize_newtype_variant(name, index, variant, &value)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self::SerializeSeq, S::Error> {
        Ok(Compound::new(self.0.serialize_seq(len)?, self.1))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        Ok(Compound::new(self.0.serialize_map(len)?, self.1))
    }

    fn serialize_tuple(self, len: usize) -> Result<Self::SerializeTuple, S::Error> {
        Ok(Compound::new(self.0.serialize_tuple(len)?, self.1))
    }

    fn serialize_tuple_struct(
        self,
        name: Name,
        len: usize,
    ) -> Result<Self::SerializeTupleStruct, S::Error> {
        Ok(Compound::new(self.0.serialize_tuple_struct(name, len)?, self.1))
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        index: u32,
        variant: Name,
        len: usize,
    ) -> Result<Self::SerializeTupleVariant, S::Error> {
        let inner = self.0.serialize_tuple_variant(name, index, variant, len)?;
        Ok(Compound::new(inner, self.1.part(index, variant)))
    }

    fn serialize_struct(self, name: Name, len: usize) -> Result<Self::SerializeStruct, S::Error> {
        Ok(Compound { name, ..Compound::new(self.0.serialize_struct(name, len)?, self.1) })
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        index: u32,
        variant: Name,
        len: usize,
    ) -> Result<Self::SerializeStructVariant, S::Error> {
        let inner = self.0.serialize_struct_variant(name, index, variant, len)?;
        Ok(Compound { name, ..Compound::new(inner, self.1.part(index, variant)) })
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

/// Wraps the serializer of a value that has parts.
pub(super) struct Compound<'a, C> {
    inner: C,
    place: Place<'a>,
    /// Of the type, if its fields have names.
    name: Name,
    fields: u32,
}

impl<'a, C> Compound<'a, C> {
    fn new(inner: C, place: Place<'a>) -> Self {
        Self { inner, place, name: "", fields: 0 }
    }

    fn next_field(&mut self, name: &str) -> Place<'a> {
        self.fields += 1;
        self.place.part(self.fields - 1, name)
    }
}

macro_rules! compounds {
    (|$this:ident| $($trait:ident { $($method:ident($($key:ident)?) at $place:expr;)* })*) => {$(
        impl<C: ser::$trait> ser::$trait for Compound<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), C::Error> {
                let $this = self;
                let value = Summed(value, $place);
                $this.inner.$method($($key,)? &value)
            }

            // bincode has no names, so the receiver would read the next field in its place.
            $(fn skip_field(&mut self, $key: Name) -> Result<(), C::Error> {
                Err(ser::Error::custom(format_args!(
                    "`{}` skips its field `{}`, so the receiver would misread it: {USE_A_TOPIC}", self.name, $key
                )))
            })?)*

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )*};
}

compounds! { |it|
    SerializeSeq { serialize_element() at it.place; }
    SerializeMap { serialize_key() at it.place.part(0, ""); serialize_value() at it.place.part(1, ""); }
    SerializeTuple { serialize_element() at it.next_field(""); }
    SerializeTupleStruct { serialize_field() at it.next_field(""); }
    SerializeTupleVariant { serialize_field() at it.next_field(""); }
    SerializeStruct { serialize_field(key) at it.next_field(key); }
    SerializeStructVariant { serialize_field(key) at it.next_field(key); }
}
