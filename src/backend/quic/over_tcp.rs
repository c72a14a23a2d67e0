//! Makes QUIC connections on the sockets of the [TCP carrier](super::tcp).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Endpoint, EndpointConfig, ServerConfig};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::socket::missing_route;
use super::tasks::Tasks;
use super::tcp::{Accepted, Listener, Socket, Tunnel, Tunnels};
use crate::config::Config;
use crate::error::AssociationError;
use crate::telemetry::event::Carrier;
use crate::util::standby::cover;
use crate::util::standby::time::sleep;
use crate::util::sync::Mutex;
use crate::wire::tcp::MAX_DATAGRAM;

/// The packets before the end of a TCP connection get so long to be processed, because they may say why it has ended.
const LAST_PACKETS: Duration = Duration::from_millis(20);

/// TCP carries packets of any length, but gossip cannot overtake one that has begun. So only a fast path gets
/// [longer ones](super::large).
pub(super) const PLAIN_PACKET: u16 = 1472;

/// A connection that another node opens over TCP.
pub(super) struct TcpIncoming {
    pub(super) incoming: quinn::Incoming,
    pub(super) tunnel: Arc<Tunnel>,
    pub(super) authenticated: oneshot::Sender<()>,
}

pub(super) struct OverTcp {
    tunnels: Arc<Tunnels>,
    bound: SocketAddr,
    incoming: tokio::sync::Mutex<mpsc::Receiver<TcpIncoming>>,
    listening: Mutex<JoinSet<()>>,
}

impl OverTcp {
    /// `server` only has to read first packets. Each connection is accepted with the present settings.
    pub(super) fn start(
        config: &Config,
        (listener, bound): (Listener, SocketAddr),
        server: ServerConfig,
    ) -> Self {
        let (tunnels, mut listening) = (Arc::<Tunnels>::default(), JoinSet::new());
        let ((accepted, sockets), (begun, incoming)) = (mpsc::channel(1), mpsc::channel(1));
        listening.spawn(cover(listener.run(Arc::clone(&tunnels), config.dial_timeout, accepted)));
        listening.spawn(cover(first_packets(sockets, server, begun)));
        Self { tunnels, bound, incoming: incoming.into(), listening: Mutex::new(listening) }
    }

    /// Cancel-safe.
    pub(super) async fn accept(&self) -> Option<TcpIncoming> {
        self.incoming.lock().await.recv().await
    }

    pub(super) async fn connect(
        &self,
        to: SocketAddr,
    ) -> Result<(Endpoint, Arc<Tunnel>), AssociationError> {
        let connected = async { endpoint(self.tunnels.connect(self.bound, to).await?, None) };
        connected.await.map_err(|error| match missing_route(&error) {
            Some(reason) => AssociationError::NoRoute(reason),
            None => AssociationError::TcpConnect(error.to_string()),
        })
    }

    /// Frees the port, and gives closed connections `linger` for their last packets.
    pub(super) async fn close(&self, linger: Duration) {
        let mut listening = std::mem::take(&mut *self.listening.lock());
        listening.shutdown().await;
        let _ = tokio::time::timeout(linger, self.tunnels.released()).await;
        self.tunnels.close();
    }
}

/// The endpoint lives for as long as its connection.
fn endpoint(socket: Socket, server: Option<ServerConfig>) -> io::Result<(Endpoint, Arc<Tunnel>)> {
    // It has a random reset key. With a shared one it would give out the reset tokens of other endpoints' connections (RFC 9000 §21.11).
    let mut settings = EndpointConfig::default();
    let _ = settings.max_udp_payload_size(MAX_DATAGRAM);
    let (tunnel, tasks) = (Arc::clone(&socket.tunnel), Arc::new(Tasks::default()));
    Ok((Endpoint::new_with_abstract_socket(settings, server, Arc::new(socket), tasks)?, tunnel))
}

async fn first_packets(
    mut sockets: mpsc::Receiver<Accepted>,
    mut server: ServerConfig,
    begun: mpsc::Sender<TcpIncoming>,
) {
    server.max_incoming(1);
    let mut tasks = JoinSet::new();
    while let Some(Accepted { socket, authenticated }) = sockets.recv().await {
        while tasks.try_join_next().is_some() {}
        let Ok((endpoint, tunnel)) = endpoint(socket, Some(server.clone())) else {
            continue;
        };
        let begun = begun.clone();
        tasks.spawn(cover(async move {
            tokio::select! {
                biased;
                _ = tunnel.ended() => {}
                (Some(incoming), Ok(slot)) = async { (endpoint.accept().await, begun.reserve().await) } => {
                    slot.send(TcpIncoming { incoming, tunnel: Arc::clone(&tunnel), authenticated });
                }
            }
        }));
    }
}

pub(super) fn carrier_of(tunnel: Option<&Tunnel>) -> Carrier {
    tunnel.map_or(Carrier::Udp, |_| Carrier::Tcp)
}

/// Waits until a connection's TCP connection has ended. Never returns for one over UDP.
pub(super) async fn ended(tunnel: Option<&Tunnel>) -> AssociationError {
    let Some(tunnel) = tunnel else { return std::future::pending().await };
    let reason = tunnel.ended().await;
    sleep(LAST_PACKETS).await;
    reason
}
