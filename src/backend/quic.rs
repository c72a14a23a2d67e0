//! The QUIC backend. A node dials and accepts on one UDP port, and if it is set to, over TCP. Each link is a QUIC connection, and each lane
//! is a unidirectional stream.
//!
//! * `settings`, `tls` and `tokens` configure quinn, `dial` races a peer's addresses, and `link` wraps a connection.
//! * `flow` has flow control and stream priorities, and `tasks` steers quinn's driver.
//! * `congestion` and `timestamps` feed the congestion controller.
//! * `path` probes and migrates, `closed_port` notices a dead peer, and `large` chooses the size of packets, which `fillers` changes.
//! * quinn sees one socket for all UDP `ports`, and one for each `tcp` connection, for which `over_tcp` makes endpoints.
//! * `socket` lies under the ports: the system's sockets, and splitting and joining packets.

mod arrivals;
mod bidi;
mod close;
mod closed_port;
mod common;
mod congestion;
mod dial;
mod fillers;
mod flow;
pub(crate) mod lane;
mod large;
pub(crate) mod link;
mod over_tcp;
mod path;
mod ports;
#[cfg(feature = "qlog")]
mod qlog;
mod reset;
mod resolver;
mod settings;
mod socket;
mod tasks;
mod tcp;
mod timestamps;
mod tls;
mod tokens;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    AsyncUdpSocket, ClientConfig, Endpoint, EndpointConfig, ServerConfig, TransportConfig, VarInt,
};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::backend::{Backend, Incoming, LocalPort, Route};
use crate::config::{Config, Tcp};
use crate::error::{AssociationError, BindError};
use crate::identity::{Identity, ShownBy};
use crate::node_state::Present;
use crate::telemetry::event::Carrier;
use crate::util::sync::RwLock;
use crate::wire::address::Address;
use crate::wire::parts::MAX_PACKET;
use close::handshake_error;
use common::Common;
use dial::{Dialler, STARTS_AT_ONCE};
use link::QuicLink;
use over_tcp::{OverTcp, TcpIncoming, carrier_of};
use path::Port;
#[cfg(feature = "custom-socket")]
pub(crate) use ports::SpareSocket;
use ports::{OpenSpare, Ports};
use resolver::Resolver;
use settings::{bind_socket, endpoint_config, transport_config};
pub use settings::{open_socket, use_quic_flow_control};
use socket::{Rejections, canonical, wrap_socket};
use tasks::Tasks;
use tcp::{Listener, Tunnel};

/// While this many handshakes are in flight, a new client must first prove that it receives packets at its
/// address (RFC 9000, section 8.1.2).
const RETRY_ABOVE: usize = 32;

/// How many new connections may wait for their handshake. quinn ignores further ones.
pub(crate) const MAX_INCOMING: usize = 1024;

/// How many bytes quinn buffers for connections that wait for `accept`: for each one, and for all together.
/// Half of the total is for their first packets and keys.
const INCOMING_BUFFER: u64 = 64 * 1024;
pub(crate) const INCOMING_BUFFERS: u64 = 8 * 1024 * 1024;

/// How many bytes another node may send, in all streams together, before its hello is accepted. The hello
/// fits.
pub(crate) const UNADMITTED_WINDOW: u32 = 64 * 1024;

/// How long `close` waits for the last packets of closed connections to leave. quinn would keep each connection
/// for three probe timeouts to answer late packets, but peers that have said goodbye send none.
const LINGER: Duration = Duration::from_millis(200);

/// How long `close` then waits for the tasks of an idle endpoint to end. Each of them has to run once for that.
const FREED: Duration = Duration::from_secs(2);

/// A UDP socket that the caller provides, for
/// [`ClusterTransport::bind_socket`](crate::ClusterTransport::bind_socket).
#[cfg(feature = "custom-socket")]
#[derive(Debug)]
pub struct CustomSocket {
    /// Sends and receives the datagrams. A failed send counts as a lost packet, except for `WouldBlock`: that
    /// packet is sent later.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// The seed of quinn's random numbers. With a fixed seed a simulation can be repeated exactly.
    pub seed: Option<[u8; 32]>,
}

