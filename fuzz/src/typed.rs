//! The target for typed payloads.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cluster_quic::fuzz_support::{decode_typed, encode_typed, unpack_typed};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Each of serde's types. The names are short, so that the fuzzer finds them.
#[derive(Serialize, Deserialize)]
enum Every {
    A,
    B(bool, u8, i16, u64, i128, u128),
    C(f32, f64),
    D(char, String, ByteBuf, IpAddr),
    E(Vec<u8>, [u8; 2], Vec<f32>),
    F(Option<Option<()>>, Unit),
    G {
        a: Option<Box<Every>>,
        #[serde(default)]
        b: Vec<Every>,
    },
    H(BTreeMap<i64, Every>),
    I(Tagged),
    J(Flattened),
    K(Any),
    L(Box<Every>),
    #[serde(other)]
    Z,
}

#[derive(Serialize, Deserialize)]
struct Unit;

#[derive(Serialize, Deserialize)]
#[serde(tag = "t")]
enum Tagged {
    A,
    B { a: Option<u8>, b: Box<Every> },
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    a: Option<u8>,
    #[serde(flatten)]
    rest: BTreeMap<String, Any>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Any {
    Unit,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    Array(Vec<Any>),
    Map(BTreeMap<String, Any>),
    Bytes(ByteBuf),
}

/// A payload as it is, which may be compressed, and as the item of one. What a type takes is well-formed, and keeps its
/// value when it is passed on or unpacked.
pub fn typed(data: &[u8]) {
    for magic in [&b""[..], b"\xd9\xd9\xf6"] {
        let payload = [magic, data].concat();
        // A raw tell can look like a topic's message.
        unpack_typed(&payload).expect("it fits");
        check::<Every>(&payload);
        check::<Any>(&payload);
    }
}

fn check<T: Serialize + DeserializeOwned>(payload: &[u8]) {
    // Skipping counts more levels than an enum does, and an unpacked array is one more than bytes.
    let unless_too_deep = |error: String| assert!(error.contains("nested more than"), "{error}");
    let again =
        |payload: &[u8]| decode_typed::<T>(payload).map(|value| encode_typed(&value).unwrap());
    let Ok(encoded) = again(payload) else { return };
    decode_typed::<IgnoredAny>(payload).map_or_else(unless_too_deep, drop);
    let unpacked = unpack_typed(&encoded).expect("it fits");
    for same in [Some(&*encoded), unpacked.as_deref()].into_iter().flatten() {
        again(same).map_or_else(unless_too_deep, |same| assert_eq!(same, encoded));
    }
}
