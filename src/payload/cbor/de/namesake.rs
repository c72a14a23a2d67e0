//! Tells a type that has moved to another module from an unrelated one of the same name.
//!
//! serde ignores unknown fields and fills in defaults, so it would make a value of almost anything.

use std::any::type_name;

use super::Decoder;
use crate::payload::cbor::{Error, Sender};
use crate::wire::cbor::major;

impl Decoder<'_> {
    /// Checks the struct that comes next. It may have gained or lost some of the receiver's `fields`, but not both, and not all.
    #[inline]
    pub(super) fn check_fields(&self, fields: &[&str]) -> Result<(), Error> {
        if self.sender == Sender::SameType {
            Ok(())
        } else {
            compare_fields(Decoder::new(self.rest), fields)
        }
    }

    /// Checks the name that comes next, which `#[serde(other)]` would accept whatever it is.
    #[inline]
    pub(super) fn check_variant(&self, variants: &[&str]) -> Result<(), Error> {
        if self.sender == Sender::SameType || is_among(&mut Decoder::new(self.rest), variants)? {
            return Ok(());
        }
        Err(Error::new(format_args!("it has none of the variants {variants:?}")))
    }

    /// Refuses a visitor that only fills a buffer of serde, because what serde makes of that cannot be checked.
    #[inline]
    pub(super) fn check_unbuffered<V>(&self) -> Result<(), Error> {
        if fills_buffer::<V>() && self.sender == Sender::Namesake {
            return Err(Error::new(
                "a flattened, tagged or untagged type cannot be told from an unrelated one",
            ));
        }
        Ok(())
    }
}

/// A constant after optimization.
#[inline]
fn fills_buffer<V>() -> bool {
    let name = type_name::<V>();
    name.starts_with("serde::") && name.contains("ContentVisitor")
}

#[cold]
fn compare_fields(mut ahead: Decoder<'_>, fields: &[&str]) -> Result<(), Error> {
    let (mut known, mut unknown) = (0, 0);
    for _ in 0..ahead.head(major::MAP).unwrap_or(0) {
        *(if is_among(&mut ahead, fields)? { &mut known } else { &mut unknown }) += 1;
        ahead.skip()?;
    }
    let is_related = match known {
        0 => unknown == 0 && fields.is_empty(),
        _ => unknown == 0 || known == fields.len(),
    };
    if is_related {
        Ok(())
    } else {
        Err(Error::new(format_args!("it has other fields than {fields:?}")))
    }
}

/// Consumes a name.
#[cold]
fn is_among(ahead: &mut Decoder<'_>, names: &[&str]) -> Result<bool, Error> {
    let name = ahead.string(major::STRING)?;
    Ok(names.iter().any(|known| known.as_bytes() == &*name))
}