pub(crate) struct QuicBackend {
    /// `None` once closed.
    endpoint: RwLock<Option<Endpoint>>,
    client: RwLock<ClientConfig>,
    /// The settings with which other nodes' connections are accepted. quinn would take those that were valid
    /// when a connection's first packet arrived, but the identity may have changed while the connection waited.
    server: RwLock<Arc<ServerConfig>>,
    common: Arc<Common>,
    /// Each handshake in flight holds a clone.
    handshakes: Arc<()>,
}

impl QuicBackend {
    /// Opens the UDP socket, and returns the node's address. Must be called within a tokio runtime.
    pub(crate) fn bind(config: &Config, identity: &Identity) -> Result<(Self, Address), BindError> {
        let failed = |error| BindError::socket(config.bind, error);
        let (socket, listener) = open_sockets(config).map_err(failed)?;
        let rejections = Arc::default();
        let socket = wrap_socket(socket, &rejections).map_err(failed)?;
        let (mut any_port, buffer) = (config.bind, config.socket_buffer);
        any_port.set_port(0);
        let of_spares = Arc::clone(&rejections);
        let open_spare = move || wrap_socket(bind_socket(any_port, buffer)?, &of_spares);
        Self::on_socket(
            config,
            identity,
            (socket, listener),
            rejections,
            None,
            Some(Box::new(open_spare)),
        )
    }

    fn on_socket(
        config: &Config,
        identity: &Identity,
        (socket, listener): (Arc<dyn AsyncUdpSocket>, Option<Listener>),
        rejections: Arc<Rejections>,
        seed: Option<[u8; 32]>,
        open_spare: Option<OpenSpare>,
    ) -> Result<(Self, Address), BindError> {
        let failed = |error| BindError::socket(config.bind, error);
        let bound = socket.local_addr().map_err(failed)?;
        let own = config.address(bound)?;
        // Before quinn has the socket, which it would not free at once.
        config.check_identity(identity, &own)?;
        for warning in
            config.warnings_with(identity).iter().filter(|w| !config.warnings.contains(w))
        {
            tracing::warn!("{warning}");
        }
        let Parts { mut settings, server, client } = parts(config, identity, bound.port(), seed)?;
        if config.uses_large_packets() {
            let _ = settings.max_udp_payload_size(MAX_PACKET);
        }
        // A process's first random number takes up to 0.1 s. In a handshake that would count as the path's RTT.
        let _ = aws_lc_rs::rand::fill(&mut [0]);
        if config.key_log.is_some() {
            tracing::warn!(
                "TLS key logging is enabled: anyone with that log can decrypt this node's traffic"
            );
        }
        let ports = Ports::new(socket, open_spare, settings.get_max_udp_payload_size() as usize)
            .map_err(failed)?;
        let common = Arc::new(Common {
            config: config.clone(),
            own: own.clone(),
            bound,
            ports: Arc::downgrade(&ports),
            rejections,
            tcp: listener.map(|tcp| OverTcp::start(config, (tcp, bound), server.clone())),
            handshakes: std::array::from_fn(|_| Default::default()),
            resolver: Resolver::new(config.hosts.clone()),
            present: Present::new(identity, &config.policy),
            dial_starts: Semaphore::new(STARTS_AT_ONCE),
            #[cfg(feature = "qlog")]
            qlog: qlog::Qlog::open(config, bound.port())?,
        });
        let tasks = Arc::new(Tasks::new(&ports.listening));
        let endpoint =
            Endpoint::new_with_abstract_socket(settings, Some(server.clone()), ports, tasks);
        let backend = Self {
            endpoint: RwLock::new(Some(endpoint.map_err(failed)?)),
            client: RwLock::new(client),
            server: RwLock::new(Arc::new(server)),
            common,
            handshakes: Arc::default(),
        };
        Ok((backend, own))
    }

    /// Like [`bind`](Self::bind), on a socket that the caller provides.
    #[cfg(feature = "custom-socket")]
    pub(crate) fn bind_socket(
        config: &Config,
        identity: &Identity,
        CustomSocket { socket, seed }: CustomSocket,
        open_spare: Option<OpenSpare>,
    ) -> Result<(Self, Address), BindError> {
        if config.tcp != Tcp::Off {
            let (value, must) = (format!("{:?}", config.tcp), "off with a custom socket".into());
            return Err(crate::error::ConfigError::OutOfRange { field: "tcp", value, must }.into());
        }
        Self::on_socket(config, identity, (socket, None), Arc::default(), seed, open_spare)
    }

