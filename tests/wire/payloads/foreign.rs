//! Valid payloads in forms that only other implementations write.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;
use serde_bytes::ByteBuf;

use super::*;

/// The tag of self-described CBOR, with which a payload begins.
const MAGIC: [u8; 3] = [0xd9, 0xd9, 0xf7];

fn hex(text: &str) -> Vec<u8> {
    let digits = text.replace(' ', "");
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn read<T: DeserializeOwned>(item: &str) -> Result<T, String> {
    decode_typed(&[&MAGIC[..], &hex(item)].concat())
}

#[derive(Debug, PartialEq, Deserialize)]
struct Plain {
    a: u8,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    inner: Plain,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "t")]
enum Internal {
    V(Plain),
}

/// Checks that `item` is skipped as an unknown field, also where serde buffers it, and that no prefix of it is.
#[track_caller]
fn is_ignored(item: &str) {
    // {"t": "V", "x": item, "a": 7}
    let map = format!("a3 6174 6156 6178 {item} 6161 07");
    assert_eq!(read(&map), Ok(Plain { a: 7 }), "{item}");
    assert_eq!(read(&map), Ok(Flattened { inner: Plain { a: 7 } }), "{item}");
    assert_eq!(read(&map), Ok(Internal::V(Plain { a: 7 })), "{item}");
    let payload = [&MAGIC[..], &hex(item)].concat();
    assert!(
        (0..payload.len()).all(|len| decode_typed::<IgnoredAny>(&payload[..len]).is_err()),
        "{item}"
    );
}

#[track_caller]
fn means<T: DeserializeOwned + PartialEq + Debug>(item: &str, value: T) {
    // Debug tells 0.0 from -0.0, and lets NaN equal itself.
    assert_eq!(format!("{:?}", read::<T>(item)), format!("{:?}", Ok::<_, String>(value)), "{item}");
    is_ignored(item);
}

macro_rules! examples {
    ($($item:literal => $value:expr),* $(,)?) => {[$(means($item, $value)),*]};
}

/// RFC 8949, appendix A.
#[test]
fn examples_of_the_rfc() {
    let bytes = |bytes: &[u8]| ByteBuf::from(bytes);
    let (nested, to_25) = (|| json!([1, [2, 3], [4, 5]]), || Vec::from_iter(1..=25_u8));
    let checked = examples! {
        "00" => 0_u8, "01" => 1_u8, "0a" => 10_u8, "17" => 23_u8, "1818" => 24_u8, "1819" => 25_u8, "1864" => 100_u8,
        "1903e8" => 1000, "1a000f4240" => 1_000_000, "1b000000e8d4a51000" => 1_000_000_000_000_u64,
        "1bffffffffffffffff" => u64::MAX, "c249010000000000000000" => 1_u128 << 64,
        "3bffffffffffffffff" => -1_i128 << 64, "c349010000000000000000" => (-1_i128 << 64) - 1,
        "20" => -1, "29" => -10, "3863" => -100, "3903e7" => -1000,
        "f90000" => 0.0, "f98000" => -0.0, "f93c00" => 1.0, "fb3ff199999999999a" => 1.1, "f93e00" => 1.5_f32,
        "f97bff" => 65504.0, "fa47c35000" => 100_000.0, "fa7f7fffff" => f32::MAX, "fb7e37e43c8800759c" => 1e300,
        "f90001" => 5.960_464_477_539_063e-8, "f90400" => 0.000_061_035_156_25, "f9c400" => json!(-4.0),
        "fbc010666666666666" => -4.1,
        "f97c00" => f64::INFINITY, "f97e00" => f64::NAN, "f9fc00" => f64::NEG_INFINITY,
        "fa7f800000" => f64::INFINITY, "fa7fc00000" => f64::NAN, "faff800000" => f64::NEG_INFINITY,
        "fb7ff0000000000000" => f32::INFINITY, "fb7ff8000000000000" => f32::NAN, "fbfff0000000000000" => f32::NEG_INFINITY,
        "f4" => false, "f5" => true, "f6" => None::<u8>, "f7" => (), "f0" => Value::Null, "f8ff" => Value::Null,
        "c074323031332d30332d32315432303a30343a30305a" => "2013-03-21T20:04:00Z".to_owned(),
        "c11a514b67b0" => 1_363_896_240_u32, "c1fb41d452d9ec200000" => 1_363_896_240.5,
        "d74401020304" => vec![1_u8, 2, 3, 4], "d818456449455446" => bytes(b"dIETF"),
        "d82076687474703a2f2f7777772e6578616d706c652e636f6d" => "http://www.example.com".to_owned(),
        "40" => bytes(&[]), "4401020304" => bytes(&[1, 2, 3, 4]),
        "60" => json!(""), "6161" => 'a', "6449455446" => json!("IETF"), "62225c" => json!("\"\\"),
        "62c3bc" => '\u{fc}', "63e6b0b4" => '\u{6c34}', "64f0908591" => '\u{10151}',
        "80" => json!([]), "83010203" => (1, 2, 3), "8301820203820405" => nested(),
        "98190102030405060708090a0b0c0d0e0f101112131415161718181819" => to_25(),
        "a0" => json!({}), "a201020304" => BTreeMap::from([(1, 2), (3, 4)]),
        "a26161016162820203" => json!({ "a": 1, "b": [2, 3] }), "826161a161626163" => json!(["a", { "b": "c" }]),
        "a56161614161626142616361436164614461656145" => json!({ "a": "A", "b": "B", "c": "C", "d": "D", "e": "E" }),
        "5f42010243030405ff" => bytes(&[1, 2, 3, 4, 5]), "7f657374726561646d696e67ff" => "streaming".to_owned(),
        "9fff" => json!([]), "9f018202039f0405ffff" => nested(), "9f01820203820405ff" => nested(),
        "83018202039f0405ff" => nested(), "83019f0203ff820405" => nested(),
        "9f0102030405060708090a0b0c0d0e0f101112131415161718181819ff" => to_25(),
        "bf61610161629f0203ffff" => json!({ "a": 1, "b": [2, 3] }), "826161bf61626163ff" => json!(["a", { "b": "c" }]),
        "bf6346756ef563416d7421ff" => json!({ "Fun": true, "Amt": -2 }),
    };
    assert_eq!(checked.len(), 81);
}

