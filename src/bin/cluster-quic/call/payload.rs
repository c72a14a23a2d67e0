//! Reads JSON into a payload that has exactly the values that were written. `serde_json::Value` would round some numbers.

use std::collections::BTreeMap;
use std::fmt;

use cluster_quic::cli_support::{decode_file, escape_truncated};
use serde::Serialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// A node decodes no deeper values.
const MAX_DEPTH: usize = 128;

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Payload {
    Scalar(Value),
    Unsigned(u128),
    Signed(i128),
    Single(f32),
    Array(Vec<Self>),
    Object(BTreeMap<String, Self>),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the payload is neither UTF-8, nor UTF-16 with a byte order mark")]
    Encoding,
    #[error("the payload is not valid JSON: {0}. A string needs its quotes: '\"text\"'")]
    Syntax(#[from] serde_json::Error),
    #[error("the number {} cannot be sent exactly: an integer must fit into 128 bits, and any other number into a 64-bit float", escape_truncated(.0, 60))]
    Inexact(String),
    #[error("the payload has the key `{}` twice", escape_truncated(.0, 60))]
    Duplicate(String),
    #[error("the payload is nested more than {MAX_DEPTH} deep")]
    TooDeep,
    #[error("the number {} has more digits than a 32-bit float keeps: name the f32 fields with --f32=FIELD,FIELD", escape_truncated(.0, 60))]
    InexactSingle(String),
    #[error("--f32 names `{}`, but the payload has no such key", escape_truncated(.0, 60))]
    NoField(String),
}

impl Payload {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let text = decode_file(bytes).map_err(|_| Error::Encoding)?;
        Self::of(serde_json::from_str(&text)?, MAX_DEPTH)
    }

    /// Turns the decimal numbers within these `fields` into `f32`s, or all of them if there is no field.
    pub(super) fn narrow(&mut self, fields: &[String]) -> Result<(), Error> {
        if fields.is_empty() {
            self.narrow_within(None)?;
        }
        for field in fields {
            if !self.narrow_within(Some(field))? {
                return Err(Error::NoField(field.clone()));
            }
        }
        Ok(())
    }

    /// Returns whether it has found `field`.
    fn narrow_within(&mut self, field: Option<&str>) -> Result<bool, Error> {
        let mut is_found = field.is_none();
        match self {
            Self::Scalar(number) if is_found && number.is_f64() => {
                let text = number.to_string();
                let same = |single: &f32| {
                    Some(f64::from(*single)) == number.as_f64() || has_digits(*single, &text)
                };
                let single = text.parse().ok().filter(same);
                *self = Self::Single(single.ok_or(Error::InexactSingle(text))?);
            }
            Self::Array(elements) => {
                for element in elements {
                    is_found |= element.narrow_within(field)?;
                }
            }
            Self::Object(entries) => {
                for (key, value) in entries {
                    is_found |= value.narrow_within(field.filter(|field| field != key))?;
                }
            }
            _ => {}
        }
        Ok(is_found)
    }

    fn of(json: &RawValue, levels: usize) -> Result<Self, Error> {
        let text = json.get();
        let inner = |json| Self::of(json, levels.checked_sub(1).ok_or(Error::TooDeep)?);
        Ok(match text.bytes().next() {
            Some(b'[') => {
                let elements: Vec<&RawValue> = serde_json::from_str(text)?;
                Self::Array(elements.into_iter().map(inner).collect::<Result<_, _>>()?)
            }
            Some(b'{') => {
                let mut object = BTreeMap::new();
                for (key, value) in
                    serde_json::Deserializer::from_str(text).deserialize_map(Entries)?
                {
                    if object.insert(key.clone(), inner(value)?).is_some() {
                        return Err(Error::Duplicate(key));
                    }
                }
                Self::Object(object)
            }
            Some(b'-' | b'0'..=b'9') => {
                Self::number(text).ok_or_else(|| Error::Inexact(text.into()))?
            }
            _ => Self::Scalar(serde_json::from_str(text)?),
        })
    }

    fn number(text: &str) -> Option<Self> {
        if text.contains(['.', 'e', 'E']) || text == "-0" {
            return exact_float(text).map(|float| Self::Scalar(float.into()));
        }
        let narrow = text.parse::<u64>().map(Value::from).or(text.parse::<i64>().map(Value::from));
        let wide = text.parse().map(Self::Unsigned).or(text.parse().map(Self::Signed));
        narrow.map(Self::Scalar).or(wide).ok()
    }
}

/// The nearest float, if that has all the digits of `text`.
fn exact_float(text: &str) -> Option<f64> {
    text.parse().ok().filter(|float: &f64| has_digits(*float, text))
}

/// Whether `float` is finite, and can be written with the digits of `text`.
fn has_digits(float: impl fmt::LowerExp, text: &str) -> bool {
    let digits = |text: &str| {
        let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
    };
    let written = digits(text);
    // No float has so many digits, and `format!` limits the precision.
    let precision = written.len().saturating_sub(1).min(1000);
    let forms = [format!("{float:e}"), format!("{float:.precision$e}")];
    forms.iter().any(|form| digits(form) == written)
}

/// Reads all entries of an object, also those with the same key.
struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_number_that_would_change_is_refused() {
        let long = format!("0.{}", "1".repeat(70_000));
        for text in [
            "1e999",
            "1e-999",
            "0.99999999999999999999",
            "9007199254740993.0",
            &"9".repeat(39),
            &long,
        ] {
            assert!(matches!(Payload::parse(text.as_bytes()), Err(Error::Inexact(_))), "{text}");
        }
    }

    #[test]
    fn a_duplicate_key_and_deep_nesting_are_refused() {
        assert!(matches!(Payload::parse(br#"[{"a": 1, "a": 2}]"#), Err(Error::Duplicate(_))));
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(matches!(Payload::parse(deep.as_bytes()), Err(Error::TooDeep)));
    }

    #[test]
    fn json_is_read_as_editors_save_it() {
        let text = "\u{feff} { \"é\" : [ 1 , null ] }\r\n";
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        for bytes in [Vec::from(text), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            assert_eq!(
                serde_json::to_string(&Payload::parse(&bytes).unwrap()).unwrap(),
                r#"{"é":[1,null]}"#
            );
        }
    }

    proptest! {
        #[test]
        fn every_float_is_read_as_programs_print_it(float in any::<f64>()) {
            for text in [format!("{float:?}"), format!("{float:.16e}"), Value::from(float).to_string()] {
                prop_assert_eq!(exact_float(&text).map(f64::to_bits), Some(float.to_bits()));
            }
        }
    }
}
