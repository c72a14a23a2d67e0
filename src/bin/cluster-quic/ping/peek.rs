//! Fetches a node's certificate when no association is possible. It starts a TLS handshake and breaks it off as
//! soon as the certificate arrives, so the node is never trusted and no data is exchanged.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint};
use rustls::DigitallySignedStruct;
use rustls::SignatureScheme;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::time::timeout;

use crate::visitor::any;

/// The library's protocol name. Without it the node would break the handshake off first.
const ALPN: &[u8] = b"cluster-quic/1+flow";

/// Returns the certificate (DER) that the server at `to` shows for `host`, if it shows one.
pub(super) async fn certificate(to: SocketAddr, host: &str, limit: Duration) -> Option<Vec<u8>> {
    let seen = Arc::new(Look { seen: Mutex::default() });
    let mut tls = rustls::ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&seen) as Arc<dyn ServerCertVerifier>)
        .with_no_client_auth();
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).ok()?));
    let endpoint = Endpoint::client(SocketAddr::new(any(&[to]), 0)).ok()?;
    // This always fails, because the verifier refuses the certificate.
    let _ = timeout(limit, endpoint.connect_with(config, to, host).ok()?).await;
    let _ = timeout(Duration::from_millis(200), endpoint.wait_idle()).await;
    seen.seen.lock().take()
}

/// A verifier that remembers the certificate and refuses it.
#[derive(Debug)]
struct Look {
    seen: Mutex<Option<Vec<u8>>>,
}

impl ServerCertVerifier for Look {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        *self.seen.lock() = Some(end_entity.to_vec());
        Err(rustls::Error::General("looked at, and not trusted".into()))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("never trusted".into()))
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("never trusted".into()))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}
