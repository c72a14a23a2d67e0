//! What all dials and links of a node share: its configuration, its present identity and its ports.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::TransportConfig;
use tokio::sync::Semaphore;

use super::flow::WindowBudget;
use super::port::{Port, Spares};
use super::resolver::Resolver;
use crate::address::Address;
use crate::config::Config;
use crate::error::AssociationError;
use crate::node::Present;

pub(super) struct Common {
    pub(super) config: Config,
    pub(super) window_budget: WindowBudget,
    /// The node's address, which its certificate must cover.
    pub(super) own: Address,
    /// Of the listening socket.
    pub(super) bound: SocketAddr,
    /// `None` on a socket of the caller's.
    pub(super) spares: Option<Spares>,
    pub(super) resolver: Resolver,
    pub(super) present: Arc<Present>,
    /// A dial holds a permit while it starts its handshake, and not while it waits for the peer.
    pub(super) dial_starts: Semaphore,
    #[cfg(feature = "qlog")]
    pub(super) qlog: Option<super::qlog::Qlog>,
}

impl Common {
    pub(super) async fn resolve(
        &self,
        peer: &Address,
    ) -> Result<Vec<SocketAddr>, AssociationError> {
        // A little less than a dial may take, so that its error says that the name server has not responded.
        self.resolver.resolve(peer, Some(self.bound), self.config.dial_timeout * 9 / 10).await
    }

    pub(super) fn spare_port(&self, avoid: Option<u16>) -> Option<Arc<Port>> {
        let spare = self.spares.as_ref()?.get(&self.config, &self.present.identity(), avoid);
        spare.inspect_err(|error| tracing::debug!(%error, "cannot open a spare UDP port")).ok()
    }

    /// Adds a qlog file to the settings of a connection, if the node writes them.
    #[cfg_attr(not(feature = "qlog"), expect(unused_mut, unused_variables))]
    pub(super) fn logged(
        &self,
        mut transport: TransportConfig,
        role: &str,
        peer: SocketAddr,
    ) -> Arc<TransportConfig> {
        #[cfg(feature = "qlog")]
        transport
            .qlog_stream(self.qlog.as_ref().and_then(|qlog| qlog.stream(role, &peer.to_string())));
        Arc::new(transport)
    }
}
