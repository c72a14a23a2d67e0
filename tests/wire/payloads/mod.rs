//! Typed payloads: values of serde's types, also where the receiver has another type than the sender.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

use cluster_quic::fuzz_support::{decode_typed, encode_typed};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
    decode_typed(&encode_typed(value).unwrap())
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

mod changes;
mod foreign;
mod page;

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
    struct Old { key: String, size: u32 }
    struct New {
        size: u64,
        #[serde(default)]
        tags: Vec<String>,
        key: String,
    }
    enum Before { Get, Ping, #[serde(other)] Unknown }
    enum After { Scan(Vec<u8>), Get, Ping { #[serde(default)] load: u8 } }
    struct Unit;
    struct Sparse(#[serde(default, skip_serializing_if = "Option::is_none")] Option<u8>, #[serde(default)] Option<u8>);
    struct Grown { ttl: Option<u8> }
    struct Chain(Option<Box<Chain>>, u8);
}

#[test]
fn what_bincode_gets_wrong_or_refuses_survives() {
    let host = IpAddr::from([10, 0, 0, 1]);
    survives([Op::Put, Op::Delete(1, 2)]);
    survives(Layout { replicas: None, shards: vec![0] });
    survives(json!({ "a": null, "b": [], "c": [1.5, -2, u64::MAX, true, "x", {}] }));
    survives([Some(Value::Null), None]);
    survives([None, Some(None), Some(Some(None)), Some(Some(Some(())))]);
    survives([
        Untagged::Nothing,
        Untagged::Host(host),
        Untagged::Layout(Layout { replicas: Some(1), shards: vec![] }),
    ]);
    survives([Tagged::Stop, Tagged::Run { op: Op::Put, patch: Some(None) }]);
    survives(Flat { host, rest: [("peer".into(), Untagged::Host(host))].into() });
    survives(BTreeMap::from([((1_u8, 'é'), serde_bytes::ByteBuf::from([0, 255]))]));
    survives((
        u128::MAX,
        i128::MIN,
        i128::MAX,
        i64::MIN,
        -1_i128 << 64,
        f32::INFINITY,
        f64::MIN_POSITIVE,
    ));
}

#[test]
fn another_type_gives_the_same_value_or_says_why_not() {
    assert_eq!(convert(&21_i32), Ok(21_u32));
    refused::<u32>(-21, "integer `-21`, expected u32");
    assert_eq!(convert(&(3, 0.5_f32, 0.5_f64)), Ok((3.0_f32, 0.5_f64, 0.5_f32)));
    assert_eq!(convert(&serde_bytes::Bytes::new(&[1, 2])), Ok(vec![1_u8, 2]));
    refused::<f32>(1e300, "rounded");
    refused::<f64>(u64::MAX - 1, "rounded");
    refused::<Op>(json!({ "Put": "key" }), "expected a unit variant");
    refused::<Sparse>(Sparse(None, Some(3)), "invalid length 1");
    refused::<u8>(256, "expected u8");
    refused::<Option<String>>(Err::<(), _>("disk full"), "expected a string");
    refused::<(u8, u8)>((1, 2, 3), "more elements");
    refused::<Old>(("key", 1), "expected struct Old");
    refused::<Old>(json!({ "key": "k" }), "missing field `size`");
    refused::<Old>(json!({ "key": "k", "size": "\n" }), "in `size`: invalid type");
    refused::<Op>(After::Get, "unknown variant `Get`");
    assert!(decode_typed::<u32>(&[21]).unwrap_err().contains("no typed payload"));
}

#[test]
fn types_can_change_in_a_rolling_upgrade() {
    let old = Old { key: "k".into(), size: 7 };
    assert_eq!(convert(&old), Ok(New { size: 7, tags: vec![], key: "k".into() }));
    assert_eq!(convert(&New { size: 7, tags: vec!["t".into()], key: "k".into() }), Ok(old));
    assert_eq!(convert(&[Before::Get, Before::Ping]), Ok([After::Get, After::Ping { load: 0 }]));
    let after = [After::Scan(vec![1]), After::Ping { load: 1 }, After::Get];
    assert_eq!(convert(&after), Ok([Before::Unknown, Before::Ping, Before::Get]));
    assert_eq!(convert(&Unit), Ok(Grown { ttl: None }));
    assert_eq!(convert(&Grown { ttl: Some(1) }), Ok(Unit));
}