#[test]
fn every_type_takes_every_form() {
    let _ = examples! {
        // Long heads, small bignums and leading zeros.
        "1b0000000000000007" => 7_u8, "c24107" => 7_u8, "c34106" => -7_i8, "c240" => 0.0, "d80243000007" => json!(7),
        "c25f41014100ff" => 256_u16, "c251 00ffffffffffffffffffffffffffffffff" => u128::MAX,
        "d9007a f6" => Some(None::<u8>), "d90040 420102" => (1, 2),
        // Chunks, also in names.
        "5f41014102ff" => vec![1_u8, 2], "7f60616160ff" => 'a', "a1 7f6161ff 07" => Plain { a: 7 },
        "7f6150627574ff" => Op::Put, "7f6431302e3064 2e302e31ff" => IpAddr::from([10, 0, 0, 1]),
        // Variants and tuples.
        "bf 6644656c657465 9f0102ff ff" => Op::Delete(1, 2), "b801 6644656c657465 820102" => Op::Delete(1, 2),
        "bf 6450696e67 d9ffff bf616101ff ff" => Before::Ping,
        // Unassigned simple values, and a repeated key.
        "f0" => None::<()>, "f8ff" => None::<u8>, "f0" => Grown { ttl: None }, "a2 0001 0002" => BTreeMap::from([(0, 2)]),
        // Tags that only annotate.
        "d9d9f7 d9ffff 07" => 7_u8, "d9ffff f6" => None::<u8>, "d9ffff c24107" => Some(7_u8), "d9ffff f5" => true,
        "d9ffff a1 d9ffff 6161 d9ffff 07" => Plain { a: 7 }, "d9ffff 63507574" => Op::Put, "c4 82 21 196ab3" => (-2, 27315),
        "d90102 820102" => BTreeSet::from([1, 2]), "d9ffff a0" => Unit, "d845 420100" => ByteBuf::from([1, 0]),
    };
    is_ignored("c251 01ffffffffffffffffffffffffffffffff");
    assert_eq!(read("a2 6178 d81d00 6161 07"), Ok(Plain { a: 7 }));
}

#[test]
fn no_form_gives_a_wrong_value() {
    #[track_caller]
    fn fails<T: DeserializeOwned + Debug>(item: &str, words: &str) {
        let error = read::<T>(item).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
    fails::<Vec<u16>>("d845 420100", "expected a sequence");
    fails::<u8>("d81d 00", "references");
    fails::<u128>("c251 01ffffffffffffffffffffffffffffffff", "128 bits");
    fails::<i128>("c350 80000000000000000000000000000000", "128 bits");
    fails::<f64>("c250 ffffffffffffffffffffffffffffffff", "rounded");
    fails::<Flattened>("a1 6161 c249010000000000000000", "expected u8");
    fails::<u8>("f0", "expected u8");
    fails::<String>("7f 61c3 61a9 ff", "malformed");
    fails::<Before>("a1 4450696e67 01", "expected a unit variant");
    fails::<Plain>("a2 6161 01 6161 02", "duplicate field");
    fails::<Plain>("d9ffff 8107", "expected struct");
    fails::<Plain>("a1 d9ffff00 07", "integer");
    fails::<Plain>("a1 c24100 07", "integer");
    fails::<Sparse>("9f03ff", "invalid length 1");
    fails::<Op>("bf 6644656c657465 820102 63507574 f7 ff", "more elements");
    fails::<Before>("a1 d9ffff 6450696e67 01", "expected a unit variant");
}

#[test]
fn malformed_items_are_refused() {
    let items = "ff 1c 1f 3f df fc f800 f81f c1 c1ff 81ff a101ff bf01ff 5f00ff 5f6100ff 7f4100ff 5f5fffff 0000";
    for item in items.split(' ') {
        assert!(read::<IgnoredAny>(item).is_err() && read::<Value>(item).is_err(), "{item}");
    }
}
