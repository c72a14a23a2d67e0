//! A node's identity: its certificate, its private key, and the CAs that it trusts.
//!
//! Every connection uses mutual TLS 1.3: each side shows a certificate, and checks the other's against its own
//! CA bundle. No setting turns that off.
//!
//! * Loading: `files` and `pem` read, `load`, `bundle` and `crl` parse, and `validate` checks. `replace` changes what
//!   an identity trusts.
//! * Verifying a peer: `verifier` adds `revocation` and `spiffe` to rustls, and `trust` checks open connections again.
//!   `peer` and `allow_list` decide by the `peer_identity` who may join.
//! * Reading certificates: `name`, `distinguished_name` and `issuers`, and for their dates `expiry` and `wall_clock`.
//! * Explaining faults: `error`, `faults` and `report` for our own files, and `failure` and `diagnosis` for a
//!   handshake. `redact` keeps keys out of the texts.
//! * `dev_certs` is the development CA, `secret` derives a CA from a cluster secret, `secret_ca` recognises that,
//!   `provider` is the default cryptography, and `key_log` records TLS secrets.

pub(crate) mod allow_list;
mod bundle;
mod crl;
pub(crate) mod dev_certs;
mod diagnosis;
mod distinguished_name;
pub(crate) mod error;
mod expiry;
mod failure;
pub(crate) mod faults;
pub(crate) mod files;
mod issuers;
mod key_log;
mod load;
mod name;
pub(crate) mod peer;
mod peer_identity;
pub(crate) mod pem;
mod provider;
pub(crate) mod redact;
mod replace;
pub(crate) mod report;
mod revocation;
mod secret;
mod secret_ca;
mod spiffe;
#[cfg(test)]
mod tests;
mod trust;
mod validate;
mod verifier;
pub(crate) mod wall_clock;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use x509_parser::time::ASN1Time;

pub use error::IdentityError;
pub(crate) use expiry::Warnings;
pub use failure::{CertificateFailure, CertificateProblem, Side};
pub(crate) use failure::{classify, has_expired};
pub use key_log::KeyLog;
pub(crate) use load::Pem;
pub use name::NameMismatch;
pub(crate) use name::{bare_host, verify_peer_name};
pub use peer_identity::{Naming, PeerIdentity};
use provider::crypto_provider;
pub use secret::ClusterSecret;
use trust::Trust;
pub(crate) use trust::{Certificate, sha256};
pub(crate) use verifier::ShownBy;

use crate::identity::wall_clock::WallClock;

/// What messages call the three files.
pub(crate) const ROLES: [&str; 3] = ["certificate chain", "private key", "CA bundle"];

/// A node's certificate chain, the private key of its certificate, and the CA certificates that it trusts.
///
/// A node uses the same certificate to accept connections and to dial. The certificate must name the hosts
/// under which other nodes dial this one (subject alternative names). If it limits its extended key usage, it
/// must allow both server and client authentication.
///
/// Loading an identity verifies the certificate as a peer with the same bundle would, with one exception: the issuing CA need
/// not be in the bundle. It may be missing while a cluster moves from one CA to another.
///
/// A CA is trusted for as long as it is in the bundle, even after the CA's own certificate has expired. To end
/// the trust, take it out of the bundle.
///
/// Clones share one copy. `Debug` shows the names, the expiry date and the fingerprint, never the
/// key.
///
/// # How CRLs apply
///
/// * Every CRL in the bundle applies, even after its next update is due. A CA without a CRL revokes nothing.
/// * A CRL applies to the CA whose name matches the CRL's issuer, compared as in RFC 5280, section 7.1. If several CA certificates
///   under the same root have that name, the key of any of them may sign the CRL. So an intermediate CA with a new key can revoke
///   certificates that it issued with its old key.
/// * If an intermediate CA's certificate is revoked, the node refuses the certificates under that CA. The exception is a reissued CA
///   certificate: the node ignores the revocation if the same parent CA has issued a replacement with the same name, key and
///   constraints. The node must know the replacement, for example from its bundle or from the peer's chain. The replacement must be
///   valid, and its validity must not begin before that of the revoked certificate. If the replacement's constraints differ, remove the
///   revoked certificate from the bundle and from the chains. If the CA's key is compromised, revoke all certificates for that key.
/// * Put the CA that signs the CRL, and the CAs above it, into the bundle. A signer that is not a CA is unsupported.
/// * A bundle is refused if a CRL in it is damaged, is indirect, or has a wrong signature, or if an unreadable part may be a CRL. A running
///   node then keeps its previous bundle, and adds the intact CRLs. A CRL of a CA that the node does not know causes a warning.
/// * Removing a CRL from an intact bundle lifts its revocations. That causes an `IdentityWarning`, unless a newer CRL replaces it.
#[derive(Clone)]
pub struct Identity {
    inner: Arc<Inner>,
}

