//! Hostile or broken peers: QUIC endpoints that can use bad certificates and send any bytes.

mod link;

use std::net::SocketAddr;
use std::sync::Arc;

use cluster_quic::RemoteTell;
use cluster_quic::raw::ClusterFrame;
use cluster_quic::simulation::unstable::Network;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, Connection, ConnectionError, Endpoint, ServerConfig, TokioRuntime,
    TransportConfig,
};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::WebPkiClientVerifier;
use serde::Serialize;

use crate::HOST;
use crate::ed25519::Ca;
use crate::pki::Leaf;
pub use link::{Flow, Link};

/// The name of the protocol in the TLS handshake. The functions below take several names, with a space between.
pub const ALPN: &str = "cluster-quic/1+flow";

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn roots(ca: &str) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap()).unwrap();
    roots
}

/// Trusts `ca`, which is PEM.
pub fn client_config(ca: &str, certificate: Option<&Leaf>, alpn: &str) -> ClientConfig {
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots(ca));
    let mut tls = match certificate.map(Leaf::der) {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = alpn.split(' ').map(Into::into).collect();
    ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()))
}

/// With a `ca`, which is PEM, diallers need a certificate of it.
pub fn server_config(ca: Option<&str>, certificate: &Leaf, alpn: &str) -> ServerConfig {
    let verifier = ca.map_or_else(WebPkiClientVerifier::no_client_auth, |ca| {
        WebPkiClientVerifier::builder_with_provider(roots(ca).into(), provider()).build().unwrap()
    });
    let (chain, key) = certificate.der();
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .unwrap();
    tls.alpn_protocols = alpn.split(' ').map(Into::into).collect();
    ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()))
}

fn endpoint(network: &Network, address: SocketAddr, server: Option<ServerConfig>) -> Endpoint {
    let socket = network.socket(address);
    let config = quinn::EndpointConfig::default();
    Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(TokioRuntime)).unwrap()
}

/// Dials a node, with or without a certificate. The node's own certificate must be signed by `ca`.
pub async fn dial(
    network: &Network,
    from: SocketAddr,
    to: SocketAddr,
    ca: &Ca,
    certificate: Option<&Leaf>,
    alpn: &str,
) -> (Endpoint, Result<Link, ConnectionError>) {
    let transport = TransportConfig::default();
    dial_with(network, [from, to], ca, certificate, alpn, transport).await
}

/// The same with other QUIC settings, from the first address to the second.
pub async fn dial_with(
    network: &Network,
    [from, to]: [SocketAddr; 2],
    ca: &Ca,
    certificate: Option<&Leaf>,
    alpn: &str,
    transport: TransportConfig,
) -> (Endpoint, Result<Link, ConnectionError>) {
    let mut config = client_config(&ca.pem, certificate, alpn);
    config.transport_config(Arc::new(transport));
    let endpoint = endpoint(network, from, None);
    let connected = endpoint.connect_with(config, to, HOST).unwrap().await;
    (endpoint, connected.map(Link::new))
}

/// Accepts connections at the address `at`, with the given certificate, and drops them. Diallers need a certificate
/// signed by `ca`.
pub fn listen(
    network: &Network,
    at: SocketAddr,
    ca: &Ca,
    certificate: &Leaf,
    alpn: &str,
) -> Endpoint {
    let endpoint = server(network, at, ca, certificate, alpn);
    let accepting = endpoint.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            // Ignore errors here: the test looks at what the dialler reports.
            let _ = incoming.await;
        }
    });
    endpoint
}

/// The same, but the caller accepts the connections.
pub fn server(
    network: &Network,
    at: SocketAddr,
    ca: &Ca,
    certificate: &Leaf,
    alpn: &str,
) -> Endpoint {
    endpoint(network, at, Some(server_config(Some(&ca.pem), certificate, alpn)))
}

