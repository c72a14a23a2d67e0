//! The settings that are a choice between a few ways to work.

/// Where the transport's tasks run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Runtime {
    /// On the tokio runtime in which the node is started.
    #[default]
    Current,
    /// On threads of its own (at least 1), together with the handlers and what they spawn. Your other tasks then delay neither
    /// gossip nor acknowledgements, but a handler that computes does.
    Dedicated {
        /// How many threads.
        threads: usize,
    },
    /// For simulations. Everything runs on the tokio runtime in which the node is started, even sinks and
    /// dead-letter hooks that otherwise have threads of their own. A sink that blocks stops the whole simulation.
    /// [`InProcessNetwork::with_seed`](crate::InProcessNetwork::with_seed) and the feature `simulation` choose this by themselves.
    Simulated,
    /// The transport and SWIM run on a thread of their own. Handlers, interceptors and the decoding of requests run on the tokio runtime
    /// in which the node is started. So handlers that compute delay neither gossip nor acknowledgements. Each request crosses
    /// threads twice, which adds latency. The node ends if that runtime does.
    ///
    /// The handlers of gossip topics and their interceptor run on the transport's thread, and must return at once.
    Isolated,
}

/// The congestion controller: it decides how fast a connection sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Congestion {
    /// Keeps the queue in the network a few milliseconds long, however large the buffers there are. So gossip does
    /// not wait behind tells that were sent before it. Beside a connection that fills the buffers it takes about half
    /// of the link after some seconds. It does not slow down for single lost packets.
    #[default]
    LowDelay,
    /// Cubic (RFC 9438), which TCP mostly uses. It fills the buffer of the slowest link until it overflows, and
    /// gossip waits in that buffer.
    Cubic,
}

/// Says what to do with an open connection when the peer's certificate expires. New connections with an expired
/// certificate are always refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OnExpiry {
    /// The connection goes on, and the node warns. Certificates that were issued together expire together. If
    /// connections ended then, one forgotten renewal would cut all nodes off from each other at the same
    /// moment.
    #[default]
    GoOn,
    /// The connection ends within a quarter of a second, with
    /// [`AssociationError::Certificate`](crate::AssociationError::Certificate). For clusters that revoke
    /// certificates by giving them a short life.
    End,
}

/// Whether connections may run over TCP, for networks that block UDP. They are the same QUIC connections, but a lost TCP segment holds
/// up all lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Tcp {
    /// The node uses UDP alone, and leaves the TCP port free.
    #[default]
    Off,
    /// The node also listens on TCP, at the same port number. It dials over TCP if UDP does not work, and returns when it does.
    Fallback,
    /// The node listens on both, and dials over TCP alone.
    Only,
}