struct Inner {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    trust: Trust,
    findings: bundle::Findings,
    own: PeerIdentity,
    warnings: Vec<String>,
    names: Vec<String>,
    certificate: Certificate,
    /// If the certificate was issued from one.
    secret: Option<ClusterSecret>,
}

impl Identity {
    /// Loads an identity from three PEM files.
    ///
    /// - `certificate_chain`: the node's own certificate first, then the intermediate
    ///   certificates that lead to the CA, if there are any. The CA itself is not needed.
    /// - `private_key`: the one private key of the first certificate, unencrypted; PKCS #8
    ///   (`PRIVATE KEY`), SEC 1 (`EC PRIVATE KEY`) or PKCS #1 (`RSA PRIVATE KEY`).
    /// - `ca_bundle`: one or more CA certificates. A peer is accepted if any of them issued its
    ///   certificate, and no revocation list in this file (PEM or DER) names it.
    ///
    /// A file may have up to 16 MiB. The parser tolerates byte order marks, UTF-16, indentation, lost or escaped line breaks,
    /// and a file that is itself encoded in base64. The bundle is refused if a part that cannot be read may be a CRL.
    /// Other such parts are logged, and listed by [`warnings`](Self::warnings).
    ///
    /// The files are read once. To reload them when they change, use [`ClusterTransport::watch_identity`].
    ///
    /// [`ClusterTransport::watch_identity`]: crate::ClusterTransport::watch_identity
    ///
    /// # Errors
    ///
    /// [`IdentityError`] says which file is at fault, what is wrong with it and, where that helps,
    /// what to do.
    pub fn from_pem_files(
        certificate_chain: impl AsRef<Path>,
        private_key: impl AsRef<Path>,
        ca_bundle: impl AsRef<Path>,
    ) -> Result<Self, IdentityError> {
        let mut chain = Pem::read(ROLES[0], certificate_chain.as_ref())?;
        let mut key = Pem::read(ROLES[1], private_key.as_ref())?;
        let mut ca_bundle = Pem::read(ROLES[2], ca_bundle.as_ref())?;
        Self::load([&mut chain, &mut key, &mut ca_bundle], SystemTime::now())
    }

    /// Loads an identity from PEM text in memory; the three arguments hold what the three files of
    /// [`from_pem_files`](Self::from_pem_files) hold.
    ///
    /// # Errors
    ///
    /// The same as for files, except [`IdentityError::Read`].
    pub fn from_pem(chain: &[u8], key: &[u8], ca_bundle: &[u8]) -> Result<Self, IdentityError> {
        let texts = [chain, key, ca_bundle];
        let mut files = [0, 1, 2].map(|n| Pem::in_memory(ROLES[n], texts[n]));
        Self::load(files.each_mut(), SystemTime::now())
    }

    /// Warnings about the three files, each with the file's name and a remedy. A warning reports a part that cannot be read, a
    /// CRL from an unknown CA, or a CA that can issue this node's SPIFFE ID but may belong to another trust domain.
    pub fn warnings(&self) -> &[String] {
        &self.inner.warnings
    }

    /// Runs the TLS handshake between two nodes with this identity, in memory.
    ///
    /// # Errors
    /// Says why the two nodes would refuse each other. Unlike loading an identity, this check fails if the bundle lacks the CA
    /// that issued the certificate.
    pub fn check_handshake(&self) -> Result<(), CertificateFailure> {
        let handshake = || {
            let clock = WallClock::default();
            let general = |error: IdentityError| rustls::Error::General(error.to_string());
            let client = Arc::new(self.client_config(&[], &clock, None).map_err(general)?);
            let server = Arc::new(self.server_config(&[], &clock, None).map_err(general)?);
            let mut sides: [rustls::Connection; 2] = [
                ClientConnection::new(client, trust::any_host())?.into(),
                ServerConnection::new(server)?.into(),
            ];
            while sides.iter().any(|side| side.is_handshaking()) {
                let failed = |error: std::io::Error| rustls::Error::General(error.to_string());
                let mut flight = Vec::new();
                while sides[0].write_tls(&mut flight).map_err(failed)? > 0 {}
                let mut flight = &flight[..];
                while !flight.is_empty() {
                    sides[1].read_tls(&mut flight).map_err(failed)?;
                    sides[1].process_new_packets()?;
                }
                sides.reverse();
            }
            Ok(())
        };
        handshake().map_err(|error| failure::refused_by_us(&error))
    }

