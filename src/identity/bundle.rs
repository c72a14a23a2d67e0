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
    /// Parts that cannot be used, and may have held a CA or a CRL.
    pub(super) damage: Vec<String>,
    /// Intact parts that do not restrict as they seem to.
    pub(super) doubts: Vec<String>,
    /// Doubts too, if peers are admitted by their SPIFFE IDs.
    pub(super) unattributed_cas: Vec<String>,
    pub(super) expired_cas: Vec<String>,
}

/// The file's lists that can be applied. Reports the others to `unusable`.
pub(super) fn parse_crls(file: &Pem, mut unusable: impl FnMut(&str)) -> Vec<Arc<Crl>> {
    let parsed = file.crls().iter().map(Crl::parse);
    parsed.filter_map(|crl| crl.map_err(&mut unusable).ok()).map(Arc::new).collect()
}

/// Reads the bundle for a node with `chain`.
pub(super) fn load(
    file: &Pem,
    chain: &[CertificateDer<'static>],
    now: SystemTime,
) -> Result<(Trust, Findings), IdentityError> {
    let (roots, cas) = (Arc::new(file.roots()?), file.certificates()?);
    let place = file.place();
    let not_applied = |why: &str| format!("{place}: a CRL is not applied: {why}");
    let mut found = Findings { damage: file.problems().collect(), ..Findings::default() };
    let crls = parse_crls(file, |why| found.damage.push(not_applied(why)));
    let trust = Trust::new(Bundle { cas, roots, crls }, chain)?;

    let revocations: &Revocations = &trust.restrictions.revocations;
    let doubt = |crl: &Arc<Crl>| Some(format!("{place}: {}", doubt_about(crl, revocations)?));
    found.doubts.extend(revocations.crls.iter().filter_map(doubt));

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
    found.damage.truncate(2 * MAX_WARNINGS);
    found.doubts.truncate(MAX_WARNINGS);
    Ok((trust, found))
}

fn doubt_about(crl: &Crl, known: &Revocations) -> Option<String> {
    let issuer = &crl.issuer_text;
    Some(match known.signer(crl) {
        None if known.knows_issuer(crl) => format!(
            "a CRL is not applied: it is signed by a different key than that of the CA {issuer}. If \
             that CA was re-keyed, add its new certificate to the bundle. Otherwise remove the CRL"
        ),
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
