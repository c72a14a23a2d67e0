//! Reads certificates and keys from PEM, and checks them.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::error::IdentityError;
use super::trust::{Certificate, ShownBy};
use super::{crypto_provider, iso_utc, pem_text, redact};
use crate::text::escape;

/// PEM text and where it came from.
pub(crate) struct Pem {
    place: String,
    bytes: Vec<u8>,
}

impl Pem {
    pub(super) fn read(role: &str, path: &Path) -> Result<Self, IdentityError> {
        Self::found(role, path, fs::read(path))
    }

    /// Takes the result of reading the file at `path`.
    pub(crate) fn found(
        role: &str,
        path: &Path,
        read: std::io::Result<Vec<u8>>,
    ) -> Result<Self, IdentityError> {
        let place = format!("{role} {}", redact::path(path).display());
        match read {
            Ok(bytes) => Ok(Self { place, bytes }),
            Err(error) => Err(IdentityError::read(place, error)),
        }
    }

    pub(super) fn in_memory(role: &str, bytes: &[u8]) -> Self {
        Self { place: format!("the {role} given in memory"), bytes: bytes.to_vec() }
    }

    pub(super) fn place(&self) -> &str {
        &self.place
    }

    /// All certificates. There is at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        let certificates = CertificateDer::pem_slice_iter(&self.bytes)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| self.malformed(pem_text::describe(&error)))?;
        if certificates.is_empty() {
            return Err(self.no_pem("CERTIFICATE"));
        }
        if pem_text::lacks_line_break(&self.bytes) {
            return Err(self.malformed(pem_text::NO_LINE_BREAK.to_owned()));
        }
        for (index, certificate) in certificates.iter().enumerate() {
            parse(certificate, &self.place, index + 1)?;
        }
        Ok(certificates)
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        if pem_text::has_encrypted_key(&self.bytes) {
            return Err(IdentityError::EncryptedKey { place: self.place.clone() });
        }
        let mut keys = PrivateKeyDer::pem_slice_iter(&self.bytes)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| self.malformed(pem_text::describe(&error)))?;
        match keys.len() {
            0 => Err(self.no_pem("PRIVATE KEY")),
            1 => Ok(keys.remove(0)),
            count => Err(IdentityError::SeveralKeys { place: self.place.clone(), count }),
        }
    }

    /// The certificates of a CA bundle. There is at least one, and each is a CA's.
    pub(super) fn roots(&self) -> Result<RootCertStore, IdentityError> {
        let mut roots = RootCertStore::empty();
        let now = SystemTime::now();
        for (index, certificate) in self.certificates()?.into_iter().enumerate() {
            let position = index + 1;
            self.check_ca(&certificate, position, now)?;
            roots.add(certificate).map_err(|error| IdentityError::MalformedCertificate {
                place: self.place.clone(),
                position,
                detail: error.to_string(),
            })?;
        }
        Ok(roots)
    }

    fn check_ca(
        &self,
        certificate: &CertificateDer<'_>,
        position: usize,
        now: SystemTime,
    ) -> Result<(), IdentityError> {
        let parsed = parse(certificate, &self.place, position)?;
        let malformed = |error| malformed_certificate(&self.place, position, &error);
        let basic_constraints = parsed.basic_constraints().map_err(malformed)?;
        let key_usage = parsed.key_usage().map_err(malformed)?;
        let detail = match (basic_constraints, key_usage) {
            (None, _) => "it has no basic constraints",
            (Some(basic), _) if !basic.value.ca => "its basic constraints say CA:FALSE",
            (_, Some(usage)) if !usage.value.key_cert_sign() => {
                "its key usage does not allow it to sign certificates"
            }
            _ => {
                let not_after = SystemTime::from(parsed.validity().not_after.to_datetime());
                if not_after < now {
                    tracing::warn!(
                        ca = %escape(&parsed.subject().to_string()),
                        "{}: this CA expired on {} and is still trusted; take it out of the \
                         bundle if that is not meant",
                        self.place,
                        iso_utc(not_after),
                    );
                }
                return Ok(());
            }
        };
        Err(IdentityError::NotACa {
            place: self.place.clone(),
            position,
            subject: escape(&parsed.subject().to_string()),
            detail: detail.to_owned(),
        })
    }

    fn no_pem(&self, expected: &'static str) -> IdentityError {
        IdentityError::NoPem {
            place: self.place.clone(),
            expected,
            found: pem_text::labels(&self.bytes),
            looks_like_der: pem_text::looks_like_der(&self.bytes),
        }
    }

    fn malformed(&self, detail: String) -> IdentityError {
        IdentityError::MalformedPem { place: self.place.clone(), detail }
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
    roots: &Arc<RootCertStore>,
) -> Result<(Vec<String>, Certificate), IdentityError> {
    let parsed = parse(&chain[0], place, 1)?;
    let names = names(&parsed).map_err(|error| malformed_certificate(place, 1, &error))?;
    let described = Certificate::read(chain, ShownBy::Acceptor, roots)
        .ok_or_else(|| malformed_certificate(place, 1, &"it cannot be read"))?;
    Ok((names, described))
}

