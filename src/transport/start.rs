//! Starts a node, over QUIC or in process.

use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;

use super::renewal::warn_of_own;
use super::runtime::{OwnRuntime, end_with_runtime, runtime, start_standby, watch_runtime};
use super::{ClusterTransport, IN_PROCESS_PORT, Inner};
use crate::backend::in_process::{InProcessBackend, InProcessNetwork};
use crate::backend::quic::QuicBackend;
use crate::config::{Config, Runtime};
use crate::connection::hub::Hub;
use crate::error::{BindError, ConfigError};
use crate::identity::Identity;
use crate::messaging::handlers::Handlers;
use crate::node_state::{FeedTurns, Identities, NodeState};
use crate::peer::inbound::activity::MadeIn;
use crate::wire::address::Address;

impl ClusterTransport {
    /// Starts a node that speaks QUIC on the configured UDP socket, with `identity`'s certificate.
    ///
    /// The node accepts connections at once. Incoming tells wait until you set the first tell handler, and gossip until you set
    /// the first gossip handler. Calls and streams that have no handler yet are refused, unless you configure
    /// [`defer_serving`](crate::ConfigBuilder::defer_serving).
    ///
    /// ```
    /// use cluster_quic::{ClusterTransport, Config, DevCa, Method};
    ///
    /// const DOUBLE: Method<u32, u32> = Method::new("demo/double");
    ///
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let identity = DevCa::new("demo")?.identity(&["127.0.0.1"])?; // in production: from files
    /// let config = Config::builder("demo").build()?;
    /// let a = ClusterTransport::bind(config.clone(), &identity)?;
    /// let b = ClusterTransport::bind(config, &identity)?;
    /// DOUBLE.serve(&b, |_from, n| async move { Ok(2 * n) })?;
    /// assert_eq!(DOUBLE.call(&a, b.address(), &21).await?, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`BindError`]: the port is in use, the advertised address cannot be dialled, the certificate does not cover
    /// that address, or there is no tokio runtime.
    #[doc(alias = "listen")]
    pub fn bind(config: Config, identity: &Identity) -> Result<Self, BindError> {
        Self::over_quic(config, identity, |config, identity| {
            // From here on the socket's task keeps it alive.
            let _standby = start_standby(config);
            QuicBackend::bind(config, identity)
        })
    }

    /// Like [`bind`](Self::bind), but over a socket of your own: a simulated network, or a socket that counts
    /// or filters packets. [`ConfigBuilder::bind`](crate::ConfigBuilder::bind) is not used. Under tokio's
    /// paused clock the whole node runs in simulated time.
    ///
    /// # Errors
    /// As for [`bind`](Self::bind).
    #[cfg(feature = "custom-socket")]
    pub fn bind_socket(
        config: Config,
        identity: &Identity,
        socket: crate::backend::quic::CustomSocket,
    ) -> Result<Self, BindError> {
        Self::over_quic(config, identity, |config, identity| {
            QuicBackend::bind_socket(config, identity, socket, None)
        })
    }

    /// Like [`bind_socket`](Self::bind_socket), but lets a connection migrate to another local port when the network drops its
    /// UDP flow, as it can with [`bind`](Self::bind).
    ///
    /// `open_spare` must return a socket like the first one, on an unused port. The node holds up to eight spare sockets, and
    /// drops those that no connection uses.
    ///
    /// # Errors
    /// As for [`bind`](Self::bind).
    #[cfg(feature = "custom-socket")]
    pub fn bind_socket_with_spares(
        config: Config,
        identity: &Identity,
        socket: crate::backend::quic::CustomSocket,
        open_spare: impl Fn() -> crate::backend::quic::SpareSocket + Send + Sync + 'static,
    ) -> Result<Self, BindError> {
        Self::over_quic(config, identity, |config, identity| {
            QuicBackend::bind_socket(config, identity, socket, Some(Box::new(open_spare)))
        })
    }