    pub(crate) fn present(&self) -> &Arc<Present> {
        &self.common.present
    }

    /// Uses `identity` for all connections made from now on. After an error the old identity stays in use.
    pub(crate) fn renew(&self, identity: &Identity) -> Result<(), BindError> {
        self.common.config.check_identity(identity, &self.common.own)?;
        let Some(endpoint) = self.endpoint() else { return Ok(()) };
        let port = self.common.bound.port();
        // The endpoint keeps its own settings, because peers hold stateless reset tokens that were made with
        // its key.
        let parts = parts(&self.common.config, identity, port, None)?;
        // Locked to the end, so that two renewals at once do not mix.
        let mut server = self.server.write();
        *server = Arc::new(parts.server.clone());
        endpoint.set_server_config(Some(parts.server));
        *self.client.write() = parts.client;
        self.common.present.replace(identity);
        Ok(())
    }

    fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.read().clone()
    }

    /// Prepares another node's connection, which will be accepted with the identity that this node uses now.
    fn take_in(
        &self,
        incoming: quinn::Incoming,
        tcp: Option<(Arc<Tunnel>, oneshot::Sender<()>)>,
    ) -> QuicIncoming {
        // Read the number first. If the identity changes in between, the link counts as made with the old one.
        let made = self.common.present.number();
        let server = Arc::clone(&self.server.read());
        QuicIncoming {
            incoming,
            tcp,
            server,
            made,
            common: Arc::clone(&self.common),
            handshake: Arc::clone(&self.handshakes),
        }
    }
}

/// Opens the UDP socket, and if the node needs one, the TCP listener with the same port number.
fn open_sockets(config: &Config) -> std::io::Result<(std::net::UdpSocket, Option<Listener>)> {
    // The number that the system has chosen for UDP may be taken for TCP.
    let mut retries = if config.bind.port() == 0 { 0..16 } else { 0..0 };
    loop {
        let udp = open_socket(config)?;
        match (config.tcp != Tcp::Off).then(|| Listener::bind(udp.local_addr()?)).transpose() {
            Ok(listener) => return Ok((udp, listener)),
            Err(_) if retries.next().is_some() => {}
            Err(error) => {
                return Err(std::io::Error::new(
                    error.kind(),
                    format!("`tcp` is set, so the same TCP port is needed too: {error}"),
                ));
            }
        }
    }
}

/// quinn's settings for a node.
#[derive(Debug)]
pub struct Parts {
    /// For the whole endpoint: connection ids, stateless resets, the largest datagram.
    pub settings: EndpointConfig,
    /// For connections that other nodes open.
    pub server: ServerConfig,
    /// For connections that this node opens.
    pub client: ClientConfig,
}

/// Makes quinn's settings for a node with this configuration and identity.
///
/// # Errors
/// [`BindError::Identity`] if TLS cannot be set up with the identity.
pub fn parts(
    config: &Config,
    identity: &Identity,
    port: u16,
    seed: Option<[u8; 32]>,
) -> Result<Parts, BindError> {
    let transport = Arc::new(transport_config(config));
    let tls = tls::Configs::new(config, identity)?;
    let mut server = ServerConfig::with_crypto(tls.server);
    server
        .transport_config(Arc::new(unadmitted(config)))
        .validation_token_config(tokens::config())
        .max_incoming(MAX_INCOMING)
        .incoming_buffer_size(INCOMING_BUFFER)
        .incoming_buffer_size_total(INCOMING_BUFFERS / 2);
    let mut client = ClientConfig::new(tls.client);
    client.transport_config(transport);
    let mut settings = endpoint_config(config, identity, port);
    settings.rng_seed(seed);
    Ok(Parts { settings, server, client })
}

/// The transport settings of another node's connection until its hello is accepted.
fn unadmitted(config: &Config) -> TransportConfig {
    let mut transport = transport_config(config);
    transport.receive_window(VarInt::from_u32(UNADMITTED_WINDOW));
    transport
}

impl Backend for QuicBackend {
    type Link = QuicLink;
    type Incoming = QuicIncoming;

    async fn dial(&self, peer: &Address, route: &Route) -> Result<QuicLink, AssociationError> {
        let endpoint = self.endpoint().ok_or(AssociationError::ShuttingDown)?;
        // As in `take_in`.
        let made = self.common.present.number();
        let client = self.client.read().clone();
        let common = Arc::clone(&self.common);
        Dialler { endpoint, port: Port::Listening, carrier: Carrier::Udp, client, made, common }
            .dial(peer, route)
            .await
    }

