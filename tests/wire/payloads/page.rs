//! The page's typed payloads.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

use cluster_quic::fuzz_support::{decode_typed, encode_typed};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::document::blocks;

types! {
    struct Record { id: Id, at: Point, ok: Unit }
    struct Id(u8);
    struct Point(i8, i8);
    struct Unit;
    enum Variant { A, B(u8), C(u8, u8), D { x: u8 } }
}

#[track_caller]
fn check<T: Serialize + DeserializeOwned + Debug>(name: &str) {
    let block = blocks().into_iter().find(|block| block.kind == format!("payload {name}")).unwrap();
    let value: T = decode_typed(&block.bytes()).unwrap();
    assert_eq!(block.meaning, Some(format!("{value:?}")));
    assert_eq!(encode_typed(&value).unwrap(), block.bytes());
}

#[test]
fn payloads_mean_what_the_page_says() {
    check::<(bool, u8, i64, u128, f32, f64)>("numbers");
    check::<(char, String, ByteBuf, Vec<u8>, BTreeMap<u8, IpAddr>)>("collections");
    check::<(Option<u8>, Option<u8>, Option<Option<u8>>, (), Option<()>)>("options");
    check::<Record>("structs");
    check::<Result<Vec<Variant>, String>>("variants");
    assert_eq!(crate::of_kind(&blocks(), "payload").count(), 5);
}
