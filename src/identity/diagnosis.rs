//! Says in words why the TLS library refuses a certificate. It decides nothing: it is asked only after a refusal.

use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::der::Tag;
use x509_parser::der_parser::oid::Oid;
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

use super::name::uris;
use super::{iso_utc, system_time};
use crate::util::text::escape;

const KEYS: &str = "Use ECDSA P-256, P-384 or P-521, Ed25519, or RSA of 2048 to 8192 bits";

pub(super) const VERSION_1: &str =
    "the certificate has X.509 version 1, which has no extensions. Issue it with a subjectAltName";

pub(super) const URI_CONSTRAINT: &str = "has a name constraint on URIs, which is unsupported: every certificate with a URI under it is refused. Use a CA without one";

/// Explains why `chain` was refused under `cas`. `None` if the bundle only lacks the issuer.
pub(super) fn of_chain(
    chain: &[X509Certificate<'_>],
    cas: &[X509Certificate<'_>],
    error: &Error,
) -> Option<String> {
    let name = |certificate: &X509Certificate<'_>| escape(&certificate.subject().to_string());
    let issues = |ca: &&X509Certificate<'_>| chain.iter().any(|one| one.issuer() == ca.subject());
    let weak_issuer = chain.iter().skip(1).chain(cas).filter(issues).find_map(|ca| {
        Some(format!("the key of the CA {} cannot be verified: {}", name(ca), of_key(ca)?))
    });
    let blame = |fault: &dyn Fn(&X509Certificate<'_>) -> Option<String>| {
        chain.iter().enumerate().find_map(|(n, one)| {
            let who = if n == 0 {
                "the certificate".into()
            } else {
                format!("the intermediate {}", name(one))
            };
            Some(format!("{who} {}", fault(one)?))
        })
    };
    let has_uri = || uris(&chain[0]).next().is_some();
    let found = match error {
        Error::InvalidCertificate(error) => match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => return weak_issuer,
            CertificateError::Revoked => {
                Some("the certificate or an intermediate is revoked by a CRL in the CA bundle. Issue a new one".into())
            }
            CertificateError::InvalidPurposeContext { .. } => blame(&of_usage),
            CertificateError::ExpiredContext { not_after: date, .. }
            | CertificateError::NotValidYetContext { not_before: date, .. } => {
                blame(&|one| of_dates(one, date.as_secs()))
            }
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                weak_issuer.or_else(|| blame(&of_signature))
            }
            _ if error.to_string().contains("UnsupportedCriticalExtension") => blame(&of_extensions),
            _ if error.to_string().contains("NameConstraintViolation") && has_uri() => {
                let ca = chain.iter().chain(cas).filter(issues).find(|ca| constrains_uris(ca));
                ca.map(|ca| format!("the CA {} {URI_CONSTRAINT}", name(ca)))
            }
            _ => None,
        },
        _ => None,
    };
    Some(found.unwrap_or_else(|| in_words(&error.to_string())))
}

/// Replaces a text of rustls that names a Rust variant or prints an object identifier as bytes.
pub(super) fn in_words(error: &str) -> String {
    const WORDS: [(&str, &str); 9] = [
        (
            "UnsupportedCertVersion",
            "a certificate has X.509 version 1. Issue it again with extensions",
        ),
        ("UnsupportedCriticalExtension", "a certificate has an unsupported critical extension"),
        (
            "NameConstraintViolation",
            "the CA may not issue one of the certificate's names, because of its name constraints. Those on URIs are unsupported, and refuse every URI",
        ),
        ("PathLenConstraintViolated", "the chain exceeds a CA's path length constraint"),
        ("CaUsedAsEndEntity", "the node's certificate says CA:TRUE. Issue it with CA:FALSE"),
        ("EndEntityUsedAsCa", "its issuer is not a CA. Issue the intermediate with CA:TRUE"),
        ("MaximumPathDepthExceeded", "the chain has more than six intermediates"),
        ("MalformedDnsIdentifier", "one of its names is not a valid DNS name"),
        (
            "UnsupportedSignatureAlgorithm",
            "its signature algorithm is not supported, such as SHA-1",
        ),
    ];
    let found = WORDS.iter().find(|(variant, _)| error.contains(variant));
    found.map_or(error, |(_, words)| words).into()
}

