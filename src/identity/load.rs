//! Reads certificates and keys from PEM, and checks them.

use std::path::Path;
use std::time::SystemTime;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::error::IdentityError;
use super::faults::{Faults, Part};
use super::name::{SHORT_WILDCARD, is_short_wildcard, names, uris};
use super::pem::{self, Blocks};
use super::trust::{Certificate, Trust};
use super::verifier::ShownBy;
use super::{crypto_provider, diagnosis, redact, system_time};
use crate::util::text::escape;

/// PEM text and where it came from.
pub(crate) struct Pem {
    place: String,
    blocks: Blocks,
    /// The certificates and keys that strict PEM has, if that differs.
    strict: Option<(Vec<CertificateDer<'static>>, Vec<PrivateKeyDer<'static>>)>,
}

impl Pem {
    pub(super) fn read(role: &str, path: &Path) -> Result<Self, IdentityError> {
        Self::found(role, path, pem::read_file(path))
    }

    /// Takes the result of reading the file at `path`.
    pub(crate) fn found(
        role: &str,
        path: &Path,
        read: std::io::Result<Vec<u8>>,
    ) -> Result<Self, IdentityError> {
        let place = format!("{role} {}", redact::path(path).display());
        match read {
            Ok(bytes) => Ok(Self::new(place, &bytes)),
            Err(error) => Err(IdentityError::read(place, error)),
        }
    }

    pub(super) fn in_memory(role: &str, bytes: &[u8]) -> Self {
        Self::new(format!("the in-memory {role}"), bytes)
    }

    fn new(place: String, bytes: &[u8]) -> Self {
        let blocks = Blocks::read(bytes);
        let strict = || {
            let bytes = Some(bytes).filter(|bytes| bytes.len() <= pem::MAX_FILE)?;
            let certificates =
                CertificateDer::pem_slice_iter(bytes).collect::<Result<_, _>>().ok()?;
            Some((
                certificates,
                PrivateKeyDer::pem_slice_iter(bytes).collect::<Result<_, _>>().ok()?,
            ))
        };
        let differs = |(certificates, keys): &(Vec<_>, Vec<_>)| {
            *certificates != blocks.certificates || *keys != blocks.keys
        };
        Self { place, strict: strict().filter(differs), blocks }
    }

    /// Leaves out the blocks that are not strict PEM, or takes them back in. Returns whether there are any.
    pub(super) fn swap_strict(&mut self) -> bool {
        let Some((certificates, keys)) = &mut self.strict else { return false };
        std::mem::swap(certificates, &mut self.blocks.certificates);
        std::mem::swap(keys, &mut self.blocks.keys);
        true
    }

    pub(super) fn place(&self) -> &str {
        &self.place
    }

