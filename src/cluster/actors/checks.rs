//! What a message that arrives must satisfy, and the refusals for one that does not.

use crate::messaging::sink::Undelivered;
use crate::payload::cbor;
use crate::wire::call::Refusal;

/// The greatest length of a sender's path in bytes. A message holds a copy of it, in parts.
pub(super) const MAX_PATH: usize = 4096;

/// `None` if the names of two types differ in more than their modules.
pub(crate) fn compare_types(own: &str, manifest: &str) -> Option<cbor::Sender> {
    fn without_modules(name: &str) -> impl Iterator<Item = &str> {
        let paths = name.split_inclusive(['<', '>', '(', ')', '[', ']', ',', ';', '&', ' ']);
        paths.map(|path| path.rsplit_once("::").map_or(path, |(_, last)| last))
    }
    if own == manifest {
        return Some(cbor::Sender::SameType);
    }
    without_modules(own).eq(without_modules(manifest)).then_some(cbor::Sender::Namesake)
}

pub(super) fn no_receiver(text: String) -> Undelivered {
    Undelivered::new(Refusal::NoHandler, text)
}

pub(crate) fn undecodable(text: String) -> Undelivered {
    Undelivered::new(Refusal::Undecodable, text)
}
