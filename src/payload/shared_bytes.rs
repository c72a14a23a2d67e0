//! Lets a large [`Bytes`] field of a [`Method`](crate::Method)'s request or response travel without being copied.
//!
//! ```
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Put {
//!     key: String,
//!     #[serde(with = "cluster_quic::shared_bytes")]
//!     value: bytes::Bytes,
//! }
//! ```
//!
//! The sender does not copy the first such field that has more than 64 KiB. It keeps a reference to that field until the peer
//! has received it. The receiver does not copy a field that makes up most of its message. That field then points into the
//! buffer in which the message arrived.
//!
//! The sender releases the field in a task of your runtime, and holds no lock meanwhile. So an [owner](Bytes::from_owner) may
//! return its memory to a pool behind a mutex. That task may run shortly after the call has returned, so do not block a
//! single-threaded runtime while you wait for the pool.
//!
//! Other fields are copied once on each node, and so are all fields of topics, feeds and streams. In every format the encoding
//! is the same as that of `serde_bytes`, so you can add the attribute on one node at a time.
//!
//! The node receives a message of 128 KiB or more into a buffer that it reuses afterwards. So you may be unable to take ownership of
//! that buffer: `Bytes::try_into_mut` may fail, and `Vec::from` may copy the message.

use std::cell::RefCell;
use std::fmt;
use std::mem::DropGuard;

use bytes::Bytes;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserializer, Serializer};

use crate::wire::frame::CHUNK;

thread_local! {
    /// The owner of the slice that serde is passing on. serde itself has no way to carry it.
    static OWNER: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Lets [`share`] find `owner` during `work`, if it is large.
pub(crate) fn lend<T>(owner: &Bytes, work: impl FnOnce() -> T) -> T {
    if owner.len() <= CHUNK {
        return work();
    }
    let earlier = OWNER.try_with(|lent| lent.replace(Some(owner.clone()))).ok().flatten();
    // Also after a panic.
    let _restore = DropGuard::new(earlier, |earlier| {
        let _lent = OWNER.try_with(|lent| lent.replace(earlier));
    });
    work()
}

/// `slice` without a copy, if it is most of what is lent. A short one would keep much more memory than it needs.
pub(crate) fn share(slice: &[u8]) -> Option<Bytes> {
    let share = |owner: &Bytes| {
        let (outer, inner) = (owner.as_ptr_range(), slice.as_ptr_range());
        let is_within = outer.start <= inner.start && inner.end <= outer.end;
        (is_within && slice.len() > owner.len() / 2).then(|| owner.slice_ref(slice))
    };
    OWNER.try_with(|owner| owner.borrow().as_ref().and_then(share)).ok()?
}

/// Serializes `bytes` as a byte string.
///
/// # Errors
/// Those of `serializer`.
pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    lend(bytes, || serializer.serialize_bytes(bytes))
}

/// Deserializes a byte string, or a sequence of bytes.
///
/// # Errors
/// Those of `deserializer`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    // Formats that read from a stream lend only short strings. Ours lends any, whichever is asked for.
    deserializer.deserialize_byte_buf(BytesVisitor)
}

struct BytesVisitor;

impl<'de> Visitor<'de> for BytesVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(share(bytes).unwrap_or_else(|| Bytes::copy_from_slice(bytes)))
    }

    fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
        Ok(bytes.into())
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Bytes, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Bytes, A::Error> {
        std::iter::from_fn(|| items.next_element::<u8>().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::payload::cbor;
    use crate::wire::codec;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Field(#[serde(with = "super")] Bytes);

    fn encoded(value: &impl Serialize) -> Bytes {
        let mut buf = bytes::BytesMut::new();
        cbor::encode(value, &mut buf).unwrap();
        buf.freeze()
    }

    #[test]
    fn only_a_field_that_is_most_of_a_large_message_refers_to_it() {
        let lens = [(200_000, 70_000), (70_000, 200_000), (1000, 0)];
        let shared = lens.map(|(first, second)| {
            let payload = encoded(&[first, second].map(|len| Field(vec![7; len].into())));
            let fields: [Field; 2] = cbor::decode_sharing(&payload).unwrap();
            assert_eq!([fields[0].0.len(), fields[1].0.len()], [first, second]);
            fields.map(|field| payload.as_ptr_range().contains(&field.0.as_ptr()))
        });
        assert_eq!(shared, [[true, false], [false, true], [false, false]]);
        assert!(OWNER.with_borrow(Option::is_none));
    }

    #[test]
    fn it_reads_plain_vectors_and_other_formats() {
        for len in [3, 100] {
            assert_eq!(cbor::decode(&encoded(&vec![7_u8; len])), Ok(Field(vec![7; len].into())));
        }
        let (field, mut buf) = (Field(vec![7; 100_000].into()), bytes::BytesMut::new());
        codec::encode(&field, &mut buf).unwrap();
        assert_eq!(codec::decode::<Field>(&buf).unwrap(), field);
        assert_eq!(serde_json::from_str::<Field>("[1,2]").unwrap().0, [1, 2][..]);
    }
}