    /// The parts that cannot be read.
    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        self.blocks.problems.iter().map(|problem| format!("{}: {problem}", self.place))
    }

    /// The first part that cannot be read and may be a CRL.
    pub(super) fn lost_crl(&self) -> Option<&str> {
        self.blocks.lost_crl.as_deref()
    }

    pub(super) fn crls(&self) -> &[CertificateRevocationListDer<'static>] {
        &self.blocks.crls
    }

    /// All certificates, parsed.
    pub(super) fn parsed(&self) -> Result<Vec<X509Certificate<'_>>, IdentityError> {
        parse_all(&self.blocks.certificates, &self.place)
    }

    /// All certificates. There is at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        if self.parsed()?.is_empty() {
            return Err(self.missing("CERTIFICATE"));
        }
        Ok(self.blocks.certificates.clone())
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        match &self.blocks.keys[..] {
            _ if self.blocks.encrypted => {
                Err(IdentityError::EncryptedKey { place: self.place.clone() })
            }
            [] => Err(self.missing("PRIVATE KEY")),
            [key] => Ok(key.clone_key()),
            keys => {
                Err(IdentityError::SeveralKeys { place: self.place.clone(), count: keys.len() })
            }
        }
    }

    /// The certificates of a CA bundle. There is at least one, and each is a CA's.
    pub(super) fn roots(&self) -> Result<RootCertStore, IdentityError> {
        let mut roots = RootCertStore::empty();
        let certificates = self.certificates()?.into_iter().zip(self.parsed()?);
        for (position, (certificate, parsed)) in (1..).zip(certificates) {
            self.check_ca(&parsed, position)?;
            roots.add(certificate).map_err(|error| IdentityError::MalformedCertificate {
                place: self.place.clone(),
                position,
                detail: diagnosis::in_words(&error.to_string()),
            })?;
        }
        Ok(roots)
    }

    fn check_ca(&self, parsed: &X509Certificate<'_>, position: usize) -> Result<(), IdentityError> {
        let malformed = |error| malformed_certificate(&self.place, position, &error);
        let basic_constraints = parsed.basic_constraints().map_err(malformed)?;
        let key_usage = parsed.key_usage().map_err(malformed)?;
        let detail = match (basic_constraints, key_usage) {
            (None, _) => {
                "it has no basic constraints; make the CA again from its key with `openssl req -x509 -key KEY -subj SUBJECT -addext basicConstraints=critical,CA:TRUE`"
            }
            (Some(basic), _) if !basic.value.ca && parsed.subject() == parsed.issuer() => {
                "it is self-signed with CA:FALSE; make a CA, for example with `cluster-quic certs init`, and let that issue the nodes' certificates"
            }
            (Some(basic), _) if !basic.value.ca => "its basic constraints say CA:FALSE",
            (_, Some(usage)) if !usage.value.key_cert_sign() => {
                "its key usage does not allow it to sign certificates"
            }
            _ => return Ok(()),
        };
        Err(IdentityError::NotACa {
            place: self.place.clone(),
            position,
            subject: escape(&parsed.subject().to_string()),
            detail: detail.to_owned(),
        })
    }

    fn missing(&self, expected: &'static str) -> IdentityError {
        let (place, Blocks { labels, der, problems, .. }) = (self.place.clone(), &self.blocks);
        match problems.first() {
            Some(problem) => IdentityError::MalformedPem { place, detail: problem.clone() },
            None => IdentityError::NoPem {
                place,
                expected,
                found: labels.clone(),
                looks_like_der: *der,
            },
        }
    }
}

/// Checks that the key belongs to the first certificate.
pub(super) fn check_key(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    chain_place: &str,
    key_place: &str,
) -> Result<(), IdentityError> {
    let signing_key =
        crypto_provider().key_provider.load_private_key(key.clone_key()).map_err(|error| {
            IdentityError::UnusableKey { place: key_place.to_owned(), detail: error.to_string() }
        })?;
    let matches = |certificate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![certificate.clone()], signing_key.clone()).keys_match()
    };
    match matches(&chain[0]) {
        // `Unknown` means that the key does not give its public half. Then only a handshake can show a
        // mismatch.
        Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(()),
        Err(rustls::Error::InconsistentKeys(_)) => Err(IdentityError::KeyMismatch {
            certificate: chain_place.to_owned(),
            key: key_place.to_owned(),
            belongs_to: chain
                .iter()
                .position(|other| matches(other).is_ok())
                .map(|index| index + 1),
        }),
        Err(error) => Err(malformed_certificate(chain_place, 1, &error)),
    }
}

