//! Maps serde's data model to CBOR. Fields and variants go by their names.

use std::fmt::Display;

use bytes::{Bytes, BytesMut};
use serde::ser::{self, Serialize, SerializeSeq};

use super::packed::{MIN_PACKED, fill, is_byte};
use super::{Error, NULL, SOME, UNDEFINED};
use crate::payload::shared_bytes::share;
use crate::util::text::format_truncated;
use crate::util::yielding::{LONG_WORK, before_serde};
use crate::wire::cbor::{major, marker};
use crate::wire::frame::CHUNK;
use crate::wire::typed::{MAX_ENCODED, PACKED_ARRAY};

/// The tags of integers beyond 64 bits.
const UNSIGNED_BIGNUM: u64 = 2;
const NEGATIVE_BIGNUM: u64 = 3;

#[derive(Clone, Copy)]
pub(super) struct Style {
    /// The longest encoding.
    pub(super) max_bytes: usize,
    /// The shortest sequence of bytes that is packed.
    pub(super) min_packed: usize,
}

impl Style {
    pub(super) const USUAL: Self = Self { max_bytes: MAX_ENCODED, min_packed: MIN_PACKED };
}

pub(super) struct Encoder<'a> {
    buf: &'a mut BytesMut,
    limit: usize,
    /// Beyond this length of `buf` a push is [checked](Self::push_checked).
    next_check: usize,
    pub(super) has_packed: bool,
    /// The bytes of byte strings and packed arrays.
    pub(super) copied: usize,
    /// The bytes that were not written, because they would have exceeded the limit.
    pub(super) refused: usize,
    may_share: bool,
    min_packed: usize,
    /// A byte string whose content is not in `buf`, and its place there.
    pub(super) left_out: Option<(usize, Bytes)>,
}

impl<'a> Encoder<'a> {
    #[inline]
    pub(super) fn new(buf: &'a mut BytesMut, may_share: bool, style: Style) -> Self {
        let [limit, next_check] = [style.max_bytes, LONG_WORK].map(|len| buf.len() + len);
        Self {
            limit,
            next_check,
            buf,
            has_packed: false,
            copied: 0,
            refused: 0,
            may_share,
            min_packed: style.min_packed,
            left_out: None,
        }
    }

    #[inline(always)]
    fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.buf.len() + bytes.len() > self.next_check {
            return self.push_checked(bytes);
        }
        self.buf.extend_from_slice(bytes);
        Ok(())
    }

    /// The value has turned out to be large, or too large.
    #[cold]
    fn push_checked(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if std::mem::replace(&mut self.next_check, self.limit) < self.limit {
            before_serde(LONG_WORK);
        }
        self.check_limit(bytes.len())?;
        self.buf.extend_from_slice(bytes);
        Ok(())
    }

    /// Fails if `more` bytes would exceed the limit, before they take any memory.
    fn check_limit(&mut self, more: usize) -> Result<(), Error> {
        if self.buf.len().saturating_add(more) <= self.limit {
            return Ok(());
        }
        self.refused = more;
        Err(Error::new("it is too large"))
    }

    /// Writes an item's head.
    #[inline(always)]
    fn head(&mut self, major: u8, number: u64) -> Result<(), Error> {
        match number {
            ..24 => self.push(&[major << 5 | number as u8]),
            _ => self.long_head(major << 5, number),
        }
    }

    #[inline(always)]
    fn long_head(&mut self, first: u8, number: u64) -> Result<(), Error> {
        let [a, b, c, d, e, f, g, h] = number.to_be_bytes();
        match number {
            ..=0xff => self.push_array([first | 24, h]),
            0x100..=0xffff => self.push_array([first | 25, g, h]),
            0x1_0000..=0xffff_ffff => self.push_array([first | 26, e, f, g, h]),
            _ => self.push_array([first | 27, a, b, c, d, e, f, g, h]),
        }
    }

    /// Writes an integer of the type `major`, or with `tag` as a bignum if it has more than 64 bits.
    fn wide_integer(&mut self, major: u8, tag: u64, number: u128) -> Result<(), Error> {
        if let Ok(number) = u64::try_from(number) {
            return self.head(major, number);
        }
        let bytes = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
        self.head(major::TAG, tag)?;
        self.head(major::BYTES, bytes.len() as u64)?;
        self.push(bytes)
    }

    /// As `push`, but the usual path takes no address of the bytes, so that they stay in registers.
    #[inline(always)]
    fn push_array<const N: usize>(&mut self, bytes: [u8; N]) -> Result<(), Error> {
        self.buf.extend_from_slice(&bytes);
        self.push(&[])
    }

    /// Inlined, a field's name and its head become one constant. The value that follows checks the length.
    #[inline(always)]
    fn field_name(&mut self, name: Name) -> Result<(), Error> {
        let mut item = [major::STRING << 5 | name.len() as u8; 24];
        let Some(item) = item.get_mut(..=name.len()) else { return self.text(name) };
        item[1..].copy_from_slice(name.as_bytes());
        self.buf.extend_from_slice(item);
        Ok(())
    }

    #[inline(always)]
    fn text(&mut self, text: &str) -> Result<(), Error> {
        self.head(major::STRING, text.len() as u64)?;
        self.push(text.as_bytes())
    }

    /// Begins an array or a map.
    #[inline]
    fn begin(&mut self, major: u8, len: Option<usize>) -> Result<Compound<'_, 'a>, Error> {
        match len {
            Some(len) => self.head(major, len as u64)?,
            None => self.push(&[major << 5 | marker::START])?,
        }
        Ok(Compound { encoder: self, indefinite: len.is_none() })
    }

    /// Writes `len` items that are [bytes](is_byte) as a packed array.
    fn pack(&mut self, len: usize, items: impl Iterator<Item: Serialize>) -> Result<(), Error> {
        before_serde(len);
        self.has_packed = true;
        self.buf.extend_from_slice(&PACKED_ARRAY);
        self.head(major::BYTES, len as u64)?;
        let start = self.buf.len();
        self.check_limit(len)?;
        self.buf.resize(start + len, 0);
        if !fill(&mut self.buf[start..], items) {
            return Err(Error::new("a sequence has another length than it has announced"));
        }
        self.copied += len;
        Ok(())
    }

    /// Begins a map whose one entry has the variant's name.
    fn variant(&mut self, name: &str) -> Result<&mut Self, Error> {
        self.head(major::MAP, 1)?;
        self.text(name)?;
        Ok(self)
    }
}

