//! Finds out which CA has signed a certificate or a CRL. rustls verifies a chain, but does not tell its path.

use std::ops::RangeInclusive;

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::asn1_rs::{Any, BitString};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::oid_registry::{self as oids, OID_PKCS1_RSASSAPSS, Oid};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::verify::verify_signature;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use super::crypto_provider;
use super::distinguished_name::DistinguishedName;

/// The alternative names count, because they may name a SPIFFE trust domain.
const CONSTRAINTS: [Oid<'static>; 5] = [
    oids::OID_X509_EXT_BASIC_CONSTRAINTS,
    oids::OID_X509_EXT_NAME_CONSTRAINTS,
    oids::OID_X509_EXT_KEY_USAGE,
    oids::OID_X509_EXT_EXTENDED_KEY_USAGE,
    oids::OID_X509_EXT_SUBJECT_ALT_NAME,
];

/// A certificate, as far as it links to others.
#[derive(Debug, Clone)]
pub(super) struct Linked {
    pub(super) der: CertificateDer<'static>,
    pub(super) subject: DistinguishedName,
    pub(super) issuer: DistinguishedName,
    pub(super) serial: Box<[u8]>,
    /// Its `SubjectPublicKeyInfo` in DER.
    pub(super) key: Vec<u8>,
    pub(super) key_id: Option<Vec<u8>>,
    authority_key_id: Option<Vec<u8>>,
    is_ca: bool,
    /// In seconds since 1970.
    validity: RangeInclusive<i64>,
    /// The values of the extensions that limit what a CA may issue.
    constraints: [Option<Vec<u8>>; 5],
}

pub(super) fn authority_key_id(extensions: &[X509Extension<'_>]) -> Option<Vec<u8>> {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    })
}

impl Linked {
    pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let key_id = |extension: &X509Extension<'_>| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        };
        let value_of =
            |id| parsed.extensions().iter().find(|one| one.oid == id).map(|one| one.value.to_vec());
        Some(Self {
            der: der.clone().into_owned(),
            subject: parsed.subject().into(),
            issuer: parsed.issuer().into(),
            serial: serial(parsed.raw_serial()),
            key: parsed.public_key().raw.to_vec(),
            key_id: parsed.extensions().iter().find_map(key_id),
            authority_key_id: authority_key_id(parsed.extensions()),
            is_ca: parsed.is_ca(),
            constraints: CONSTRAINTS.map(value_of),
            validity: parsed.validity().not_before.timestamp()
                ..=parsed.validity().not_after.timestamp(),
        })
    }

    /// The CAs among `certificates`.
    pub(super) fn cas(certificates: &[CertificateDer<'_>]) -> Vec<Self> {
        certificates.iter().filter_map(Self::parse).filter(|one| one.is_ca).collect()
    }

    pub(super) fn may_have_issued(&self, other: &Self) -> bool {
        self.subject == other.issuer && verify(&other.der, &self.key) != Signature::Invalid
    }

    /// This certificate, and those of `cas` that lead to it.
    pub(super) fn lineage<'a>(&'a self, cas: &[&'a Self]) -> Vec<&'a Self> {
        grow(vec![self], cas.to_vec(), |known, ca| ca.may_have_issued(known))
    }

    /// Whether the two are under one root. That root need not be among `cas`.
    pub(super) fn shares_root_with(&self, other: &Self, cas: &[&Self]) -> bool {
        let are_siblings = |a: &Self, b: &Self| {
            let are_roots = a.is_self_issued() || b.is_self_issued();
            !are_roots && a.issuer == b.issuer && a.authority_key_id == b.authority_key_id
        };
        let (ours, theirs) = (self.lineage(cas), other.lineage(cas));
        let has_root = |lineage: &[&Self]| lineage.iter().any(|ca| ca.is_self_issued());
        let is_open = !has_root(&ours) || !has_root(&theirs);
        let are_related = |a: &Self, b: &Self| a.key == b.key || (is_open && are_siblings(a, b));
        ours.iter().any(|a| theirs.iter().any(|b| are_related(a, b)))
    }

    /// Whether the CA among `cas` that issued the intermediate `old` has issued this one in its place: with the same name and key,
    /// no earlier, and valid `now`. The holder of a revoked key cannot make such a certificate.
    ///
    /// The constraints must be the same too, because rustls may have verified the chain through `old`.
    pub(super) fn supersedes(&self, old: &Self, cas: &[&Self], now: UnixTime) -> bool {
        let has_issued = |ca: &Self, one: &Self| {
            ca.subject == one.issuer && verify(&one.der, &ca.key) == Signature::Valid
        };
        old.is_ca
            && (&self.subject, &self.key, &self.constraints)
                == (&old.subject, &old.key, &old.constraints)
            && self.validity.start() >= old.validity.start()
            && now.as_secs().try_into().is_ok_and(|now| self.validity.contains(&now))
            && cas.iter().any(|ca| ca.key != old.key && has_issued(ca, old) && has_issued(ca, self))
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }
}

/// `trusted`, and those of `presented` that descend from them. So a peer cannot cause much work with made-up CAs.
pub(super) fn with_descendants<'a>(
    trusted: &'a [Linked],
    presented: &'a [Linked],
) -> Vec<&'a Linked> {
    let mut presented: Vec<_> = presented.iter().filter(|one| one.is_ca).collect();
    presented.sort_by_key(|one| &one.der[..]);
    presented.dedup_by_key(|one| &one.der[..]);
    grow(trusted.iter().collect(), presented, |ca, one| {
        ca.subject == one.issuer && verify(&one.der, &ca.key) == Signature::Valid
    })
}

