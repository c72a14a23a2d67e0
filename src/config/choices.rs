//! The settings that are a choice between a few ways to work.

/// Where the transport's tasks run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Runtime {
    /// On the tokio runtime in which the node is started. While that is late, because tasks compute or block, a standby thread keeps
    /// connections, gossip and membership going. It also runs the handlers of gossip topics then, so those must not block.
    ///
    /// The standby thread otherwise only checks the runtime 20 times a second. A node on the in-process network or on a socket of your own
    /// starts no such thread.
    #[default]
    Current,
    /// On a separate runtime, which also runs the handlers and the tasks that they spawn. Your other tasks then delay
    /// no message. This runtime has a standby thread too.
    ///
    /// A program without a tokio runtime can use this mode. `bind`, `serve` and `tell` are not async. To wait for a call, await it in an
    /// `async` block, and pass that block to `node.runtime().block_on(..)` on one of your own threads.
    Dedicated {
        /// The number of worker threads, at least 1.
        threads: usize,
    },
    /// For simulations. Everything runs on the tokio runtime in which the node is started, even the blocking sinks and
    /// dead-letter hooks that otherwise have their own threads. So a sink that blocks stops the whole simulation.
    /// [`InProcessNetwork::with_seed`](crate::InProcessNetwork::with_seed) and the feature `simulation` select this mode
    /// automatically.
    Simulated,
    /// The transport and SWIM run on a thread of their own. Handlers, interceptors and the decoding of requests run on the
    /// tokio runtime in which the node is started. Unlike the standby thread, the
    /// transport's thread also keeps the deadlines of calls, and sheds those that your runtime cannot start in time. Each request
    /// crosses threads twice, which adds latency. The node ends when your runtime shuts down.
    ///
    /// Gossip topics and the calls of the openraft adapter are the exceptions. Their handlers and the interceptor for their
    /// messages run on the transport's thread, and must not block.
    Isolated,
}

/// The congestion controller: it decides how fast a connection sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Congestion {
    /// Keeps the queueing delay in the network short, however large the network's buffers are. So gossip does
    /// not wait long behind tells that were sent before it. Beside a competing flow that fills the buffers, it takes about half of
    /// the link after some seconds. It does not slow down for isolated packet losses.
    #[default]
    LowDelay,
    /// Cubic (RFC 9438), the usual congestion controller of TCP. It fills the bottleneck's buffer until that overflows, so
    /// gossip is delayed by bufferbloat.
    Cubic,
}

/// What to do with an open connection when the peer's certificate expires. New connections with an expired certificate are
/// always refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OnExpiry {
    /// The connection stays open, and the node warns. This is the default because certificates that were issued together expire
    /// together. If connections ended at expiry, one forgotten renewal would disconnect all nodes at the same moment.
    #[default]
    GoOn,
    /// The connection ends within 250 ms, with [`AssociationError::Certificate`](crate::errors::AssociationError::Certificate). Use
    /// this if your cluster relies on short-lived certificates instead of revocation.
    ///
    /// Renew the certificates early then, and synchronise the clocks.
    End,
}

/// Whether connections may run over TCP, for networks that block UDP. The node then tunnels the same QUIC connection through
/// TCP. That brings back head-of-line blocking: a lost TCP segment holds up all lanes.
///
/// **A proxy** must forward the bytes unchanged, from a node's advertised address to that one node.
///
/// **A service mesh** such as Istio or Linkerd proxies only TCP. UDP bypasses the sidecars, so the mesh's policies and metrics do not
/// apply to it. TCP passes through them as an opaque stream, and gossip cannot overtake what they have buffered. Neither mesh has
/// been tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Tcp {
    /// The node uses only UDP, and leaves the TCP port free.
    #[default]
    Off,
    /// The node also listens on TCP, at the same port number. It dials over TCP if UDP does not work, and switches back when
    /// UDP works again.
    ///
    /// The return to UDP can take 4 minutes, and interrupts no call or byte stream.
    Fallback,
    /// The node listens on both UDP and TCP, but dials only over TCP.
    Only,
}