/// What is unusual about a certificate's public key.
pub(super) fn of_key(certificate: &X509Certificate<'_>) -> Option<String> {
    let key = certificate.public_key();
    let parameters = key.algorithm.parameters.as_ref();
    let kind = match (&*key.algorithm.algorithm.to_id_string(), key.parsed()) {
        ("1.3.101.112", _) => return None,
        ("1.2.840.113549.1.1.1", Ok(PublicKey::RSA(rsa))) => {
            let bits = Some(rsa.key_size()).filter(|bits| !(2048..=8192).contains(bits))?;
            format!("RSA with {bits} bits")
        }
        ("1.2.840.10045.2.1", _) => match parameters
            .filter(|curve| curve.tag() == Tag::Oid)
            .and_then(|curve| curve.as_oid().ok())
        {
            None => {
                return Some("it has explicit curve parameters. Name the curve with `openssl ec -param_enc named_curve`, and issue the certificate again".into());
            }
            Some(curve) => match &*curve.to_id_string() {
                "1.2.840.10045.3.1.7" | "1.3.132.0.34" | "1.3.132.0.35" => {
                    key.subject_public_key.data.first().filter(|form| **form != 4)?;
                    "ECDSA with a compressed point".into()
                }
                _ => format!("ECDSA on the curve {}", name_of(&curve)),
            },
        },
        _ => name_of(&key.algorithm.algorithm),
    };
    Some(format!("it is {kind}, which is not supported. {KEYS}"))
}

pub(super) fn constrains_uris(ca: &X509Certificate<'_>) -> bool {
    let Ok(Some(constraints)) = ca.name_constraints() else { return false };
    let subtrees = [&constraints.value.permitted_subtrees, &constraints.value.excluded_subtrees];
    subtrees.into_iter().flatten().flatten().any(|tree| matches!(tree.base, GeneralName::URI(_)))
}

pub(super) fn is_version_1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1
}

fn of_signature(certificate: &X509Certificate<'_>) -> Option<String> {
    let algorithm = &certificate.signature_algorithm.algorithm;
    let id = algorithm.to_id_string();
    let rsa_sha2 =
        id.strip_prefix("1.2.840.113549.1.1.").is_some_and(|n| ["11", "12", "13"].contains(&n));
    let ecdsa_sha2 = id.strip_prefix("1.2.840.10045.4.3.").is_some_and(|n| n != "1");
    let remedy = match &*id {
        "1.2.840.113549.1.1.10" => {
            "needs SHA-2 and a salt as long as the digest (`-sigopt rsa_pss_saltlen:digest`)"
        }
        _ => "is not supported. Issue it again with SHA-256",
    };
    (!rsa_sha2 && !ecdsa_sha2 && id != "1.3.101.112")
        .then(|| format!("is signed with {}, which {remedy}", name_of(algorithm)))
}

pub(super) fn of_extensions(certificate: &X509Certificate<'_>) -> Option<String> {
    let is_known = |id: String| {
        id.strip_prefix("2.5.29.")
            .is_some_and(|n| ["15", "17", "19", "30", "31", "37"].contains(&n))
    };
    let mut extensions = certificate.extensions().iter();
    let unknown = extensions.find(|one| one.critical && !is_known(one.oid.to_id_string()))?;
    Some(format!(
        "has the unsupported critical extension {}. Issue it without marking that extension critical",
        name_of(&unknown.oid)
    ))
}

fn of_usage(certificate: &X509Certificate<'_>) -> Option<String> {
    let usage = certificate.extended_key_usage().ok()??.value;
    let missing = [(usage.server_auth, "serverAuth"), (usage.client_auth, "clientAuth")];
    let (_, missing) = missing.into_iter().find(|(has, _)| !has)?;
    Some(format!(
        "does not allow {missing} in its extended key usage. Issue it with serverAuth and clientAuth"
    ))
}

/// Describes the validity, if it begins or ends at `date`.
fn of_dates(certificate: &X509Certificate<'_>, date: u64) -> Option<String> {
    let dates = [certificate.validity().not_before, certificate.validity().not_after];
    let [from, until] = dates.map(|date| iso_utc(system_time(date)));
    match dates.iter().position(|one| one.timestamp().try_into() == Ok(date))? {
        0 => Some(format!("is valid only from {from}. Check this machine's clock")),
        _ => Some(format!("expired on {until}. Issue a new one")),
    }
}

fn name_of(oid: &Oid<'_>) -> String {
    let id = oid.to_id_string();
    let name = match &*id {
        "1.2.840.113549.1.1.10" => "RSA-PSS",
        "1.2.840.113549.1.1.5" => "SHA-1 and RSA",
        "1.2.840.10045.4.1" => "SHA-1 and ECDSA",
        "1.3.132.0.10" => "secp256k1",
        _ => oid2sn(oid, oid_registry()).unwrap_or("unknown"),
    };
    format!("{name} ({id})")
}