/// The names that a certificate covers. Empty if it cannot be read.
pub(super) fn covered_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    X509Certificate::from_der(certificate)
        .ok()
        .and_then(|(_, parsed)| names(&parsed).ok())
        .unwrap_or_default()
}

/// Checks that peers will accept the node's own certificate, as far as the node can know that.
pub(super) fn check_leaf(
    certificate: &CertificateDer<'_>,
    place: &str,
    now: SystemTime,
) -> Result<(), IdentityError> {
    let parsed = parse(certificate, place, 1)?;
    let place = place.to_owned();
    if parsed.is_ca() {
        return Err(IdentityError::LeafIsCa {
            place,
            subject: escape(&parsed.subject().to_string()),
        });
    }

    let not_before = SystemTime::from(parsed.validity().not_before.to_datetime());
    let not_after = SystemTime::from(parsed.validity().not_after.to_datetime());
    if now > not_after {
        return Err(IdentityError::Expired { place, not_after, now });
    }
    if now < not_before {
        return Err(IdentityError::NotYetValid { place, not_before, now });
    }

    match names(&parsed) {
        Err(error) => return Err(malformed_certificate(&place, 1, &error)),
        Ok(names) if names.is_empty() => return Err(IdentityError::NoNames { place }),
        Ok(_) => {}
    }

    match parsed.extended_key_usage() {
        Err(error) => Err(malformed_certificate(&place, 1, &error)),
        // Without the extension every usage is allowed.
        Ok(None) => Ok(()),
        Ok(Some(usage)) => {
            // anyExtendedKeyUsage is not enough, because peers look for these two.
            let mut missing = Vec::new();
            if !usage.value.server_auth {
                missing.push("serverAuth");
            }
            if !usage.value.client_auth {
                missing.push("clientAuth");
            }
            if missing.is_empty() {
                Ok(())
            } else {
                Err(IdentityError::MissingUsage { place, missing: missing.join(" and ") })
            }
        }
    }
}

fn parse<'a>(
    certificate: &'a CertificateDer<'_>,
    place: &str,
    position: usize,
) -> Result<X509Certificate<'a>, IdentityError> {
    match X509Certificate::from_der(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        Ok(_) => Err(malformed_certificate(place, position, &"bytes follow its end")),
        Err(error) => Err(malformed_certificate(place, position, &error)),
    }
}

fn names(certificate: &X509Certificate<'_>) -> Result<Vec<String>, x509_parser::error::X509Error> {
    let Some(extension) = certificate.subject_alternative_name()? else {
        return Ok(Vec::new());
    };
    Ok(extension
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(escape(name)),
            GeneralName::IPAddress(bytes) => ip_address(bytes).map(|ip| ip.to_string()),
            _ => None,
        })
        .collect())
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(v4.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

fn malformed_certificate(
    place: &str,
    position: usize,
    detail: &dyn std::fmt::Display,
) -> IdentityError {
    IdentityError::MalformedCertificate {
        place: place.to_owned(),
        position,
        detail: detail.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn der_is_recognised_by_its_first_bytes() {
        let key = rcgen::KeyPair::generate().unwrap();
        // A P-256 key in PKCS #8 has the longer form of the length. The SEC 1 key inside it has the short form.
        let pkcs8 = key.serialize_der();
        assert_eq!(pkcs8[..2], [0x30, 0x81]);
        let sec1 = pkcs8.windows(2).rposition(|pair| pair == [0x30, 0x6b]);
        let sec1 = &pkcs8[sec1.expect("an ECPrivateKey without parameters")..];
        let certificate = [0x30, 0x82, 1, 2, 3];
        for der in [&pkcs8, sec1, &certificate] {
            assert!(pem_text::looks_like_der(der), "{der:02x?}");
        }
        for other in
            [&b""[..], b"0", b"0k", b"0w and some text", b"-----BEGIN", &[0x31, 0x82, 0, 0]]
        {
            assert!(!pem_text::looks_like_der(other), "{other:02x?}");
        }
    }

    /// `cat a.pem b.pem` makes this of a file without a line break at its end.
    #[test]
    fn certificates_without_a_line_break_between_them_are_an_error() {
        let pem = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
        let joined = [pem.trim_end(), &pem].concat();
        let error = Pem::in_memory("CA bundle", joined.as_bytes()).certificates().unwrap_err();
        assert!(error.to_string().contains("a line break is missing"), "{error}");
        let two = [&pem[..], &pem].concat();
        assert_eq!(Pem::in_memory("CA bundle", two.as_bytes()).certificates().unwrap().len(), 2);
    }
}
