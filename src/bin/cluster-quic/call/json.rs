//! Shows any payload as JSON, also what `serde_json::Value` refuses: bytes, keys that are no strings, and 128-bit integers.

use std::fmt::{self, Write};

use cluster_quic::cli_support::needs_escape;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// One line of JSON, without control characters.
#[derive(Debug)]
pub(super) struct Json(String);

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn quote(text: &str) -> String {
    escape(&Value::from(text).to_string())
}

/// Escapes the characters that JSON permits, but a terminal may obey. `json` must be on one line.
pub(crate) fn escape(json: &str) -> String {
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
        let mut json = String::new();
        Append(&mut json).deserialize(source).map(|()| Self(json))
    }
}

/// Appends any value to the text. A value for each element would exceed the decoder's limit on memory.
struct Append<'a>(&'a mut String);

impl Append<'_> {
    fn push<E>(self, json: impl fmt::Display) -> Result<(), E> {
        let _ = write!(self.0, "{json}");
        Ok(())
    }

    /// JSON has only finite numbers. The others are strings, as in Protobuf's JSON.
    fn float<E>(self, value: f64, shortest: serde_json::Result<String>) -> Result<(), E> {
        match value {
            f64::INFINITY => self.push("\"Infinity\""),
            f64::NEG_INFINITY => self.push("\"-Infinity\""),
            _ if value.is_nan() => self.push("\"NaN\""),
            _ => self.push(shortest.unwrap_or_default()),
        }
    }

    /// Ends an array or an object, each of whose elements is followed by a comma.
    fn close<E>(self, bracket: char) -> Result<(), E> {
        if self.0.ends_with(',') {
            self.0.pop();
        }
        self.push(bracket)
    }
}

impl<'de> DeserializeSeed<'de> for Append<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        source.deserialize_any(self)
    }
}

macro_rules! displayed {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<(), E> {
            self.push(value)
        }
    )*};
}

impl<'de> Visitor<'de> for Append<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    displayed!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128);

    fn visit_f32<E>(self, value: f32) -> Result<(), E> {
        self.float(value.into(), serde_json::to_string(&value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.float(value, serde_json::to_string(&value))
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.push(quote(text))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<(), E> {
        self.push(serde_json::to_string(bytes).unwrap_or_default())
    }

    fn visit_none<E>(self) -> Result<(), E> {
        self.push("null")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.push("null")
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        source.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.0.push('[');
        while elements.next_element_seed(Append(self.0))?.is_some() {
            self.0.push(',');
        }
        self.close(']')
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.0.push('{');
        let mut key = String::new();
        while entries.next_key_seed(Append(&mut key))?.is_some() {
            if !key.starts_with('"') {
                // Quoting doubles the backslashes, so keys within keys would grow exponentially.
                if key.contains("\\\\\\\\\\\\\\\\") {
                    return Err(serde::de::Error::custom(
                        "its keys are nested too deeply for JSON",
                    ));
                }
                key = quote(&key);
            }
            self.0.extend(key.drain(..).chain([':']));
            entries.next_value_seed(Append(self.0))?;
            self.0.push(',');
        }
        self.close('}')
    }
}