    async fn records(&self, seed: &Address) -> Result<Vec<Address>, AssociationError> {
        let record =
            |at: SocketAddr| Address::new(seed.system(), at.ip().to_string(), at.port()).ok();
        Ok(self.common.resolve(seed).await?.into_iter().filter_map(record).collect())
    }

    fn is_absent(&self, record: &Address) -> bool {
        let hosts = self.common.config.hosts.as_ref();
        hosts.is_some_and(|hosts| hosts.is_absent(record.host(), record.port()))
    }

    fn spare_port(&self, used: &[LocalPort]) -> Option<LocalPort> {
        let ports = self.common.ports.upgrade().filter(|_| self.common.config.tcp != Tcp::Only)?;
        let used = Vec::from_iter(used.iter().filter_map(|port| Port::of(port).spare().cloned()));
        Some(ports.spare(&used)?)
    }

    async fn accept(&self) -> Option<QuicIncoming> {
        let endpoint = self.endpoint()?;
        loop {
            let over_tcp = async { self.common.tcp.as_ref()?.accept().await };
            let incoming = tokio::select! {
                // The listener limits these, so they cannot starve the others.
                biased;
                Some(TcpIncoming { incoming, tunnel, authenticated }) = over_tcp => {
                    return Some(self.take_in(incoming, Some((tunnel, authenticated))));
                }
                incoming = endpoint.accept() => incoming?,
            };
            let busy = Arc::strong_count(&self.handshakes) > RETRY_ABOVE;
            if busy && !incoming.remote_address_validated() && incoming.may_retry() {
                let _ = incoming.retry();
                continue;
            }
            return Some(self.take_in(incoming, None));
        }
    }

    async fn close(&self) {
        let endpoint = self.endpoint.write().take();
        let Some(endpoint) = endpoint else { return };
        endpoint.close(VarInt::from_u32(0), b"");
        let idle = timeout(LINGER, endpoint.wait_idle()).await.is_ok();
        drop(endpoint);
        if let Some(tcp) = &self.common.tcp {
            tcp.close(LINGER).await;
        }
        Ports::release(&self.common.ports, if idle { FREED } else { Duration::ZERO }).await;
    }
}

pub(crate) struct QuicIncoming {
    incoming: quinn::Incoming,
    /// The sender tells the listener that the handshake is done.
    tcp: Option<(Arc<Tunnel>, oneshot::Sender<()>)>,
    server: Arc<ServerConfig>,
    made: u64,
    common: Arc<Common>,
    handshake: Arc<()>,
}

impl Incoming for QuicIncoming {
    type Link = QuicLink;

    fn remote(&self) -> String {
        canonical(self.incoming.remote_address()).to_string()
    }

    fn origin(&self) -> Option<IpAddr> {
        Some(self.incoming.remote_address().ip().to_canonical())
    }

    fn defer(self) {
        // Without a response the other side soon repeats its first packet (RFC 9002, section 6.2).
        self.incoming.ignore();
    }

    async fn complete(self) -> Result<QuicLink, AssociationError> {
        let Self { incoming, tcp, server, made, common, handshake } = self;
        let (tunnel, authenticated) = tcp.unzip();
        let transport = unadmitted(&common.config);
        let mut server = ServerConfig::clone(&server);
        let carrier = carrier_of(tunnel.as_deref());
        let (path, remote) =
            (common.path(Port::Listening, carrier), canonical(incoming.remote_address()));
        server.transport_config(common.for_connection(transport, &path, "server", remote, carrier));
        let connecting = incoming.accept_with(server.into()).map_err(|e| handshake_error(&e))?;
        let connection = tokio::select! {
            biased;
            connection = connecting => connection.map_err(|e| handshake_error(&e))?,
            // The dialler has given up, as it does when UDP wins. That is no refusal.
            _ = over_tcp::ended(tunnel.as_deref()) => return Err(AssociationError::Superseded),
        };
        drop(handshake);
        let link = QuicLink::new(connection, (path, tunnel), common, made, ShownBy::Dialler)
            .authorize()?;
        authenticated.map(|listener| listener.send(()));
        Ok(link)
    }
}

#[cfg(test)]
mod tests;