/// An array or a map that is being written.
pub(super) struct Compound<'e, 'a> {
    encoder: &'e mut Encoder<'a>,
    indefinite: bool,
}

macro_rules! signed {
    ($($method:ident: $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            match i64::from(value) {
                value @ 0.. => self.head(major::UNSIGNED, value as u64),
                value => self.head(major::NEGATIVE, !value as u64),
            }
        }
    )*};
}

macro_rules! unsigned {
    ($($method:ident: $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            self.head(major::UNSIGNED, value.into())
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

    signed! { serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64 }

    unsigned! { serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64 }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        self.wide_integer(major::UNSIGNED, UNSIGNED_BIGNUM, value)
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match value {
            0.. => self.serialize_u128(value as u128),
            _ => self.wide_integer(major::NEGATIVE, NEGATIVE_BIGNUM, !value as u128),
        }
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.push(&[if value { marker::TRUE } else { marker::FALSE }])
    }

    #[inline]
    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        let [a, b, c, d] = value.to_be_bytes();
        self.push_array([marker::F32, a, b, c, d])
    }

    #[inline]
    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        let [a, b, c, d, e, f, g, h] = value.to_be_bytes();
        self.push_array([marker::F64, a, b, c, d, e, f, g, h])
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.text(value)
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<(), Error> {
        let (text, len) = format_truncated(value, MAX_ENCODED);
        self.check_limit(len)?;
        self.text(&text)
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.copied += value.len();
        self.head(major::BYTES, value.len() as u64)?;
        if value.len() > CHUNK
            && self.may_share
            && let Some(bytes) = share(value)
        {
            (self.may_share, self.left_out) = (false, Some((self.buf.len(), bytes)));
            return Ok(());
        }
        self.push(value)
    }

    #[inline]
    fn serialize_none(self) -> Result<(), Error> {
        self.push(&[NULL])
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let start = self.buf.len();
        value.serialize(&mut *self)?;
        let content = &self.buf[start..];
        if matches!(content, [NULL | UNDEFINED]) || content.iter().take(SOME.len()).eq(&SOME) {
            let tagged = [&SOME, content].concat();
            self.buf.truncate(start);
            self.buf.extend_from_slice(&tagged);
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.push(&[UNDEFINED])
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

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Compound<'e, 'a>, Error> {
        self.begin(major::ARRAY, len)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Error> {
        let mut items = items.into_iter();
        let (min, max) = items.size_hint();
        let len = max.filter(|max| *max == min);
        if is_byte::<I::Item>()
            && let Some(len) = len.filter(|len| *len >= self.min_packed)
        {
            return self.pack(len, items);
        }
        let mut array = self.serialize_seq(len)?;
        items.try_for_each(|item| array.serialize_element(&item))?;
        array.end()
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

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Compound<'e, 'a>, Error> {
        self.begin(major::MAP, len)
    }

    #[inline]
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

            $(#[inline(always)]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), Error> {
                $(self.encoder.field_name($key)?;)?
                value.serialize(&mut *self.encoder)
            })*

            #[inline]
            fn end(self) -> Result<(), Error> {
                if self.indefinite {
                    self.encoder.push(&[marker::BREAK])?;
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