/// A dialler's greeting, in the form in which it is encoded.
#[derive(Clone, Serialize)]
pub struct Hello {
    pub cluster: String,
    pub address: String,
    pub to: String,
    pub incarnation: u64,
    pub session: u64,
    pub attempt: u64,
    pub lanes: u8,
    pub stream_window: u64,
    pub resume: Option<Resume>,
    pub extensions: Vec<(u16, Vec<u8>)>,
}

impl Hello {
    /// A valid first hello from `address` to `to`.
    pub fn new(cluster: &str, address: impl ToString, to: impl ToString) -> Self {
        Self {
            cluster: cluster.into(),
            address: address.to_string(),
            to: to.to_string(),
            incarnation: 5,
            session: 0,
            attempt: 1,
            lanes: 4,
            stream_window: 1 << 20,
            resume: None,
            extensions: extensions(),
        }
    }
}

/// All that a node requires. Two of them carry the limits for calls and streams.
fn extensions() -> Vec<(u16, Vec<u8>)> {
    let limits = [1024_u32; 3].map(u32::to_be_bytes).concat();
    (1..=14)
        .map(|id| (id, if matches!(id, 2 | 12) { limits.clone() } else { Vec::new() }))
        .collect()
}

/// The incarnation and session of the node that is greeted, and the next frame that is expected in each lane.
pub type Resume = ((u64, u64), Vec<(u8, u64)>);

pub fn encode(value: impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).unwrap()
}

/// Puts a length prefix in front of `body`.
pub fn framed(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[..], body].concat()
}

/// Returns the bytes of a lane's stream that begins with its first frame.
pub fn stream(lane: u8, frames: &[u8]) -> Vec<u8> {
    stream_from(lane, 0, frames)
}

/// Returns the bytes of a lane's stream that begins with the frame with the number `first`.
pub fn stream_from(lane: u8, first: u64, frames: &[u8]) -> Vec<u8> {
    [&[lane][..], &first.to_be_bytes(), frames].concat()
}

/// Returns the frame of a tell.
pub fn tell_frame(tell: RemoteTell) -> Vec<u8> {
    framed(&ClusterFrame::<()>::RemoteTell(tell).encode().unwrap())
}

/// The number of the first tell lane.
pub const TELL: u8 = 2;

/// Returns the first bytes of the control lane's stream, with the dialler's greeting.
pub fn greeting(hello: &Hello) -> Vec<u8> {
    opening(0, hello)
}

fn opening(message: u32, greeting: &Hello) -> Vec<u8> {
    stream(0, &framed(&encode((message, greeting))))
}

/// Returns the bytes of an acknowledgement, for the control lane's stream.
pub fn ack(lane: u8, next: u64) -> Vec<u8> {
    framed(&encode((2_u32, lane, next)))
}

/// Opens a stream that stays open, and writes into it. Does nothing if the connection is closed.
pub async fn write(connection: &Connection, bytes: &[u8]) {
    if let Ok(mut stream) = connection.open_uni().await {
        let _ = stream.write_all(bytes).await;
        // Dropping the stream would end the lane.
        std::mem::forget(stream);
    }
}

/// Sends a tell in the first tell lane. Does nothing if the connection is closed.
pub async fn tell(connection: &Connection, tell: RemoteTell) {
    write(connection, &stream(TELL, &tell_frame(tell))).await;
}

/// Sends the greeting on the control lane. Does nothing if the connection is closed.
pub async fn greet(connection: &Connection, hello: &Hello) {
    write(connection, &greeting(hello)).await;
}

/// Accepts the next connection whose handshake succeeds, and answers its greeting with `accepted`.
pub async fn accept(endpoint: &Endpoint, accepted: &Hello) -> Link {
    let connection = loop {
        if let Ok(connection) = endpoint.accept().await.unwrap().await {
            break Link::new(connection);
        }
    };
    let mut control = connection.accept_uni().await.unwrap();
    control.read_exact(&mut [0; 9]).await.unwrap();
    // Dropping the stream would stop the node's control lane.
    std::mem::forget(control);
    write(&connection, &opening(1, accepted)).await;
    connection
}