/// The names that a chain's first certificate covers, its fingerprint and its dates.
pub(super) fn describe(
    chain: &[CertificateDer<'_>],
    place: &str,
    trust: &Trust,
) -> Result<(Vec<String>, Certificate), IdentityError> {
    let parsed = parse(&chain[0], place, 1)?;
    let names = names(&parsed).map_err(|error| malformed_certificate(place, 1, &error))?;
    let described = Certificate::read(chain, ShownBy::Acceptor, trust)
        .ok_or_else(|| malformed_certificate(place, 1, &"it cannot be read"))?;
    Ok((names, described))
}

/// Checks that peers will accept the node's own certificate, as far as the node can know that.
pub(super) fn check_leaf(
    parsed: &X509Certificate<'_>,
    place: &str,
    now: SystemTime,
    faults: &mut Faults,
) {
    if faults.note(Part::Chain, check_kind(parsed, place.into())).is_some() {
        faults.note(Part::Dates, check_dates(parsed, place.into(), now));
        faults.note(Part::Names, check_names(parsed, place.into()));
        faults.note(Part::Usages, check_usages(parsed, place.into()));
    }
}

fn check_kind(parsed: &X509Certificate<'_>, place: String) -> Result<(), IdentityError> {
    if parsed.is_ca() {
        return Err(IdentityError::LeafIsCa {
            place,
            subject: escape(&parsed.subject().to_string()),
            self_signed: parsed.subject() == parsed.issuer(),
        });
    }
    if diagnosis::is_version_1(parsed) {
        return Err(IdentityError::Refused { place, reason: diagnosis::VERSION_1.into() });
    }
    Ok(())
}

fn check_dates(
    parsed: &X509Certificate<'_>,
    place: String,
    now: SystemTime,
) -> Result<(), IdentityError> {
    let not_before = system_time(parsed.validity().not_before);
    let not_after = system_time(parsed.validity().not_after);
    if now > not_after {
        return Err(IdentityError::Expired { place, not_after, now });
    }
    if now < not_before {
        return Err(IdentityError::NotYetValid { place, not_before, now });
    }
    Ok(())
}

fn check_names(parsed: &X509Certificate<'_>, place: String) -> Result<(), IdentityError> {
    match names(parsed) {
        Err(error) => Err(malformed_certificate(&place, 1, &error)),
        Ok(_) if uris(parsed).next().is_some() => Ok(()),
        Ok(names) if names.is_empty() => Err(IdentityError::NoNames { place }),
        Ok(names) if names.iter().all(|name| is_short_wildcard(name)) => {
            let reason = format!("{} covers no host: {SHORT_WILDCARD}", names[0]);
            Err(IdentityError::Refused { place, reason })
        }
        Ok(_) => Ok(()),
    }
}

fn check_usages(parsed: &X509Certificate<'_>, place: String) -> Result<(), IdentityError> {
    let usage =
        parsed.extended_key_usage().map_err(|error| malformed_certificate(&place, 1, &error))?;
    // Without the extension every usage is allowed.
    let Some(usage) = usage else { return Ok(()) };
    // anyExtendedKeyUsage is not enough, because peers look for these two.
    let missing = match (usage.value.server_auth, usage.value.client_auth) {
        (true, true) => return Ok(()),
        (false, true) => "serverAuth",
        (true, false) => "clientAuth",
        (false, false) => "serverAuth and clientAuth",
    };
    Err(IdentityError::MissingUsage { place, missing: missing.into() })
}

pub(super) fn parse_all<'a>(
    certificates: &'a [CertificateDer<'_>],
    place: &str,
) -> Result<Vec<X509Certificate<'a>>, IdentityError> {
    (1..).zip(certificates).map(|(position, one)| parse(one, place, position)).collect()
}

fn parse<'a>(
    certificate: &'a CertificateDer<'_>,
    place: &str,
    position: usize,
) -> Result<X509Certificate<'a>, IdentityError> {
    match X509Certificate::from_der(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        Ok(_) => {
            Err(malformed_certificate(place, position, &"trailing bytes after the certificate"))
        }
        Err(error) => Err(malformed_certificate(place, position, &error)),
    }
}

fn malformed_certificate(
    place: &str,
    position: usize,
    detail: &dyn std::fmt::Display,
) -> IdentityError {
    IdentityError::MalformedCertificate {
        place: place.to_owned(),
        position,
        detail: diagnosis::in_words(&detail.to_string()),
    }
}