    /// The warnings that apply if peers are admitted by their SPIFFE IDs, and that this identity does not have anyway.
    pub(crate) fn spiffe_warnings(&self) -> &[String] {
        &self.inner.findings.unattributed_cas
    }

    /// What peers see of this identity.
    pub(crate) fn as_peer(&self) -> &PeerIdentity {
        &self.inner.own
    }

    /// The host names and IP addresses that the certificate covers, as written in it (a wildcard
    /// stays `*.example.com`; an IPv6 address has no brackets). Empty only if it names a URI instead.
    pub fn names(&self) -> &[String] {
        &self.inner.names
    }

    /// Checks that the certificate covers `host`.
    pub(crate) fn covers(&self, host: &str) -> Result<(), NameMismatch> {
        verify_peer_name(&self.inner.chain, host)
    }

    /// When the node's certificate expires. Peers refuse new connections from then on.
    pub fn not_after(&self) -> SystemTime {
        self.inner.certificate.not_after
    }

    /// SHA-256 of the node's certificate (DER) as 64 lower-case hex digits, without colons.
    pub fn fingerprint(&self) -> String {
        hex(&self.inner.certificate.fingerprint)
    }

    /// The node's own certificate, in DER.
    pub(crate) fn certificate_der(&self) -> &[u8] {
        &self.inner.chain[0]
    }

    /// The node's own certificate.
    pub(crate) fn certificate(&self) -> Certificate {
        self.inner.certificate
    }

    /// The cipher suite and the key exchange that a dial offers first. quinn does not report the negotiated ones.
    #[doc(hidden)]
    pub fn first_choices() -> [String; 2] {
        let provider = crypto_provider();
        let suite = provider.cipher_suites.first().map(|suite| format!("{:?}", suite.suite()));
        let group = provider.kx_groups.first().map(|group| format!("{:?}", group.name()));
        [suite, group].map(Option::unwrap_or_default)
    }

