//! The payloads of `serde` values outside declarations: actors' messages, Raft's RPCs, raw calls and typed raw tells.
//!
//! Each is a [typed payload](super::cbor) behind one or more [`MARK`]s. So a raw call and a `Method` of one name refuse each other.
//!
//! A receiver that expects bincode must fail too, and not read another value. The mark is invalid for every item of bincode but
//! bytes and floats. So there is one more mark than the value begins with bytes of those.

use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;

use bytes::{BufMut, BytesMut};
use serde::de::DeserializeOwned;
use serde::ser::{self, Impossible, Serializer};
use serde::{Deserialize, Serialize};

use super::cbor::{self, Oversize, Sender};
use crate::wire::frame::{FrameError, RemoteTell};
use crate::wire::typed::is_typed;

const MARK: u8 = 0xff;

impl RemoteTell {
    /// Like [`new`](Self::new), for a `serde` value, which is [encoded as that of a declaration](crate::manual::guide#payloads).
    /// [`Received::decode`](crate::Received::decode) reads it.
    ///
    /// # Errors
    /// [`FrameError`]: `message` cannot be serialized, or is too large.
    pub fn typed(
        target_path: impl Into<String>,
        manifest: impl Into<String>,
        message: &(impl Serialize + ?Sized),
    ) -> Result<Self, FrameError> {
        let mut payload = BytesMut::new();
        encode_message(message, &mut payload)?;
        Ok(Self::new(target_path, manifest, payload))
    }
}

tokio::task_local! {
    static IN_MESSAGE: ();
}

/// Like [`encode`], for a message that an actor may receive. Only such a one can hold references to actors.
#[inline]
pub(crate) fn encode_message<T: Serialize + ?Sized>(
    message: &T,
    buf: &mut BytesMut,
) -> Result<(), FrameError> {
    IN_MESSAGE.sync_scope((), || encode(message, buf))
}

/// Whether this thread is in [`encode_message`].
pub(crate) fn is_encoding_message() -> bool {
    IN_MESSAGE.try_with(|_| ()).is_ok()
}

/// Appends the payload for `value`.
#[inline]
pub(crate) fn encode<T: Serialize + ?Sized>(
    value: &T,
    buf: &mut BytesMut,
) -> Result<(), FrameError> {
    encode_or(Oversize::Compress, value, buf)
}

#[inline]
pub(crate) fn encode_or<T: Serialize + ?Sized>(
    oversize: Oversize,
    value: &T,
    buf: &mut BytesMut,
) -> Result<(), FrameError> {
    buf.reserve(cbor::SMALL);
    buf.put_u8(MARK);
    let start = buf.len();
    cbor::encode_lendable(value, buf, oversize)?;
    // Only now, because a value may hand over its items when it is serialized.
    let mut leading = LeadingBytes(0);
    let _has_other_item = value.serialize(&mut leading);
    if let LeadingBytes(marks @ 1..) = leading {
        let end = buf.len();
        buf.put_bytes(MARK, marks);
        buf.copy_within(start..end, start + marks);
        buf[start..][..marks].fill(MARK);
    }
    Ok(())
}

/// Returns the value, or the cause in words.
#[inline]
pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    decode_from(Sender::SameType, payload)
}

#[inline]
pub(crate) fn decode_from<T: DeserializeOwned>(
    sender: Sender,
    payload: &[u8],
) -> Result<T, String> {
    let payload = unmarked(payload)?;
    cbor::decode_inflated(&cbor::inflated(payload)?, payload.len(), sender, &mut 0)
}

/// The value may borrow from `payload`, or from `inflated` if that is compressed.
pub(crate) fn decode_borrowed<'a, T: Deserialize<'a>>(
    payload: &'a [u8],
    inflated: &'a OnceLock<Box<[u8]>>,
) -> Result<T, String> {
    let payload = unmarked(payload)?;
    let plain = match cbor::inflated(payload)? {
        Cow::Borrowed(plain) => plain,
        Cow::Owned(plain) => inflated.get_or_init(|| plain.into()),
    };
    cbor::decode_inflated(plain, payload.len(), Sender::SameType, &mut 0)
}

