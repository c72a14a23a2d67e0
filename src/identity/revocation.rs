//! Applies the CRLs of a CA bundle, within rustls' verifiers.
//!
//! rustls' own support would let revoked peers in: it cannot read version 1, which `openssl ca` writes by default, uses one list
//! per issuer's name, and never checks an intermediate that is in the bundle.

use std::collections::HashMap;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, ReasonCode};
use x509_parser::revocation_list::CertificateRevocationList;

/// A valid chain has no more intermediates.
const MAX_CHAIN: usize = 6;

/// A CA without a list revokes nothing, and a list stays in force after its next update is due.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// The lists that apply.
    pub(super) crls: Vec<CertificateRevocationListDer<'static>>,
    /// Which lists name an issuer and serial number.
    listed: HashMap<(Vec<u8>, Vec<u8>), Vec<usize>>,
    cas: Vec<CertificateDer<'static>>,
}

fn parse<'a>(all: impl IntoIterator<Item = &'a CertificateDer<'a>>) -> Vec<X509Certificate<'a>> {
    all.into_iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect()
}

/// In doubt, such as for an unknown algorithm, a signature counts.
fn may_be_valid(verified: Result<(), X509Error>) -> bool {
    verified != Err(X509Error::SignatureVerificationError)
}

impl Revocations {
    /// Leaves out each list that is malformed or indirect, or has the name of one of `cas` and the signature of none.
    pub(super) fn new(
        crls: &[CertificateRevocationListDer<'static>],
        cas: Vec<CertificateDer<'static>>,
    ) -> Self {
        let (mut all, parsed) = (Self::default(), parse(&cas));
        for der in crls {
            let Ok((_, crl)) = CertificateRevocationList::from_der(der) else { continue };
            let mut namesakes = parsed.iter().filter(|ca| ca.subject() == crl.issuer()).peekable();
            let is_signed = namesakes.peek().is_none()
                || namesakes.any(|ca| may_be_valid(crl.verify_signature(ca.public_key())));
            let is_indirect = crl.extensions().iter().any(|extension| {
                matches!(extension.parsed_extension(), ParsedExtension::IssuingDistributionPoint(point) if point.indirect_crl)
            });
            if !is_signed || is_indirect {
                continue;
            }
            for entry in crl.iter_revoked_certificates() {
                if !matches!(entry.reason_code(), Some((_, ReasonCode::RemoveFromCRL))) {
                    let key = (crl.issuer().as_raw().to_vec(), entry.raw_serial().to_vec());
                    all.listed.entry(key).or_default().push(all.crls.len());
                }
            }
            all.crls.push(der.clone());
        }
        Self { cas: cas.clone(), ..all }
    }

    /// Checks a chain that is valid otherwise.
    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if self.listed.is_empty() {
            return Ok(());
        }
        let (mut level, mut cas) = (parse([leaf]), parse(intermediates));
        cas.extend(parse(&self.cas));
        for _ in 0..=MAX_CHAIN {
            let has_issued = |ca: &X509Certificate<'_>, one: &X509Certificate<'_>| {
                ca.subject() == one.issuer()
                    && may_be_valid(one.verify_signature(Some(ca.public_key())))
            };
            for one in &level {
                let lists =
                    self.listed.get(&(one.issuer().as_raw().to_vec(), one.raw_serial().to_vec()));
                // Two CAs may have one name, such as before and after a change of the key.
                let is_of_issuer = |n: &usize| {
                    let Ok((_, crl)) = CertificateRevocationList::from_der(&self.crls[*n]) else {
                        return true;
                    };
                    let mut issuers = cas.iter().filter(|ca| has_issued(ca, one)).peekable();
                    issuers.peek().is_none()
                        || issuers.any(|ca| may_be_valid(crl.verify_signature(ca.public_key())))
                };
                if lists.is_some_and(|lists| lists.iter().any(is_of_issuer)) {
                    return Err(CertificateError::Revoked.into());
                }
            }
            (level, cas) =
                cas.into_iter().partition(|ca| level.iter().any(|one| has_issued(ca, one)));
        }
        Ok(())
    }
}
