//! Everything that the validator finds in an identity's files, for `certs check`.

use std::path::Path;
use std::time::SystemTime;

use super::faults::{Faults, Part};
use super::issuers::Linked;
use super::validate::validate;
use super::{Identity, IdentityError, Pem, ROLES};

/// The result of [`Report::of`].
#[derive(Debug)]
pub struct Report {
    /// `None` if a node refuses the files.
    pub identity: Option<Identity>,
    /// Why a node refuses them.
    pub faults: Vec<(Part, IdentityError)>,
    /// `None` if the chain or the bundle cannot be read.
    pub issuer: Option<Issuer>,
    /// A sentence for each expired CA.
    pub expired_cas: Vec<String>,
}

/// Whether the chain leads to the bundle. A node loads files whose chain does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// It does.
    Trusted,
    /// A CA of the bundle has the issuer's name, but another key.
    OtherKey,
    /// No CA of the bundle has the issuer's name.
    Unknown,
}

impl Report {
    /// Loads the chain, the key and the bundle as a node does.
    pub fn of(paths: [&Path; 3], now: SystemTime) -> Self {
        let mut faults = Faults::default();
        let parts = [Part::Chain, Part::Key, Part::Bundle];
        let mut files = [0, 1, 2].map(|n| faults.note(parts[n], Pem::read(ROLES[n], paths[n])));
        let issuer = files[0].as_ref().zip(files[2].as_ref()).and_then(issuer);
        faults.0.extend(
            validate(files.each_ref().map(Option::as_ref), now).err().unwrap_or_default().0,
        );
        let identity = match &mut files {
            [Some(chain), Some(key), Some(bundle)] => {
                Identity::load([chain, key, bundle], now).ok()
            }
            _ => None,
        };
        let expired_cas = identity.iter().flat_map(|one| one.inner.findings.expired_cas.clone());
        let faults = if identity.is_some() { Vec::new() } else { faults.0 };
        Self { expired_cas: expired_cas.collect(), identity, faults, issuer }
    }
}

fn issuer((chain, bundle): (&Pem, &Pem)) -> Option<Issuer> {
    let chain = chain.certificates().ok()?;
    let (leaf, between) = (Linked::parse(&chain[0])?, Linked::cas(&chain[1..]));
    let roots = Linked::cas(&bundle.certificates().ok()?);
    let lineage = leaf.lineage(&Vec::from_iter(&between));
    let any = |links: fn(&Linked, &Linked) -> bool| {
        roots.iter().any(|ca| lineage.iter().any(|one| links(ca, one)))
    };
    Some(if any(Linked::may_have_issued) {
        Issuer::Trusted
    } else if any(|ca, one| ca.subject == one.issuer) {
        Issuer::OtherKey
    } else {
        Issuer::Unknown
    })
}
