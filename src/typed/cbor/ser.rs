//! Maps serde's data model to CBOR. Fields and variants go by their names.

use bytes::BytesMut;
use cbor4ii::core::enc::{self, Encode};
use cbor4ii::core::types;
use serde::ser::{self, Serialize};

use super::{Error, MAX_ENCODED, NULL, SOME, UNDEFINED};

pub(super) struct Encoder<'a> {
    buf: &'a mut BytesMut,
    limit: usize,
}

impl enc::Write for Encoder<'_> {
    type Error = Error;

    #[inline]
    fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.buf.extend_from_slice(bytes);
        if self.buf.len() > self.limit { Err(Error::new("it is too large")) } else { Ok(()) }
    }
}

impl From<enc::Error<Error>> for Error {
    fn from(error: enc::Error<Error>) -> Self {
        Self::new(error)
    }
}

impl<'a> Encoder<'a> {
    pub(super) fn new(buf: &'a mut BytesMut) -> Self {
        Self { limit: buf.len() + MAX_ENCODED, buf }
    }

    /// Begins a map whose one entry has the variant's name.
    fn variant(&mut self, name: &str) -> Result<&mut Self, Error> {
        types::Map::bounded(1, self)?;
        name.encode(self)?;
        Ok(self)
    }
}

/// An array or a map that is being written.
pub(super) struct Compound<'e, 'a> {
    encoder: &'e mut Encoder<'a>,
    indefinite: bool,
}

macro_rules! items {
    ($($method:ident: $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            Ok(value.encode(self)?)
        }
    )*};
}

type Name = &'static str;

impl<'e, 'a> ser::Serializer for &'e mut Encoder<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'e, 'a>;
    type SerializeTuple = Compound<'e, 'a>;
    type SerializeTupleStruct = Compound<'e, 'a>;
    type SerializeTupleVariant = Compound<'e, 'a>;
    type SerializeMap = Compound<'e, 'a>;
    type SerializeStruct = Compound<'e, 'a>;
    type SerializeStructVariant = Compound<'e, 'a>;

    items! {
        serialize_bool: bool, serialize_str: &str, serialize_f32: f32, serialize_f64: f64,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        Ok(types::Bytes(value).encode(self)?)
    }

    fn serialize_none(self) -> Result<(), Error> {
        enc::Write::push(self, &[NULL])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let start = self.buf.len();
        value.serialize(&mut *self)?;
        let content = &self.buf[start..];
        if matches!(content, [NULL | UNDEFINED]) || content.starts_with(&SOME) {
            let tagged = [&SOME, content].concat();
            self.buf.truncate(start);
            self.buf.extend_from_slice(&tagged);
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Error> {
        enc::Write::push(self, &[UNDEFINED])
    }

    fn serialize_unit_struct(self, _: Name) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.variant(variant)?)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Compound<'e, 'a>, Error> {
        match len {
            Some(len) => types::Array::bounded(len, self)?,
            None => types::Array::unbounded(self)?,
        }
        Ok(Compound { encoder: self, indefinite: len.is_none() })
    }

    fn serialize_tuple(self, len: usize) -> Result<Compound<'e, 'a>, Error> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_struct(self, _: Name, len: usize) -> Result<Compound<'e, 'a>, Error> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        len: usize,
    ) -> Result<Compound<'e, 'a>, Error> {
        self.variant(variant)?.serialize_seq(Some(len))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Compound<'e, 'a>, Error> {
        match len {
            Some(len) => types::Map::bounded(len, self)?,
            None => types::Map::unbounded(self)?,
        }
        Ok(Compound { encoder: self, indefinite: len.is_none() })
    }

    fn serialize_struct(self, _: Name, len: usize) -> Result<Compound<'e, 'a>, Error> {
        self.serialize_map(Some(len))
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        len: usize,
    ) -> Result<Compound<'e, 'a>, Error> {
        self.variant(variant)?.serialize_map(Some(len))
    }

    // `is_human_readable` stays true. serde assumes that in flattened fields and untagged enums, where an `IpAddr` would
    // fail otherwise.
}

macro_rules! compounds {
    ($($trait:ident { $($method:ident($($key:ident)?))* })*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = ();
            type Error = Error;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), Error> {
                $($key.encode(self.encoder)?;)?
                value.serialize(&mut *self.encoder)
            })*

            fn end(self) -> Result<(), Error> {
                if self.indefinite {
                    types::Array::end(self.encoder)?;
                }
                Ok(())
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
