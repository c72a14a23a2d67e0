//! SPIFFE IDs, and which CAs may issue those of a trust domain.
//!
//! A PEM bundle does not say which CA belongs to which trust domain. But a CA may name its own in a URI, as SPIRE's do.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::issuers::Linked;
use super::name::uris;

/// The trust domain, if `id` is the SPIFFE ID of a workload (the SPIFFE ID specification, section 2).
pub(super) fn trust_domain(id: &str) -> Option<&str> {
    let (domain, path) = id.strip_prefix("spiffe://")?.split_once('/')?;
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
    };
    let is_segment = |segment: &str| is_word(segment) && segment != "." && segment != "..";
    let is_domain = is_word(domain) && !domain.contains(char::is_uppercase);
    (id.len() <= 2048 && is_domain && path.split('/').all(is_segment)).then_some(domain)
}

/// The trust domains in a certificate's URIs, whether or not those are valid IDs.
fn domains_of(der: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(der) else { return Vec::new() };
    let domain = |uri: &str| {
        Some(uri.to_ascii_lowercase().strip_prefix("spiffe://")?.split('/').next()?.to_owned())
    };
    uris(&parsed).filter_map(domain).collect()
}

/// Its name is in the text of the TLS error, and so reaches both sides.
#[derive(Debug, thiserror::Error)]
#[error("its CA belongs to another SPIFFE trust domain")]
pub(super) struct ForeignTrustDomain;

#[derive(Debug)]
pub(super) struct TrustDomains {
    /// The bundle's CAs, with the domains that they name.
    roots: Vec<(CertificateDer<'static>, Vec<String>)>,
    own_domains: Vec<String>,
    /// The CAs above this node's certificate. They may issue for its domain, whichever they name.
    own_cas: Vec<CertificateDer<'static>>,
}

impl TrustDomains {
    /// `cas`: those of `bundle`, and the intermediates of `own`.
    pub(super) fn new(
        bundle: &[CertificateDer<'static>],
        own: Option<&CertificateDer<'_>>,
        cas: &[Linked],
    ) -> Self {
        let (own_domains, cas) = (own.map(domains_of).unwrap_or_default(), Vec::from_iter(cas));
        let leaf = own.and_then(Linked::parse);
        let own_cas = leaf.iter().flat_map(|leaf| leaf.lineage(&cas)).map(|ca| ca.der.clone());
        let roots = bundle.iter().map(|ca| (ca.clone(), domains_of(ca))).collect();
        Self { roots, own_cas: own_cas.collect(), own_domains }
    }

    /// The positions of the bundle's CAs, from 1, that may issue for this node's domain without a sign that they belong to it.
    pub(super) fn unattributed(&self) -> impl Iterator<Item = usize> {
        let roots = (1..).zip(&self.roots);
        roots
            .filter(|(_, (ca, named))| named.is_empty() && !self.own_cas.contains(ca))
            .map(|(position, _)| position)
    }

    /// Checks that a valid chain is also valid without the CAs of other trust domains than the leaf's.
    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        is_valid: impl FnOnce(RootCertStore, &[CertificateDer<'_>]) -> bool,
    ) -> Result<(), Error> {
        let claimed = domains_of(leaf);
        let may_issue = |ca: &CertificateDer<'_>, named: &[String]| {
            let is_own = |domain| self.own_domains.contains(domain) && self.own_cas.contains(ca);
            named.is_empty() || claimed.iter().all(|one| named.contains(one) || is_own(one))
        };
        let roots: Vec<_> = self.roots.iter().filter(|(ca, named)| may_issue(ca, named)).collect();
        let between = intermediates.iter().filter(|ca| may_issue(ca, &domains_of(ca)));
        let between: Vec<_> = between.cloned().collect();
        if roots.len() == self.roots.len() && between.len() == intermediates.len() {
            return Ok(());
        }
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.into_iter().map(|(ca, _)| ca.clone()));
        match is_valid(store, &between) {
            true => Ok(()),
            false => Err(CertificateError::Other(OtherError(Arc::new(ForeignTrustDomain))).into()),
        }
    }
}