pub(crate) fn is_marked(payload: &[u8]) -> bool {
    unmarked(payload).is_ok_and(is_typed)
}

#[inline]
fn unmarked(payload: &[u8]) -> Result<&[u8], String> {
    match payload.iter().position(|byte| *byte != MARK) {
        Some(marks @ 1..) => Ok(&payload[marks..]),
        _ if is_typed(payload) => {
            Err("it is a declaration's payload: both nodes must use the declaration".into())
        }
        _ => Err("it has another encoding: the sender has sent plain bytes".into()),
    }
}

/// Counts the bytes of the `u8`s, `i8`s and floats with which a value begins. Fails at any other item, most often at once.
struct LeadingBytes(usize);

type Name = &'static str;
type Never = Impossible<(), fmt::Error>;

macro_rules! count {
    ($($method:ident($type:ty))*) => {$(
        #[inline]
        fn $method(self, _: $type) -> fmt::Result {
            self.0 += size_of::<$type>();
            Ok(())
        }
    )*};
}

macro_rules! answer {
    ($ok:ty = $answer:expr; $($method:ident$(<$value:ident: $bound:path>)?($($argument:ty),*))*) => {$(
        #[inline]
        fn $method$(<$value: $bound + ?Sized>)?(self, $(_: $argument),*) -> Result<$ok, fmt::Error> {
            $answer(self)
        }
    )*};
}

impl Serializer for &mut LeadingBytes {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeStruct = Self;
    type SerializeSeq = Never;
    type SerializeMap = Never;
    type SerializeTupleVariant = Never;
    type SerializeStructVariant = Never;

    count! { serialize_u8(u8) serialize_i8(i8) serialize_f32(f32) serialize_f64(f64) }

    answer! { Self = Ok; serialize_tuple(usize) serialize_tuple_struct(Name, usize) serialize_struct(Name, usize) }

    answer! { () = |_| Ok(()); serialize_unit() serialize_unit_struct(Name) }

    answer! { () = |_| Err(fmt::Error);
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8]) collect_str<T: fmt::Display>(&T)
        serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_none() serialize_some<T: Serialize>(&T)
        serialize_unit_variant(Name, u32, Name) serialize_newtype_variant<T: Serialize>(Name, u32, Name, &T)
    }

    answer! { Never = |_| Err(fmt::Error);
        serialize_seq(Option<usize>) serialize_map(Option<usize>)
        serialize_tuple_variant(Name, u32, Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> fmt::Result {
        value.serialize(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compounds {
    ($($trait:ident::$method:ident($($key:ty)?))*) => {$(
        impl ser::$trait for &mut LeadingBytes {
            type Ok = ();
            type Error = fmt::Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> fmt::Result {
                value.serialize(&mut **self)
            }

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    )*};
}

compounds! {
    SerializeTuple::serialize_element() SerializeTupleStruct::serialize_field() SerializeStruct::serialize_field(Name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec;

    /// Some length of `data` makes the rest of the payload look like a whole vector, unless a mark is in the way.
    #[test]
    fn bincode_reads_no_payload_and_no_payload_is_read_from_bincode() {
        fn check<T: Serialize + DeserializeOwned>(leading: impl Fn() -> T) {
            for len in 0..600 {
                let value = (leading(), vec![len as u8; len]);
                let [mut ours, mut theirs] = [(); 2].map(|()| BytesMut::new());
                encode(&value, &mut ours).unwrap();
                codec::encode(&value, &mut theirs).unwrap();
                assert!(codec::decode::<(T, Vec<u8>)>(&ours).is_err(), "{len}");
                assert!(decode::<(T, Vec<u8>)>(&theirs).is_err(), "{len}");
            }
        }
        #[derive(Serialize, Deserialize)]
        struct Hash([u8; 32]);
        #[derive(Serialize, Deserialize)]
        struct Block {
            hash: Hash,
            weight: f64,
        }
        check(|| ());
        check(|| MARK);
        check(|| (-1_i8, 0.5_f32, std::net::Ipv4Addr::BROADCAST));
        check(|| Block { hash: Hash([200; 32]), weight: 0.1 });
    }
}
