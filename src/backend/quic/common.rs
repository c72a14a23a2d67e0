//! What all dials and links of a node share: its configuration, its present identity and its ports.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};

use quinn::TransportConfig;
use tokio::sync::{Notify, Semaphore};

use super::congestion::Factory;
use super::large::Policy;
use super::over_tcp::{OverTcp, PLAIN_PACKET};
use super::path::{Path, Port};
use super::ports::Ports;
use super::resolver::Resolver;
use super::settings::allow_large_packets;
use super::socket::Rejections;
use crate::config::Config;
use crate::error::AssociationError;
use crate::node_state::Present;
use crate::telemetry::event::Carrier;
use crate::wire::address::Address;

pub(super) struct Common {
    pub(super) config: Config,
    /// The node's address, which its certificate must cover.
    pub(super) own: Address,
    /// Of the listening socket.
    pub(super) bound: SocketAddr,
    /// Cannot be upgraded any more once quinn has released them.
    pub(super) ports: Weak<Ports>,
    pub(super) rejections: Arc<Rejections>,
    /// `None` if the setting is off.
    pub(super) tcp: Option<OverTcp>,
    /// Counts accepted handshakes, by the last byte of their certificate's signature. A collision costs a probe.
    pub(super) handshakes: [Handshakes; 256],
    pub(super) resolver: Resolver,
    pub(super) present: Arc<Present>,
    /// A dial holds a permit while it starts its handshake, and not while it waits for the peer.
    pub(super) dial_starts: Semaphore,
    #[cfg(feature = "qlog")]
    pub(super) qlog: Option<super::qlog::Qlog>,
}

/// The handshakes that this node has accepted from some peers.
#[derive(Default)]
pub(super) struct Handshakes {
    pub(super) count: AtomicU32,
    pub(super) changed: Notify,
}

impl Common {
    pub(super) async fn resolve(
        &self,
        peer: &Address,
    ) -> Result<Vec<SocketAddr>, AssociationError> {
        if !self.config.dial_at.is_empty() {
            return Ok(self.config.dial_at.clone());
        }
        // A little less than a dial may take, so that its error says that the name server has not responded.
        self.resolver.resolve(peer, Some(self.bound), self.config.dial_timeout * 9 / 10).await
    }

    /// The path of a new connection.
    pub(super) fn path(&self, port: Port, carrier: Carrier) -> Arc<Path> {
        let is_tcp = carrier == Carrier::Tcp;
        let max_plain = if is_tcp { PLAIN_PACKET } else { self.config.max_udp_payload };
        Path::new(port, Policy::new(max_plain, self.config.large_packets_from, is_tcp))
    }

    /// Completes the settings of one connection: its path, and a qlog file if the node writes them.
    #[cfg_attr(not(feature = "qlog"), expect(unused_variables))]
    pub(super) fn for_connection(
        &self,
        mut transport: TransportConfig,
        path: &Arc<Path>,
        role: &str,
        peer: SocketAddr,
        carrier: Carrier,
    ) -> Arc<TransportConfig> {
        if carrier == Carrier::Tcp {
            transport.mtu_discovery_config(None).initial_mtu(PLAIN_PACKET);
        }
        if self.config.uses_large_packets() {
            allow_large_packets(&mut transport);
        }
        transport.congestion_controller_factory(Factory::new(&self.config, Arc::clone(path)));
        #[cfg(feature = "qlog")]
        transport
            .qlog_stream(self.qlog.as_ref().and_then(|qlog| qlog.stream(role, &peer.to_string())));
        Arc::new(transport)
    }
}
