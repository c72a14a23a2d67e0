//! The faults that validation finds in an identity's files.

use super::IdentityError;

/// What a fault is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The certificate chain, apart from what the other variants cover.
    Chain,
    /// The private key.
    Key,
    /// The CA bundle.
    Bundle,
    /// The certificate's validity period.
    Dates,
    /// Its subject alternative names.
    Names,
    /// Its extended key usage.
    Usages,
}

/// The faults in the order in which they were found.
#[derive(Debug, Default)]
pub(crate) struct Faults(pub(crate) Vec<(Part, IdentityError)>);

impl Faults {
    pub(crate) fn note<T>(&mut self, part: Part, result: Result<T, IdentityError>) -> Option<T> {
        result.map_err(|error| self.0.push((part, error))).ok()
    }

    pub(super) fn first(mut self) -> IdentityError {
        self.0.swap_remove(0).1
    }
}
