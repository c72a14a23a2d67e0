//! Verifies a peer's certificate: rustls' verifiers, and what they lack.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use super::crl::Crl;
use super::crypto_provider;
use super::issuers::Linked;
use super::revocation::Revocations;
use super::secret_ca::{WrongSecret, is_from_secret};
use super::spiffe::TrustDomains;
use crate::wire::address::ANY_HOST;

/// Which side of a handshake showed a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShownBy {
    Dialler,
    Acceptor,
}

/// What may refuse a chain that rustls accepts.
#[derive(Debug)]
pub(super) struct Restrictions {
    pub(super) revocations: Revocations,
    pub(super) domains: TrustDomains,
    /// Whether the bundle has the CA of a cluster secret.
    has_secret: bool,
}

impl Restrictions {
    pub(super) fn new(
        bundle: &[CertificateDer<'static>],
        crls: &[Arc<Crl>],
        own: &[CertificateDer<'_>],
    ) -> Self {
        let cas = [Linked::cas(bundle), Linked::cas(own)].concat();
        let domains = TrustDomains::new(bundle, own.first(), &cas);
        let has_secret = bundle.iter().any(|ca| is_from_secret(ca));
        Self { revocations: Revocations { crls: crls.to_vec(), cas }, domains, has_secret }
    }

    /// The users of a cluster secret have no CA bundle, so an unknown issuer would tell them nothing.
    fn explain(&self, error: Error, leaf: &CertificateDer<'_>) -> Error {
        match error {
            Error::InvalidCertificate(CertificateError::UnknownIssuer)
                if self.has_secret || is_from_secret(leaf) =>
            {
                CertificateError::Other(OtherError(Arc::new(WrongSecret))).into()
            }
            error => error,
        }
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        by: ShownBy,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.revocations.check(leaf, intermediates, now)?;
        self.domains.check(leaf, intermediates, |roots, between| match by {
            ShownBy::Dialler => {
                WebPkiClientVerifier::builder_with_provider(roots.into(), crypto_provider())
                    .build()
                    .is_ok_and(|verifier| verifier.verify_client_cert(leaf, between, now).is_ok())
            }
            ShownBy::Acceptor => ParsedCertificate::try_from(leaf).is_ok_and(|leaf| {
                let all = crypto_provider().signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&leaf, &roots, between, now, all).is_ok()
            }),
        })
    }
}

/// For [`ANY_HOST`] it leaves the name to the hello exchange, which says what it has to be.
#[derive(Debug)]
pub(super) struct AcceptorVerifier(
    pub(super) Arc<WebPkiServerVerifier>,
    pub(super) Arc<Restrictions>,
);

#[derive(Debug)]
pub(super) struct DiallerVerifier(
    pub(super) Arc<dyn ClientCertVerifier>,
    pub(super) Arc<Restrictions>,
);

/// The methods that both traits have, and that the wrapped verifier serves unchanged.
macro_rules! signatures_as_rustls {
    () => {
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
    };
}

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
        let verified = match self.0.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // rustls checks the name last.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if name.to_str() == ANY_HOST =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified.map_err(|error| self.1.explain(error, leaf)),
        }?;
        self.1.check(leaf, intermediates, ShownBy::Acceptor, now).map(|()| verified)
    }

    signatures_as_rustls!();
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
        let verified = self.0.verify_client_cert(leaf, intermediates, now);
        let verified = verified.map_err(|error| self.1.explain(error, leaf))?;
        self.1.check(leaf, intermediates, ShownBy::Dialler, now).map(|()| verified)
    }

    signatures_as_rustls!();
}
