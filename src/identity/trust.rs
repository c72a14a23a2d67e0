//! Reads the certificates of open connections, and checks them against a CA bundle.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::time_provider::TimeProvider;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::crl::Crl;
use super::failure::{CertificateFailure, refused_by_us};
use super::verifier::{AcceptorVerifier, DiallerVerifier, Restrictions, ShownBy};
use super::{Identity, IdentityError, crypto_provider, system_time};
use crate::identity::wall_clock::WallClock;
use crate::wire::address::ANY_HOST;

/// The dates of a certificate chain, and the fingerprint of its first certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// SHA-256 of the certificate in DER.
    pub(crate) fingerprint: [u8; 32],
    pub(crate) not_before: SystemTime,
    /// When the CA bundle accepts the chain for the last time. That is earlier than the certificate's own date if an
    /// intermediate one expires first.
    pub(crate) not_after: SystemTime,
}

impl Certificate {
    /// `None` if the first certificate cannot be read.
    pub(crate) fn read(chain: &[CertificateDer<'_>], by: ShownBy, trust: &Trust) -> Option<Self> {
        let dates = |der: &CertificateDer<'_>| {
            let (_, parsed) = X509Certificate::from_der(der).ok()?;
            let [from, to] = [parsed.validity().not_before, parsed.validity().not_after];
            Some((system_time(from), system_time(to)))
        };
        let (leaf, intermediates) = chain.split_first()?;
        let (not_before, mut not_after) = dates(leaf)?;
        // A valid chain has no more of them.
        for (_, until) in intermediates.iter().take(6).filter_map(dates) {
            // The bundle may not need this one. It may have expired before the others were issued.
            let after = not_before.max(until + Duration::from_secs(1));
            if until < not_after && trust.vouch(chain, by, after).is_err() {
                not_after = until;
            }
        }
        Some(Self { fingerprint: sha256(leaf), not_before, not_after })
    }
}

impl Identity {
    /// Reads a peer's certificate chain.
    pub(crate) fn read(&self, chain: &[CertificateDer<'_>], by: ShownBy) -> Option<Certificate> {
        Certificate::read(chain, by, &self.inner.trust)
    }

    /// Checks a peer's certificate chain against this identity's CA bundle, as a handshake at the time `at`
    /// would do it. So this fails if the CA is no longer in the bundle or has revoked it, but not if a certificate has expired
    /// since then.
    pub(crate) fn vouches_for(
        &self,
        chain: &[CertificateDer<'_>],
        by: ShownBy,
        at: SystemTime,
    ) -> Result<(), CertificateFailure> {
        self.inner.trust.vouch(chain, by, at).map_err(|error| refused_by_us(&error))
    }
}

/// The CAs and CRLs of a CA bundle.
#[derive(Clone)]
pub(super) struct Bundle {
    pub(super) cas: Vec<CertificateDer<'static>>,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) crls: Vec<Arc<Crl>>,
}

/// A bundle, and its verifiers for both sides of a handshake.
pub(crate) struct Trust {
    pub(super) bundle: Bundle,
    pub(super) restrictions: Arc<Restrictions>,
    pub(super) of_diallers: Arc<dyn ClientCertVerifier>,
    pub(super) of_acceptors: Arc<AcceptorVerifier>,
}

// The verifiers never change, and programs may rely on these traits of `Identity`.
impl std::panic::UnwindSafe for Trust {}
impl std::panic::RefUnwindSafe for Trust {}

impl Trust {
    /// `own`: the node's certificate chain.
    pub(super) fn new(bundle: Bundle, own: &[CertificateDer<'_>]) -> Result<Self, IdentityError> {
        let restrictions = Arc::new(Restrictions::new(&bundle.cas, &bundle.crls, own));
        Self::with_provider(bundle, restrictions, &crypto_provider())
    }

    pub(super) fn with_provider(
        bundle: Bundle,
        restrictions: Arc<Restrictions>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, IdentityError> {
        let roots = &bundle.roots;
        let failed = |error: rustls::server::VerifierBuilderError| IdentityError::Configuration {
            detail: error.to_string(),
        };
        let of_diallers =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
                .build();
        let of_acceptors =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
                .build();
        Ok(Self {
            of_diallers: Arc::new(DiallerVerifier(
                of_diallers.map_err(failed)?,
                Arc::clone(&restrictions),
            )),
            of_acceptors: Arc::new(AcceptorVerifier(
                of_acceptors.map_err(failed)?,
                Arc::clone(&restrictions),
            )),
            bundle,
            restrictions,
        })
    }

    /// Whether a handshake at the time `at` would accept the chain.
    pub(super) fn vouch(
        &self,
        chain: &[CertificateDer<'_>],
        by: ShownBy,
        at: SystemTime,
    ) -> Result<(), rustls::Error> {
        let (leaf, intermediates) =
            chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let at = unix_time(at);
        match by {
            ShownBy::Dialler => {
                self.of_diallers.verify_client_cert(leaf, intermediates, at).map(drop)
            }
            ShownBy::Acceptor => self
                .of_acceptors
                .verify_server_cert(leaf, intermediates, &any_host(), &[], at)
                .map(drop),
        }
    }
}

pub(super) fn any_host() -> ServerName<'static> {
    ServerName::try_from(ANY_HOST).expect("a DNS name")
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, bytes).as_ref());
    hash
}

/// Converts a time for rustls, which knows no time before 1970.
fn unix_time(at: SystemTime) -> UnixTime {
    let since = at.duration_since(SystemTime::UNIX_EPOCH);
    UnixTime::since_unix_epoch(since.unwrap_or(Duration::ZERO))
}

/// In a handshake, rustls compares the dates of certificates with this clock.
impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(self.now()))
    }
}
