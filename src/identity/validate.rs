//! The one validator of an identity's files. A node stops at the first fault, and `certs check` lists them all.

use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;

use super::faults::{Faults, Part};
use super::load::{self, Pem};
use super::trust::Trust;
use super::verifier::ShownBy;
use super::{IdentityError, Inner, PeerIdentity, bundle, diagnosis};

/// Checks the chain, the key and the bundle. A file is `None` if it could not be read, which is not among the faults.
pub(super) fn validate(files: [Option<&Pem>; 3], now: SystemTime) -> Result<Inner, Faults> {
    let mut faults = Faults::default();
    collect(files, now, &mut faults).ok_or(faults)
}

fn collect(
    [chain_file, key_file, bundle_file]: [Option<&Pem>; 3],
    now: SystemTime,
    faults: &mut Faults,
) -> Option<Inner> {
    let chain = chain_file.and_then(|file| faults.note(Part::Chain, file.certificates()));
    let key = key_file.and_then(|file| faults.note(Part::Key, file.private_key()));
    if let Some((chain, file)) = chain.as_ref().zip(chain_file) {
        let leaf = &file.parsed().ok()?[0];
        if let Some((key, key_file)) = key.as_ref().zip(key_file) {
            faults.note(Part::Key, check_key(leaf, chain, key, [file.place(), key_file.place()]));
        }
        load::check_leaf(leaf, file.place(), now, faults);
    }
    let loaded = bundle::load(bundle_file?, chain.as_deref().unwrap_or_default(), now);
    let (trust, findings) = faults.note(Part::Bundle, loaded)?;
    if !faults.0.is_empty() {
        return None;
    }
    let (chain, key, place) = (chain?, key?, chain_file?.place());
    faults.note(Part::Chain, check_chain(&chain, &trust, place, now))?;
    let (names, certificate) = faults.note(Part::Chain, load::describe(&chain, place, &trust))?;

    let mut warnings = Vec::new();
    for file in [chain_file?, key_file?] {
        warnings.extend(file.problems());
        if file.crls().iter().any(|crl| bundle_file.is_none_or(|all| !all.crls().contains(crl))) {
            let place = file.place();
            warnings.push(format!("{place}: a CRL is not applied: it must be in the CA bundle"));
        }
    }
    warnings.extend(findings.damage.iter().chain(&findings.doubts).cloned());
    let own = PeerIdentity::read(chain[0].clone());
    Some(Inner { chain, key, trust, findings, own, warnings, names, certificate, secret: None })
}

fn check_key(
    leaf: &X509Certificate<'_>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    [chain_place, key_place]: [&str; 2],
) -> Result<(), IdentityError> {
    if diagnosis::is_version_1(leaf) {
        return Ok(());
    }
    load::check_key(chain, key, chain_place, key_place).map_err(|error| {
        let of_key = diagnosis::of_key(leaf)
            .map(|cause| format!("the certificate's key cannot be used: {cause}"));
        let unparsed = matches!(error, IdentityError::MalformedCertificate { .. });
        let of_extensions = diagnosis::of_extensions(leaf).filter(|_| unparsed);
        let reason = of_key.or(of_extensions.map(|cause| format!("the certificate {cause}")));
        reason.map_or(error, |reason| IdentityError::Refused { place: chain_place.into(), reason })
    })
}

/// Verifies the node's own chain as a peer with the same bundle would. The bundle may lack its issuer.
pub(super) fn check_chain(
    chain: &[CertificateDer<'_>],
    trust: &Trust,
    place: &str,
    now: SystemTime,
) -> Result<(), IdentityError> {
    for by in [ShownBy::Dialler, ShownBy::Acceptor] {
        if let Err(error) = trust.vouch(chain, by, now)
            && let Some(reason) = diagnosis::of_chain(
                &load::parse_all(chain, place)?,
                &load::parse_all(&trust.bundle.cas, place)?,
                &error,
            )
        {
            return Err(IdentityError::Refused { place: place.into(), reason });
        }
    }
    Ok(())
}