/// Moves to `found` each of `rest` that is linked to one of them, until there is no more.
fn grow<'a>(
    mut found: Vec<&'a Linked>,
    mut rest: Vec<&'a Linked>,
    is_linked: impl Fn(&Linked, &Linked) -> bool,
) -> Vec<&'a Linked> {
    let mut next = 0;
    while let Some(known) = found.get(next).copied() {
        found.extend(rest.extract_if(.., |other| is_linked(known, other)));
        next += 1;
    }
    found
}

/// A serial number without leading zeros, which CAs do not always encode alike.
pub(super) fn serial(raw: &[u8]) -> Box<[u8]> {
    raw[raw.iter().take_while(|byte| **byte == 0).count()..].into()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signature {
    Valid,
    Invalid,
    /// The algorithm or its parameters are not supported.
    Unknown,
}

/// Verifies the signature of a certificate or a CRL, without parsing what is signed.
pub(super) fn verify(signed: &[u8], key: &[u8]) -> Signature {
    let verified = || {
        let content = Any::from_der(signed).ok()?.1.data;
        let (rest, _) = Any::from_der(content).ok()?;
        let message = &content[..content.len() - rest.len()];
        let (rest, algorithm) = AlgorithmIdentifier::from_der(rest).ok()?;
        let (_, signature) = BitString::from_der(rest).ok()?;
        let (_, key) = SubjectPublicKeyInfo::from_der(key).ok()?;
        match verify_signature(&key, &algorithm, &signature, message) {
            Err(X509Error::SignatureUnsupportedAlgorithm) => {}
            Ok(()) => return Some(Signature::Valid),
            // Valid signatures fail so too, if the key is short or the salt has an unusual length.
            Err(_) => {
                let Ok(PublicKey::RSA(rsa)) = key.parsed() else { return None };
                let is_pss = algorithm.algorithm == OID_PKCS1_RSASSAPSS;
                return (is_pss || rsa.key_size() < 2048).then_some(Signature::Unknown);
            }
        }
        // rustls knows more: P-521, and ECDSA with SHA-512.
        let (key, signature) = (&key.subject_public_key.data, &signature.data);
        let mut all = crypto_provider().signature_verification_algorithms.all.iter();
        if all.any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok()) {
            return Some(Signature::Valid);
        }
        let id = algorithm.algorithm.to_id_string();
        let is_ecdsa_sha2 = id.strip_prefix("1.2.840.10045.4.3.").is_some_and(|n| n != "1");
        (!is_ecdsa_sha2).then_some(Signature::Unknown)
    };
    verified().unwrap_or(Signature::Invalid)
}
