//! Tests that need the codec's internals. Those of many types are in tests/wire/payloads, which is built without
//! optimization: each type has its own copy of the decoder.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::net::IpAddr;

use miniz_oxide::deflate::compress_to_vec_zlib;
use proptest::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;
use crate::wire::MAX_FRAME;
use crate::wire::typed::{MAX_INFLATION, MAX_PLAIN, PACKED_ARRAY, is_typed, unpack};

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
    let mut buf = BytesMut::new();
    encode(value, &mut buf).unwrap();
    decode(&buf)
}

/// The same numbers, of a type that is never packed.
fn plain(bytes: &[u8]) -> Vec<u16> {
    bytes.iter().copied().map(u16::from).collect()
}

fn encoded(value: &impl Serialize) -> BytesMut {
    let mut buf = BytesMut::new();
    encode(value, &mut buf).unwrap();
    buf
}

#[track_caller]
fn survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    assert_eq!(convert(&value), Ok(value));
}

#[track_caller]
fn refused<T: DeserializeOwned>(value: impl Serialize, words: &str) {
    let error = convert::<T>(&value).err().expect("an error");
    assert!(error.contains(words), "{error}");
}

macro_rules! types {
    ($($item:item)*) => {$(#[derive(Debug, PartialEq, Serialize, Deserialize)] $item)*};
}

mod workers;

types! {
    enum Op {
        #[serde(skip)]
        #[allow(dead_code)]
        Local,
        Put,
        Delete(u8, u8),
    }
    struct Layout {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replicas: Option<u8>,
        shards: Vec<u8>,
    }
    #[serde(untagged)]
    enum Untagged { Nothing, Host(IpAddr), Layout(Layout) }
    #[serde(tag = "type")]
    enum Tagged { Stop, Run { op: Op, patch: Option<Option<u8>> } }
    struct Flat {
        host: IpAddr,
        #[serde(flatten)]
        rest: BTreeMap<String, Untagged>,
    }
    enum After { Scan(Vec<u8>), Get, Ping { #[serde(default)] load: u8 } }
    struct Unit;
    struct Grown { ttl: Option<u8> }
    struct Chain(Option<Box<Chain>>, u8);
}

#[test]
fn depth_and_memory_are_limited() {
    let payload = |item: &[u8]| [&MAGIC, item].concat();
    for level in [&[0x82][..], &SOME, &[0xa1, 0x60]] {
        let deep = payload(&level.repeat(100_000));
        assert!(decode::<Value>(&deep).unwrap_err().contains("nested more than 128"));
        assert!(decode::<Chain>(&deep).is_err() && decode::<Unit>(&deep).is_err());
    }
    assert!(decode::<Vec<()>>(&payload(&[0x9b, 0x10, 0, 0, 0, 0, 0, 0, 0])).is_err());
    type Large = Option<[[[u64; 32]; 32]; 4]>;
    refused::<Vec<Large>>(vec![None::<u8>; 10_000], "32 MiB");
    let long = (serde_bytes::ByteBuf::from(vec![0; 4 << 20]), vec![None::<u8>; 10_000]);
    refused::<(serde::de::IgnoredAny, Vec<Large>)>(long, "256 MiB");
    let compressed = compress_to_vec_zlib(&payload(&[0x81, 0]), 1);
    assert_eq!(decode(&compressed), Ok([0]));
    assert!(decode::<[u8; 1]>(&compressed[..compressed.len() - 1]).is_err());
    // Each takes a whole node of a `BTreeMap`.
    refused::<Vec<BTreeMap<String, Value>>>(vec![json!({ "": 0 }); 80_000], "32 MiB");
}

#[test]
fn a_payload_is_at_least_an_eighth_of_what_it_inflates_to() {
    let zeros = serde_bytes::ByteBuf::from(vec![0; MAX_FRAME]);
    let buf = encoded(&zeros);
    assert_eq!(buf.len(), MAX_FRAME / 8 + 1);
    assert!(decode(&buf) == Ok(zeros));
    let bomb = &buf[..MAX_FRAME / 16];
    assert!(decode::<serde_bytes::ByteBuf>(bomb).unwrap_err().contains("cannot be inflated"));
}

#[test]
fn a_million_small_structs_fit() {
    types! { struct Row { identifier: u64, revision: u64, owner: String } }
    let rows: Vec<_> = (0..1_000_000)
        .map(|n| Row { identifier: n, revision: n % 7, owner: String::new() })
        .collect();
    let buf = encoded(&rows);
    assert!(buf.len() < MAX_PLAIN);
    assert!(decode::<Vec<Row>>(&buf).unwrap() == rows);
}

#[test]
fn serde_s_temporary_buffers_do_not_add_up() {
    types! {
        #[serde(tag = "op")]
        enum Tagged { Put { key: String, rev: u8, ttl: u8 } }
        #[serde(untagged)]
        enum Untagged { Point { x: u8, y: u8 } }
        struct Flat { key: String, #[serde(flatten)] rest: Grown }
    }
    fn a_million_fit<T: Serialize + DeserializeOwned>(element: T) {
        let mut buf = BytesMut::new();
        let elements = [&element; 1000];
        elements[..].serialize(&mut ser::Encoder::new(&mut buf, false, Style::USUAL)).unwrap();
        // Of the limit for a million, which compress to an eighth at best.
        let limit = (MAX_MEMORY / 1000).min(buf.len() / MAX_INFLATION * MEMORY_PER_BYTE);
        de::Decoder::new(&buf).whole::<Vec<T>>(limit).unwrap();
    }
    a_million_fit(Tagged::Put { key: "k".into(), rev: 1, ttl: 2 });
    a_million_fit(Untagged::Point { x: 1, y: 2 });
    a_million_fit(Flat { key: "k".into(), rest: Grown { ttl: Some(1) } });
}

#[test]
fn sequences_of_bytes_take_a_byte_each() {
    #[track_caller]
    fn is_packed<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
        assert!(encoded(&value).len() < 256 + 32);
        survives(value);
    }
    let bytes = || Vec::from_iter(0..=255_u8);
    let layout = || Layout { replicas: None, shards: bytes() };
    let mut wrapped = VecDeque::from(bytes());
    wrapped.rotate_left(100);
    is_packed(bytes());
    is_packed(wrapped);
    is_packed(BTreeSet::from_iter(bytes()));
    is_packed(Some(bytes().into_boxed_slice()));
    is_packed(vec![After::Scan(bytes())]);
    is_packed(Untagged::Layout(layout()));
    types! {
        #[serde(tag = "t")]
        enum Internal { A(Layout) }
        struct Flattened { #[serde(flatten)] inner: Layout }
    }
    is_packed(Internal::A(layout()));
    is_packed(Flattened { inner: layout() });
    assert_eq!(encoded(&&bytes()[..]), encoded(&bytes()));
}

#[test]
fn a_packed_array_decodes_like_a_plain_one() {
    #[track_caller]
    fn alike<T: DeserializeOwned + PartialEq + Debug>(fits: bool) {
        let bytes = Vec::from_iter((0..20_u8).map(|n| 13 * n));
        let [packed, plain] = [encoded(&bytes), encoded(&plain(&bytes))];
        assert!(packed.starts_with(&PACKED_MAGIC) && plain.starts_with(&MAGIC));
        assert_eq!(decode::<T>(&packed), decode(&plain));
        assert_eq!(decode::<T>(&packed).is_ok(), fits);
    }
    types! { struct Id(u8); struct Endless(Option<Box<Endless>>); }
    alike::<Vec<u64>>(true);
    alike::<Vec<f32>>(true);
    alike::<Vec<Option<Id>>>(true);
    alike::<[u8; 20]>(true);
    alike::<serde_bytes::ByteBuf>(true);
    alike::<Value>(true);
    alike::<[u8; 19]>(false);
    alike::<[u8; 21]>(false);
    alike::<Vec<i8>>(false);
    alike::<Vec<Op>>(false);
    alike::<Vec<Endless>>(false);
    alike::<String>(false);
    alike::<Grown>(false);
}

#[test]
fn a_packed_array_counts_as_memory() {
    let payload = encoded(&vec![0_u8; 1000]);
    let decoder = || de::Decoder::new(&payload[MAGIC.len()..]);
    assert!(decoder().whole::<Vec<u8>>(1100).is_ok() && decoder().whole::<Vec<u8>>(900).is_err());
    assert!(
        decoder().whole::<Vec<u64>>(8100).is_ok() && decoder().whole::<Vec<u64>>(7900).is_err()
    );
}

#[test]
fn a_sequence_with_a_wrong_length_is_not_encoded() {
    struct Announcing(usize);
    struct Sevens(usize, std::iter::RepeatN<u8>);
    impl Iterator for Sevens {
        type Item = u8;

        fn next(&mut self) -> Option<u8> {
            self.1.next()
        }

        fn size_hint(&self) -> (usize, Option<usize>) {
            (self.0, Some(self.0))
        }
    }
    impl Serialize for Announcing {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_seq(Sevens(self.0, std::iter::repeat_n(7, 20)))
        }
    }
    let encodes = |len| encode(&Announcing(len), &mut BytesMut::new()).is_ok();
    assert_eq!([19, 20, 21].map(encodes), [false, true, false]);
}

#[test]
fn a_compressed_payload_is_unpacked() {
    let bytes = Vec::from_iter(0..=255_u8);
    let compressed = compress_to_vec_zlib(&encoded(&bytes), 1);
    assert_eq!(unpack(&compressed).unwrap(), Some(encoded(&plain(&bytes))));
}

#[test]
fn zlib_window_has_any_size() {
    let mut compressed = compress_to_vec_zlib(&encoded(&[1, 2, 3]), 6);
    for bits in 8..=16_u16 {
        let header = ((bits - 8) << 12 | 0x0800).next_multiple_of(31);
        compressed[..2].copy_from_slice(&header.to_be_bytes());
        assert_eq!(decode(&compressed).ok(), (bits < 16).then_some([1, 2, 3]), "{bits}");
        assert_eq!(is_typed(&compressed), bits < 16);
    }
}

proptest! {
    #[test]
    fn unpacking_gives_the_plain_encoding(
        value: (BTreeMap<String, Option<Vec<u8>>>, Vec<u8>, (u128, i64, f64, Option<Option<()>>)),
    ) {
        // Strings and numbers that look like the tag stay as they are.
        let decoys = (serde_bytes::Bytes::new(&[0xd8, 64, 0x41, 99]), 0xd840_4163_u32);
        let (map, bytes, rest) = value;
        let packed = encoded(&(decoys, &map, &bytes, rest));
        let map = BTreeMap::from_iter(map.iter().map(|(key, bytes)| (key, bytes.as_deref().map(plain))));
        prop_assert_eq!(unpack(&packed).unwrap().unwrap_or(packed), encoded(&(decoys, map, plain(&bytes), rest)));
    }

    #[test]
    fn no_packed_array_causes_a_panic(len in 0x40..0x60_u8, rest: Vec<u8>) {
        let payload = [&PACKED_MAGIC[..], &PACKED_ARRAY, &[len], &rest].concat();
        let plain = unpack(&payload).unwrap();
        if let Ok(value) = decode::<Value>(&payload) {
            prop_assert_eq!(decode(&plain.unwrap()), Ok(value));
        }
    }

    #[test]
    fn no_bytes_cause_a_panic(item: Vec<u8>) {
        let payload = [&MAGIC, &item[..]].concat();
        if let Ok(value) = decode::<Value>(&payload) {
            prop_assert_eq!(convert(&value), Ok(value));
        }
        let _ = (decode::<Tagged>(&payload), decode::<Flat>(&payload), decode::<Vec<After>>(&payload));
    }
}

#[test]
fn a_field_s_name_of_any_length_is_encoded_like_a_key() {
    struct Field(&'static str);
    impl Serialize for Field {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            use serde::ser::SerializeStruct;
            let mut fields = serializer.serialize_struct("", 1)?;
            fields.serialize_field(self.0, &7)?;
            fields.end()
        }
    }
    let longest: &str = "abc".repeat(100).leak();
    for name in (0..longest.len()).map(|len| &longest[..len]) {
        let map = BTreeMap::from([(name, 7)]);
        assert_eq!(encoded(&Field(name)), encoded(&map));
    }
}

#[test]
fn names_differ_at_any_byte() {
    for len in 1..20 {
        let name = vec![b'a'; len];
        assert!(super::de::is_same(&name, &name) && !super::de::is_same(&name, &name[1..]));
        for at in 0..len {
            let mut other = name.clone();
            other[at] = b'b';
            assert!(!super::de::is_same(&name, &other), "byte {at} of {len}");
        }
    }
}

/// Texts of 64 bytes or more are checked with vector instructions.
#[test]
fn damaged_byte_anywhere_in_a_text_is_refused() {
    for repeats in [1, 7, 40] {
        let text = "Grüße, 世界".repeat(repeats);
        let mut payload = BytesMut::new();
        encode(&text, &mut payload).unwrap();
        assert_eq!(decode(&payload), Ok(text.clone()));
        for at in payload.len() - text.len()..payload.len() {
            let mut damaged = payload.to_vec();
            damaged[at] ^= 0x80;
            assert!(decode::<String>(&damaged).is_err(), "byte {at} of {text}");
        }
    }
}