    fn over_quic(
        config: Config,
        identity: &Identity,
        bind: impl FnOnce(&Config, &Identity) -> Result<(QuicBackend, Address), BindError>,
    ) -> Result<Self, BindError> {
        let config = config.with_current_memory();
        let (runtime, own) = runtime(&config)?;
        let entered = runtime.enter();
        let (backend, address) = bind(&config, identity)?;
        drop(entered);
        let (present, backend) = (Arc::clone(backend.present()), Arc::new(backend));
        let weak = Arc::downgrade(&backend);
        let renew = move |identity: &Identity| {
            weak.upgrade().map_or(Ok(()), |backend| backend.renew(identity))
        };
        let mut node = NodeState::new(address, config, runtime);
        node.identities = Identities(Some((present, Box::new(renew))));
        Ok(Self::assemble(node, backend, own))
    }

    /// Starts a node on an in-process network, under the name `host`. The node sends over channels instead of QUIC, but has the
    /// same queues, limits, ordering, reconnects and errors. The port in its address is 1, unless `advertise_port` sets
    /// another.
    ///
    /// ```
    /// use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method};
    ///
    /// const PING: Method<(), ()> = Method::new("demo/ping");
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let (network, config) = (InProcessNetwork::new(), Config::builder("demo").build()?);
    /// let a = ClusterTransport::in_process(config.clone(), &network, "a")?;
    /// let b = ClusterTransport::in_process(config, &network, "b")?;
    /// PING.serve(&b, |_from, ()| async { Ok(()) })?;
    ///
    /// network.cut(a.address(), b.address());
    /// assert!(PING.call(&a, b.address(), &()).await.is_err());
    /// network.heal(a.address(), b.address());
    /// a.peer(b.address())?.connect().await?;
    /// PING.call(&a, b.address(), &()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`BindError::AddressTaken`] if another node has the address, or another [`BindError`] if the address or the runtime
    /// cannot be used.
    #[doc(alias("mock", "test", "in_memory"))]
    pub fn in_process(
        config: Config,
        network: &InProcessNetwork,
        host: &str,
    ) -> Result<Self, BindError> {
        let config = network.adapt(config.in_process()).with_current_memory();
        let (runtime, own) = runtime(&config)?;
        let port = config.advertise_port.unwrap_or(IN_PROCESS_PORT);
        let address = Address::new(&config.system, host, port).map_err(ConfigError::Address)?;
        let backend = InProcessBackend::register(network, &address, config.stream_window)?;
        Ok(Self::assemble(NodeState::new(address, config, runtime), Arc::new(backend), own))
    }

    fn assemble<B: crate::backend::Backend>(
        mut node: NodeState,
        backend: Arc<B>,
        own: OwnRuntime,
    ) -> Self {
        if node.config.runtime == Runtime::Isolated {
            node.application = Handle::current();
            node.feed_turns = FeedTurns::isolated(&node.application);
        }
        let node = Arc::new(node);
        let handlers = Handlers::new();
        if !node.config.defers_serving {
            let _ = handlers.pipeline.serving.set(());
        }
        let (registry, discovery) = Hub::start(&node, &handlers, backend, None);
        if node.config.runtime == Runtime::Isolated {
            node.application.spawn(end_with_runtime(Arc::clone(&node)));
        }
        node.runtime.spawn(warn_of_own(Arc::clone(&node)));
        node.runtime.spawn(watch_runtime(Arc::clone(&node)));
        node.runtime.spawn(Arc::clone(&node).warn_of_memory());
        tracing::info!(address = %node.address, incarnation = %node.incarnation, total_memory = node.memory.total(), "node up");
        Self(
            Arc::new(Inner {
                node,
                registry,
                discovery,
                aliases: Default::default(),
                handlers,
                loopback: OnceLock::new(),
                own_runtime: own,
            }),
            MadeIn::default(),
        )
    }
}
