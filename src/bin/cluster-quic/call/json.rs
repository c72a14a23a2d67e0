//! Shows any payload as JSON, also what `serde_json::Value` refuses: bytes, keys that are no strings, and 128-bit integers.

use std::fmt::{self, Write};

use cluster_quic::cli_support::needs_escape;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// One line of JSON, without control characters.
#[derive(Debug)]
pub(super) struct Json(String);

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Json {
    fn text(text: &str) -> Self {
        Self(escape(&Value::from(text).to_string()))
    }
}

/// Escapes the characters that JSON permits, but a terminal may obey. `json` must be on one line.
pub(super) fn escape(json: &str) -> String {
    let mut escaped = String::new();
    for c in json.chars() {
        let _ = match needs_escape(c) {
            true => write!(escaped, "\\u{:04x}", u32::from(c)),
            false => escaped.write_char(c),
        };
    }
    escaped
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(Any)
    }
}

struct Any;

macro_rules! displayed {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Json, E> {
            Ok(Json(value.to_string()))
        }
    )*};
}

impl<'de> Visitor<'de> for Any {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    displayed!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128);

    fn visit_f32<E>(self, value: f32) -> Result<Json, E> {
        Ok(Json(serde_json::to_string(&value).unwrap_or_default()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json(Value::from(value).to_string()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(Json::text(text))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Json, E> {
        Ok(Json(serde_json::to_string(bytes).unwrap_or_default()))
    }

    fn visit_none<E>(self) -> Result<Json, E> {
        Ok(Json("null".into()))
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json("null".into()))
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<Json, D::Error> {
        source.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Json, A::Error> {
        let mut json = String::new();
        while let Some(Json(element)) = elements.next_element()? {
            json.extend([",", &element]);
        }
        Ok(Json(format!("[{}]", json.get(1..).unwrap_or_default())))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut json = String::new();
        while let Some((Json(key), Json(value))) = entries.next_entry()? {
            // Quoting doubles the backslashes, so keys within keys would grow exponentially.
            if key.contains("\\\\\\\\\\\\\\\\") && !key.starts_with('"') {
                return Err(serde::de::Error::custom("its keys are nested too deeply for JSON"));
            }
            let key = if key.starts_with('"') { key } else { Json::text(&key).0 };
            json.extend([",", &key, ":", &value]);
        }
        Ok(Json(format!("{{{}}}", json.get(1..).unwrap_or_default())))
    }
}
