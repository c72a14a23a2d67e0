//! Applies the CRLs of a CA bundle, within rustls' verifiers.
//!
//! rustls' own support would let revoked peers in: it cannot read version 1, which `openssl ca` writes by default, uses one list
//! per issuer's name, compares names as bytes, and never checks an intermediate that is in the bundle.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use super::crl::Crl;
use super::issuers::{Linked, with_descendants};

/// A CA without a list revokes nothing, and a list stays in force after its next update is due.
#[derive(Debug)]
pub(super) struct Revocations {
    pub(super) crls: Vec<Arc<Crl>>,
    /// The bundle's CAs, and the node's own intermediates.
    pub(super) cas: Vec<Linked>,
}

impl Revocations {
    /// The known CA that has signed `crl`.
    pub(super) fn signer(&self, crl: &Crl) -> Option<&Linked> {
        self.cas.iter().find(|ca| crl.may_be_signed_by(ca))
    }

    /// Whether the list names a known CA as its issuer, by name or by key identifier, but no known CA has signed it.
    pub(super) fn has_bad_signature(&self, crl: &Crl) -> bool {
        let is_named = |ca: &Linked| {
            ca.subject == crl.issuer || ca.key_id.is_some() && ca.key_id == crl.authority_key_id
        };
        self.cas.iter().any(is_named) && self.signer(crl).is_none()
    }

    /// The complete lists with the same issuer and signer as `crl`.
    pub(super) fn complete_lists_like<'a>(
        &'a self,
        crl: &'a Crl,
    ) -> impl Iterator<Item = &'a Arc<Crl>> {
        let key = |crl| self.signer(crl).map(|ca| &ca.key);
        let is_like = move |other: &'a Crl| other.issuer == crl.issuer && key(other) == key(crl);
        self.crls.iter().filter(move |other| !other.is_delta && is_like(other))
    }

    /// Whether `signer` may have had other keys under a root that is not known to be its own.
    pub(super) fn lacks_root(&self, signer: &Linked) -> bool {
        let cas = Vec::from_iter(&self.cas);
        let is_stranger =
            |ca: &Linked| ca.subject == signer.subject && !ca.shares_root_with(signer, &cas);
        !signer.lineage(&cas).into_iter().any(Linked::is_self_issued)
            && self.cas.iter().any(|ca| ca.is_self_issued() || is_stranger(ca))
    }

    /// Whether these lists revoke all that `crl` does.
    pub(super) fn cover(&self, crl: &Crl) -> bool {
        let signer = self.signer(crl);
        let is_sibling = |other: &&Arc<Crl>| signer.is_some_and(|ca| other.may_be_signed_by(ca));
        let siblings: Vec<_> = self.crls.iter().filter(is_sibling).collect();
        self.crls.iter().any(|other| **other == *crl)
            || crl.serials.iter().all(|one| siblings.iter().any(|crl| crl.serials.contains(one)))
    }

    /// Checks a chain that is valid otherwise.
    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.crls.is_empty() {
            return Ok(());
        }
        // A certificate that only rustls can read must not escape its CRL.
        let parse = |der| Linked::parse(der).ok_or(CertificateError::BadEncoding);
        let leaf = parse(leaf)?;
        let presented = intermediates.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let is_listed = |one| self.crls.iter().any(|crl| crl.lists(one));
        if !is_listed(&leaf) && !presented.iter().chain(&self.cas).any(is_listed) {
            return Ok(());
        }
        let cas = with_descendants(&self.cas, &presented);
        let is_revoked = |one| self.crls.iter().any(|crl| revokes(crl, one, &cas));
        let is_superseded =
            |old| cas.iter().any(|new| new.supersedes(old, &cas, now) && !is_revoked(*new));
        match leaf.lineage(&cas).into_iter().any(|one| is_revoked(one) && !is_superseded(one)) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }
}

/// A list counts if its signer has the issuer's name and root, whatever its key (RFC 5280, section 6.3.3 f).
fn revokes(crl: &Crl, certificate: &Linked, cas: &[&Linked]) -> bool {
    if !crl.lists(certificate) {
        return false;
    }
    let issuers: Vec<_> = cas.iter().filter(|ca| ca.may_have_issued(certificate)).collect();
    let mut signers = cas.iter().filter(|ca| crl.may_be_signed_by(ca));
    // The bundle may have an intermediate without its root.
    let counts = issuers.is_empty()
        || signers.any(|signer| issuers.iter().any(|issuer| issuer.shares_root_with(signer, cas)));
    if !counts {
        crl.namesake_warning.call_once(|| {
            let issuer = &crl.issuer_text;
            tracing::warn!(%issuer, "a CRL lists a certificate's issuer name and serial number, but \
                another CA signed it, so the certificate is not revoked");
        });
    }
    counts
}
