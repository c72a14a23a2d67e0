//! Distinguished names, compared as RFC 5280, section 7.1, says.

use unicode_normalization::UnicodeNormalization;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// Equal for names that differ only in string types, case, Unicode forms and insignificant spaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DistinguishedName(Vec<Vec<Attribute>>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    oid: Vec<u8>,
    value: Value,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Text(String),
    Other(Vec<u8>),
}

impl From<&X509Name<'_>> for DistinguishedName {
    fn from(name: &X509Name<'_>) -> Self {
        let attribute = |one: &AttributeTypeAndValue<'_>| Attribute {
            oid: one.attr_type().as_bytes().to_vec(),
            value: match decode(one.attr_value()) {
                Some(text) => Value::Text(prepare(&text)),
                None => Value::Other(one.attr_value().data.to_vec()),
            },
        };
        let rdns = name.iter_rdn().map(|rdn| {
            let mut set: Vec<_> = rdn.iter().map(attribute).collect();
            set.sort();
            set
        });
        Self(rdns.collect())
    }
}

fn decode(value: &Any<'_>) -> Option<String> {
    let width = match value.tag() {
        Tag::Utf8String => return String::from_utf8(value.data.to_vec()).ok(),
        // TeletexString holds Latin-1 in practice.
        Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => 1,
        Tag::VisibleString | Tag::NumericString => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return None,
    };
    let code_point = |unit: &[u8]| unit.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
    value.data.chunks(width).map(code_point).map(char::from_u32).collect()
}

/// The string preparation of RFC 4518, section 2.
fn prepare(text: &str) -> String {
    let is_ignored = |c: char| {
        (c.is_control() && !c.is_whitespace())
            || matches!(c, '\u{ad}' | '\u{34f}' | '\u{1806}' | '\u{180b}'..='\u{180e}')
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
            || matches!(c, '\u{2060}'..='\u{2063}' | '\u{206a}'..='\u{206f}')
            || matches!(c, '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{fff9}'..='\u{fffc}')
    };
    let mapped = text.chars().filter(|c| !is_ignored(*c)).nfkc();
    let folded: String =
        mapped.flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfkc().collect();
    folded.split_whitespace().collect::<Vec<_>>().join(" ")
}
