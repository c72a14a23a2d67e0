//! A certificate revocation list, parsed once and indexed, because it may have hundreds of thousands of entries.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Once;

use rustls::pki_types::CertificateRevocationListDer;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::OID_X509_EXT_DELTA_CRL_INDICATOR;
use x509_parser::prelude::{FromDer, ReasonCode};
use x509_parser::revocation_list::CertificateRevocationList;

use super::distinguished_name::DistinguishedName;
use super::issuers::{Linked, Signature, authority_key_id, serial, verify};
use crate::util::sync::Mutex;
use crate::util::text::escape_truncated;

pub(super) struct Crl {
    pub(super) der: CertificateRevocationListDer<'static>,
    pub(super) issuer: DistinguishedName,
    /// The issuer, for messages.
    pub(super) issuer_text: String,
    pub(super) authority_key_id: Option<Vec<u8>>,
    pub(super) serials: HashSet<Box<[u8]>>,
    /// Its `thisUpdate`, in seconds since 1970.
    pub(super) issued: i64,
    /// Whether it lists only the changes since another list.
    pub(super) is_delta: bool,
    /// Warns that it lists a certificate of another CA of its name.
    pub(super) namesake_warning: Once,
    /// The result for each key that was tried, because a large list takes milliseconds to hash.
    signatures: Mutex<HashMap<Vec<u8>, Signature>>,
}

impl Crl {
    /// The error says why the list cannot be applied.
    pub(super) fn parse(der: &CertificateRevocationListDer<'static>) -> Result<Self, &'static str> {
        let crl = match CertificateRevocationList::from_der(der) {
            Ok(([], crl)) => crl,
            _ => return Err("it is malformed. Copy it again, into a block of its own"),
        };
        let is_indirect = crl.extensions().iter().any(|extension| {
            matches!(extension.parsed_extension(), ParsedExtension::IssuingDistributionPoint(point) if point.indirect_crl)
        });
        if is_indirect {
            return Err("it is an indirect CRL. Use the CRL of each issuing CA");
        }
        let revoked = crl
            .iter_revoked_certificates()
            .filter(|entry| !matches!(entry.reason_code(), Some((_, ReasonCode::RemoveFromCRL))));
        Ok(Self {
            der: der.clone(),
            issuer: crl.issuer().into(),
            issuer_text: escape_truncated(&crl.issuer().to_string(), 200),
            authority_key_id: authority_key_id(crl.extensions()),
            serials: revoked.map(|entry| serial(entry.raw_serial())).collect(),
            issued: crl.last_update().timestamp(),
            is_delta: crl
                .extensions()
                .iter()
                .any(|one| one.oid == OID_X509_EXT_DELTA_CRL_INDICATOR),
            namesake_warning: Once::new(),
            signatures: Mutex::default(),
        })
    }

    /// Whether it has the certificate's issuer name and serial number.
    pub(super) fn lists(&self, certificate: &Linked) -> bool {
        self.serials.contains(&certificate.serial) && self.issuer == certificate.issuer
    }

    /// In doubt a signature counts, because the list comes from the trusted bundle.
    pub(super) fn may_be_signed_by(&self, ca: &Linked) -> bool {
        self.issuer == ca.subject && {
            let mut known = self.signatures.lock();
            *known.entry(ca.key.clone()).or_insert_with(|| verify(&self.der, &ca.key))
                != Signature::Invalid
        }
    }
}

impl PartialEq for Crl {
    fn eq(&self, other: &Self) -> bool {
        self.der == other.der
    }
}

impl fmt::Debug for Crl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Crl({}, {} entries)", self.issuer_text, self.serials.len())
    }
}
