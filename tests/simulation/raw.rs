//! Hostile or broken peers: QUIC endpoints that can use bad certificates and send any bytes.

use std::net::SocketAddr;
use std::sync::Arc;

use cluster_quic::simulation::unstable::Network;
use cluster_quic::{ClusterFrame, RemoteTell};
use kit::ed25519::{Ca, Certificate, HOST};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, Connection, ConnectionError, Endpoint, ServerConfig, TokioRuntime,
    TransportConfig,
};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use serde::Serialize;

/// The name of the protocol in the TLS handshake. The functions below take several names, with a space between.
pub(crate) const ALPN: &str = "cluster-quic/1";

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn roots(ca: &Ca) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(ca.root()).unwrap();
    roots
}

fn endpoint(network: &Network, address: SocketAddr, server: Option<ServerConfig>) -> Endpoint {
    let socket = network.socket(address);
    let config = quinn::EndpointConfig::default();
    Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(TokioRuntime)).unwrap()
}

/// Dials a node, with or without a certificate. The node's own certificate must be signed by `ca`.
pub(crate) async fn dial(
    network: &Network,
    from: SocketAddr,
    to: SocketAddr,
    ca: &Ca,
    certificate: Option<&Certificate>,
    alpn: &str,
) -> (Endpoint, Result<Connection, ConnectionError>) {
    let transport = TransportConfig::default();
    dial_with(network, [from, to], ca, certificate, alpn, transport).await
}

/// The same with other QUIC settings, from the first address to the second.
pub(crate) async fn dial_with(
    network: &Network,
    [from, to]: [SocketAddr; 2],
    ca: &Ca,
    certificate: Option<&Certificate>,
    alpn: &str,
    transport: TransportConfig,
) -> (Endpoint, Result<Connection, ConnectionError>) {
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots(ca));
    let mut tls = match certificate.map(Certificate::der) {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = alpn.split(' ').map(Into::into).collect();
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    config.transport_config(Arc::new(transport));
    let endpoint = endpoint(network, from, None);
    let connected = endpoint.connect_with(config, to, HOST).unwrap().await;
    (endpoint, connected)
}

/// Accepts connections at the address `at`, with the given certificate, and drops them. Diallers need a certificate
/// signed by `ca`.
pub(crate) fn listen(
    network: &Network,
    at: SocketAddr,
    ca: &Ca,
    certificate: &Certificate,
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
pub(crate) fn server(
    network: &Network,
    at: SocketAddr,
    ca: &Ca,
    certificate: &Certificate,
    alpn: &str,
) -> Endpoint {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)), provider());
    let (chain, key) = certificate.der();
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain, key)
        .unwrap();
    tls.alpn_protocols = alpn.split(' ').map(Into::into).collect();
    let config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
    endpoint(network, at, Some(config))
}

/// A dialler's greeting, in the form in which it is encoded.
#[derive(Serialize)]
pub(crate) struct Hello {
    pub(crate) cluster: String,
    pub(crate) address: String,
    pub(crate) to: String,
    pub(crate) incarnation: u64,
    pub(crate) session: u64,
    pub(crate) attempt: u64,
    pub(crate) lanes: u8,
    pub(crate) stream_window: u64,
    pub(crate) resume: Option<Resume>,
    pub(crate) extensions: Vec<(u16, Vec<u8>)>,
}

/// The incarnation and session of the node that is greeted, and the next frame that is expected in each lane.
pub(crate) type Resume = ((u64, u64), Vec<(u8, u64)>);

/// Puts a length prefix in front of `body`.
pub(crate) fn framed(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[..], body].concat()
}

/// Returns the bytes of a lane's stream that begins with its first frame.
pub(crate) fn stream(lane: u8, frames: &[u8]) -> Vec<u8> {
    stream_from(lane, 0, frames)
}

/// Returns the bytes of a lane's stream that begins with the frame with the number `first`.
pub(crate) fn stream_from(lane: u8, first: u64, frames: &[u8]) -> Vec<u8> {
    [&[lane][..], &first.to_be_bytes(), frames].concat()
}

/// Returns the frame of a tell.
pub(crate) fn tell_frame(tell: RemoteTell) -> Vec<u8> {
    framed(&ClusterFrame::<()>::RemoteTell(tell).encode().unwrap())
}

/// The number of the first tell lane.
pub(crate) const TELL: u8 = 2;

/// Returns the first bytes of the control lane's stream, with the dialler's greeting.
pub(crate) fn greeting(hello: &Hello) -> Vec<u8> {
    opening(0, hello)
}

fn opening(message: u32, greeting: &Hello) -> Vec<u8> {
    let body = bincode::serde::encode_to_vec((message, greeting), bincode::config::standard());
    stream(0, &framed(&body.unwrap()))
}

/// Returns the bytes of an acknowledgement, for the control lane's stream.
pub(crate) fn ack(lane: u8, next: u64) -> Vec<u8> {
    let ack = bincode::serde::encode_to_vec((2_u32, lane, next), bincode::config::standard());
    framed(&ack.unwrap())
}

/// Opens a stream that stays open, and writes into it. Does nothing if the connection is closed.
pub(crate) async fn write(connection: &Connection, bytes: &[u8]) {
    if let Ok(mut stream) = connection.open_uni().await {
        let _ = stream.write_all(bytes).await;
        // Dropping the stream would end the lane.
        std::mem::forget(stream);
    }
}

/// Sends a tell in the first tell lane. Does nothing if the connection is closed.
pub(crate) async fn tell(connection: &Connection, tell: RemoteTell) {
    write(connection, &stream(TELL, &tell_frame(tell))).await;
}

/// Sends the greeting on the control lane. Does nothing if the connection is closed.
pub(crate) async fn greet(connection: &Connection, hello: &Hello) {
    write(connection, &greeting(hello)).await;
}

/// Accepts the next connection, and answers its greeting with `accepted`.
pub(crate) async fn accept(endpoint: &Endpoint, accepted: &Hello) -> Connection {
    // The node cancels its first dial when it finds no flow stream.
    let (connection, mut control) = loop {
        if let Ok(connection) = endpoint.accept().await.unwrap().await
            && let Ok(control) = connection.accept_uni().await
        {
            break (connection, control);
        }
    };
    control.read_exact(&mut [0; 9]).await.unwrap();
    // Dropping the stream would stop the node's control lane.
    std::mem::forget(control);
    write(&connection, &opening(1, accepted)).await;
    connection
}
