//! Verifies a peer's certificate: rustls' verifiers, and what they lack.

use std::collections::HashSet;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::address::ANY_HOST;

/// The issuers and serial numbers in CRLs without extensions. rustls cannot read those, and `openssl ca` writes them unless it
/// has a `crlnumber`. They are trusted like the CAs beside them.
#[derive(Debug, Default)]
pub(super) struct PlainCrls(HashSet<(Vec<u8>, Vec<u8>)>);

impl PlainCrls {
    /// Returns whether the list is of this kind.
    pub(super) fn add(&mut self, crl: &CertificateRevocationListDer<'_>) -> bool {
        let Ok((_, crl)) = CertificateRevocationList::from_der(crl) else { return false };
        let is_plain = crl.extensions().is_empty();
        let revoked = crl.iter_revoked_certificates().filter(|_| is_plain);
        self.0
            .extend(revoked.map(|one| (crl.issuer().as_raw().to_vec(), one.raw_serial().to_vec())));
        is_plain
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        let is_listed = |der: &CertificateDer<'_>| {
            let parsed = X509Certificate::from_der(der);
            parsed.is_ok_and(|(_, one)| {
                self.0.contains(&(one.issuer().as_raw().to_vec(), one.raw_serial().to_vec()))
            })
        };
        let revoked =
            !self.0.is_empty() && (is_listed(leaf) || intermediates.iter().any(is_listed));
        if revoked { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }
}

/// For [`ANY_HOST`] it leaves the name to the hello exchange, which says what it has to be.
#[derive(Debug)]
pub(super) struct AcceptorVerifier(pub(super) Arc<WebPkiServerVerifier>, pub(super) Arc<PlainCrls>);

#[derive(Debug)]
pub(super) struct DiallerVerifier(
    pub(super) Arc<dyn ClientCertVerifier>,
    pub(super) Arc<PlainCrls>,
);

impl ServerCertVerifier for AcceptorVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        self.1.check(leaf, intermediates)?;
        match self.0.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // rustls checks the name last.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if name.to_str() == ANY_HOST =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

impl ClientCertVerifier for DiallerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.1.check(leaf, intermediates)?;
        self.0.verify_client_cert(leaf, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
