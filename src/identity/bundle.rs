//! Loads a CA bundle, and finds what of it has no effect.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::CertificateDer;

use super::crl::Crl;
use super::load::Pem;
use super::revocation::Revocations;
use super::trust::{Bundle, Trust};
use super::{IdentityError, PeerIdentity, diagnosis, iso_utc, system_time};
use crate::util::text::escape;

/// Further lists without effect are not reported.
const MAX_WARNINGS: usize = 8;

/// What is wrong with a bundle that works.
#[derive(Debug, Clone, Default)]
pub(super) struct Findings {
    /// Parts that cannot be used, and may have held a CA.
    pub(super) damage: Vec<String>,
    /// Intact parts that do not restrict as they seem to.
    pub(super) doubts: Vec<String>,
    /// Doubts too, if peers are admitted by their SPIFFE IDs.
    pub(super) unattributed_cas: Vec<String>,
    pub(super) expired_cas: Vec<String>,
}

/// Reads the bundle for a node with `chain`. Fails if a revocation in it would have no effect.
pub(super) fn load(
    file: &Pem,
    chain: &[CertificateDer<'static>],
    now: SystemTime,
) -> Result<(Trust, Findings), IdentityError> {
    let (roots, cas) = (Arc::new(file.roots()?), file.certificates()?);
    let place = file.place();
    let refused = |reason| IdentityError::Refused { place: place.into(), reason };
    if let Some(problem) = file.lost_crl() {
        return Err(refused(format!(
            "{problem}. Otherwise a revocation in that part would be lost"
        )));
    }
    let crls = file.crls().iter().map(|crl| Crl::parse(crl).map(Arc::new));
    let crls = crls.collect::<Result<_, _>>();
    let crls = crls.map_err(|why| refused(format!("a CRL cannot be applied: {why}")))?;
    let trust = Trust::new(Bundle { cas, roots, crls }, chain)?;

    let revocations: &Revocations = &trust.restrictions.revocations;
    if let Some(crl) = revocations.crls.iter().find(|crl| revocations.has_bad_signature(crl)) {
        return Err(refused(format!(
            "a CRL cannot be applied: it is damaged, or signed by a different key than that of the CA {}. \
             If that CA was re-keyed, add its new certificate to the bundle. Otherwise replace or remove the CRL",
            crl.issuer_text
        )));
    }
    let doubt = |crl: &Arc<Crl>| Some(format!("{place}: {}", doubt_about(crl, revocations)?));
    let mut found = Findings {
        damage: file.problems().collect(),
        doubts: revocations.crls.iter().filter_map(doubt).collect(),
        ..Findings::default()
    };

    let own = chain.first().map(|leaf| PeerIdentity::read(leaf.clone()));
    let unattributed: Vec<_> = trust.restrictions.domains.unattributed().collect();
    for (position, ca) in (1..).zip(file.parsed()?) {
        let name = escape(&ca.subject().to_string());
        if unattributed.contains(&position) {
            found.unattributed_cas.push(format!(
                "{place}: the CA {name} names no SPIFFE trust domain, so it can issue any ID. Remove it, unless it belongs to this trust domain"
            ));
        }
        if own.as_ref().is_some_and(|own| !own.uris().is_empty()) && diagnosis::constrains_uris(&ca)
        {
            found.doubts.push(format!("{place}: the CA {name} {}", diagnosis::URI_CONSTRAINT));
        }
        let not_after = system_time(ca.validity().not_after);
        if not_after < now {
            found.expired_cas.push(format!(
                "{place}: the CA {name} expired on {} and is still trusted; remove it from the bundle unless that is intended",
                iso_utc(not_after),
            ));
        }
    }
    found.unattributed_cas.truncate(MAX_WARNINGS);
    if own.is_some_and(|own| own.spiffe_id().is_some()) {
        found.doubts.append(&mut found.unattributed_cas);
    }
    found.doubts.truncate(MAX_WARNINGS);
    Ok((trust, found))
}

fn doubt_about(crl: &Crl, known: &Revocations) -> Option<String> {
    let issuer = &crl.issuer_text;
    Some(match known.signer(crl) {
        None => format!(
            "the CRL of {issuer} belongs to no CA of the bundle, and may have no effect. Add that CA's certificate, or remove the CRL"
        ),
        Some(signer) if known.lacks_root(signer) => format!(
            "the CRL of {issuer} may not apply to that CA's other keys, because its signer does not \
             chain to a root. Add the CAs above it"
        ),
        Some(_) if crl.is_delta && known.complete_lists_like(crl).next().is_none() => {
            format!("the CRL of {issuer} is a delta CRL, and lists only changes. Add its base CRL")
        }
        Some(_) => return None,
    })
}