    /// The TLS settings for accepting connections.
    pub(crate) fn server_config(
        &self,
        alpn: &[&[u8]],
        clock: &WallClock,
        provider: Option<&Arc<CryptoProvider>>,
    ) -> Result<ServerConfig, IdentityError> {
        let (provider, trust) = self.trust_with(provider)?;
        let mut config = ServerConfig::builder_with_details(provider, Arc::new(clock.clone()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(configuration)?
            .with_client_cert_verifier(trust.of_diallers)
            .with_single_cert(self.inner.chain.clone(), self.inner.key.clone_key())
            .map_err(configuration)?;
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        // No session is resumed, because a resumed session does not check the certificates again. One may have
        // expired, or its CA may no longer be in the bundle.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.max_early_data_size = 0;
        Ok(config)
    }

    /// The TLS settings for dialling.
    pub(crate) fn client_config(
        &self,
        alpn: &[&[u8]],
        clock: &WallClock,
        provider: Option<&Arc<CryptoProvider>>,
    ) -> Result<ClientConfig, IdentityError> {
        let ((provider, trust), clock) = (self.trust_with(provider)?, Arc::new(clock.clone()));
        let mut config = ClientConfig::builder_with_details(provider, clock)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(configuration)?
            .dangerous()
            .with_custom_certificate_verifier(trust.of_acceptors)
            .with_client_auth_cert(self.inner.chain.clone(), self.inner.key.clone_key())
            .map_err(configuration)?;
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        Ok(config)
    }

    /// Checks that peers with the same `provider` could verify this node's chain.
    pub(crate) fn check_provider(
        &self,
        provider: &Arc<CryptoProvider>,
        now: SystemTime,
    ) -> Result<(), IdentityError> {
        let vouch = |trust: &Trust| trust.vouch(&self.inner.chain, ShownBy::Acceptor, now);
        let (_, trust) = self.trust_with(Some(provider))?;
        match vouch(&trust) {
            Err(error) if vouch(&self.inner.trust).is_ok() => Err(IdentityError::Configuration {
                detail: format!(
                    "the crypto provider cannot verify this node's certificate chain: {error}"
                ),
            }),
            _ => Ok(()),
        }
    }

    /// The application's `provider` or else the default one, and verifiers that accept only its signature algorithms.
    fn trust_with(
        &self,
        provider: Option<&Arc<CryptoProvider>>,
    ) -> Result<(Arc<CryptoProvider>, Trust), IdentityError> {
        let provider = provider.map_or_else(crypto_provider, Arc::clone);
        let Trust { bundle, restrictions, .. } = &self.inner.trust;
        let trust = Trust::with_provider(bundle.clone(), Arc::clone(restrictions), &provider)?;
        Ok((provider, trust))
    }

    /// Derives 32 secret bytes from the private key. They are the same after a restart, and different for each
    /// `label`.
    ///
    /// This is HKDF-SHA256 (RFC 5869) of the private key's DER, with `label` as info.
    pub(crate) fn derive_secret(&self, label: &str) -> [u8; 32] {
        derive(self.inner.key.secret_der(), label)
    }

    /// Loads an identity and checks its certificate. The certificate's dates are compared with `now`.
    pub(crate) fn load(mut files: [&mut Pem; 3], now: SystemTime) -> Result<Self, IdentityError> {
        let validate = |files: &[&mut Pem; 3]| {
            let files = files.each_ref().map(|file| Some(&**file));
            validate::validate(files, now).map_err(faults::Faults::first)
        };
        let error = match validate(&files) {
            Ok(inner) => return Ok(Self::logged(inner)),
            Err(error) => error,
        };
        // Strict PEM ignores an indented block, for example. If the files work without it, they must still load.
        let differs = files.each_mut().map(|file| file.swap_strict()).contains(&true);
        let Some(Ok(mut inner)) = differs.then(|| validate(&files)) else {
            files.iter_mut().for_each(|file| _ = file.swap_strict());
            return Err(error);
        };
        let warning = format!("blocks that are not strict PEM are ignored: {error}");
        inner.findings.damage.insert(0, warning.clone());
        inner.warnings.insert(0, warning);
        Ok(Self::logged(inner))
    }

    fn logged(inner: Inner) -> Self {
        for warning in inner.warnings.iter().chain(&inner.findings.expired_cas) {
            tracing::warn!("{warning}");
        }
        Self { inner: Arc::new(inner) }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("names", &self.inner.names)
            .field("not_after", &format_args!("{}", iso_utc(self.not_after())))
            .field("fingerprint", &format_args!("{}", self.fingerprint()))
            .finish_non_exhaustive()
    }
}

/// When a new certificate begins. That is never before 1970, where a host without a clock starts, because webpki refuses such a date.
fn backdated(now: SystemTime, by: std::time::Duration) -> SystemTime {
    now.checked_sub(by).unwrap_or(now).max(SystemTime::UNIX_EPOCH)
}

/// Converts a certificate's date. One before 1601 becomes the start of that year, because Windows has no earlier `SystemTime`.
pub fn system_time(date: ASN1Time) -> SystemTime {
    const YEAR_1601: i64 = -11_644_473_600;
    let seconds = date.timestamp().max(YEAR_1601);
    let distance = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

/// `YYYY-MM-DD HH:MM UTC`, rounded down to the minute.
pub(crate) fn iso_utc(at: SystemTime) -> String {
    let at = time::OffsetDateTime::from(at);
    format!("{} {:02}:{:02} UTC", at.date(), at.hour(), at.minute())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

// Never change this, because that would change the derived secrets of every node.
const DERIVATION_SALT: &[u8] = b"cluster-quic derived secret v1";

fn derive(key: &[u8], label: &str) -> [u8; 32] {
    let (mut secret, info) = ([0; 32], [label.as_bytes()]);
    let key = Salt::new(HKDF_SHA256, DERIVATION_SALT).extract(key);
    let filled = key.expand(&info, HKDF_SHA256).and_then(|okm| okm.fill(&mut secret));
    filled.expect("one block is not too long");
    secret
}

fn configuration(error: rustls::Error) -> IdentityError {
    IdentityError::Configuration { detail: error.to_string() }
}
