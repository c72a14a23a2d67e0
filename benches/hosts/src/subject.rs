//! The transports that are compared.

mod grpc;
mod ours;
mod tcp;
mod typed;

use std::net::SocketAddr;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use harness::Subject;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::rustls::crypto::aws_lc_rs;

pub(crate) use self::grpc::Tonic;
pub(crate) use self::ours::{Ours, config};
pub(crate) use self::tcp::Tcp;
use crate::control::{Api, Setup, Shape};
use crate::meter;

/// The size of a small message, and of every response.
pub(crate) const SMALL: usize = 64;
/// A byte stream is written and read in pieces of this size.
pub(crate) const CHUNK: usize = 64 * 1024;
const TARGET_PATH: &str = "/user/target-00";

/// A node's end of a transport. It makes the [`Subject`]s that send tells, and adds streams, calls and gossip to them.
pub(crate) trait Transport: Sized + Send + Sync + 'static {
    type Connection: Subject;

    /// Starts a node that responds to calls, and reports all else to the [`meter`].
    fn listen(setup: &Setup) -> Result<(Self, SocketAddr)>;

    /// Returns after the handshake.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = Result<Self::Connection>> + Send;

    /// Handles for so many tasks. TCP has one, whose messages follow each other without a pause.
    fn share(to: Self::Connection, _tasks: usize) -> Vec<Self::Connection> {
        vec![to]
    }

    /// Sends without end, as fast as backpressure permits.
    fn send_stream(to: Self::Connection) -> impl Future<Output = Result<()>> + Send + 'static;

    fn caller(to: Self::Connection) -> impl Caller;

    /// tonic serves from the start.
    fn serve_typed(&self) -> Result<()> {
        Ok(())
    }

    /// Sends a topic's messages or reads a feed without end, or returns a method's calls per second.
    fn typed(
        &self,
        _to: Self::Connection,
        _api: Api,
        _shape: Shape,
    ) -> impl Future<Output = Result<f64>> + Send + 'static {
        async { Err(anyhow!("it has no typed messages")) }
    }

    /// The baselines have no gossip.
    fn start_gossip(_to: &[Self::Connection], _sender: u8) {}
}

/// Clones share one connection.
pub(crate) trait Caller: Clone + Send + Sync + 'static {
    fn request(&self, request: Bytes) -> impl Future<Output = Result<Bytes>> + Send;
}

/// Proves that the whole request arrived.
pub(crate) fn response(request: &[u8]) -> [u8; SMALL] {
    let mut response = [request.last().copied().unwrap_or(0); SMALL];
    response[..8].copy_from_slice(&(request.len() as u64).to_le_bytes());
    response
}

/// Gives the baselines our cipher suite. rustls would choose AES-256, which is slower.
pub(crate) fn install_crypto() -> Result<()> {
    let [ours, _] = cluster_quic::Identity::first_choices();
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.retain(|suite| format!("{:?}", suite.suite()) == ours);
    provider.install_default().map_err(|_| anyhow!("rustls already has a crypto provider"))
}

async fn write_stream(mut stream: impl AsyncWrite + Unpin) -> Result<()> {
    let chunk = vec![0x5a; CHUNK];
    loop {
        stream.write_all(&chunk).await?;
    }
}

async fn read_stream(mut stream: impl AsyncRead + Unpin) -> std::io::Result<()> {
    let mut chunk = vec![0; CHUNK];
    while let bytes @ 1.. = stream.read(&mut chunk).await? {
        meter::record_stream(bytes);
    }
    Ok(())
}
