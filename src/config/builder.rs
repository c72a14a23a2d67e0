//! [`ConfigBuilder`]: a method for each setting.

use std::net::SocketAddr;
use std::time::Duration;

use super::memory::MemoryRange;
use super::{Config, Congestion, KEEP_ALIVE, NOT_SET, OnExpiry, Runtime, Tcp};
use crate::error::ConfigError;
use crate::identity::wall_clock::WallClock;
use crate::wire::address::Incarnation;

/// The warning for a settings file whose `allow` is null.
pub(crate) const BLANK_ALLOW_LIST: &str = "`allow` is empty, so every peer with a trusted \
    certificate is admitted: add entries, or remove the key";

/// Makes a [`Config`]. Every setting has a default that suits a local network.
///
/// # Profiles
///
/// These settings suit other networks and loads:
///
/// ```rust
/// use std::time::Duration;
/// use cluster_quic::{Config, Runtime};
///
/// let lan = || Config::builder("demo").bind(([0, 0, 0, 0], 4400).into()).advertise_host("node-a.lan");
/// let satellite = lan()
///     .dial_timeout(Duration::from_secs(15))
///     .idle_timeout(Duration::from_secs(30))
///     .keep_alive(Duration::from_secs(10))
///     .backoff_min(Duration::from_secs(1));
/// let low_latency = lan().runtime(Runtime::Dedicated { threads: 2 }).tell_lanes(16).idle_release(None);
/// let large_messages = lan().lane_budget(64 << 20);
/// let slow_handlers = lan().lane_budget(8 << 20).retention(Duration::from_secs(600));
///
/// for profile in [lan(), satellite, low_latency, large_messages, slow_handlers] {
///     profile.build().unwrap();
/// }
/// ```
#[derive(Debug, Clone)]
#[must_use = "call build()"]
pub struct ConfigBuilder(pub(super) Config);

macro_rules! settings {
    ($($(#[$doc:meta])* $name:ident: $type:ty,)*) => {
        impl ConfigBuilder {
            $($(#[$doc])*
            pub fn $name(mut self, $name: $type) -> Self {
                self.0.$name = $name;
                self
            })*
        }
    };
}

settings! {
    /// The address of the UDP socket. With port 0 the system chooses a port. Default 127.0.0.1:0. The
    /// in-process backend does not use it.
    ///
    /// Bind to an IPv6 link-local address with its zone, such as `[fe80::1%2]:4400`; settings and the CLI also take `%eth0`. The node reaches link-local
    /// peers on that interface only, and ignores a zone in their addresses. The CLI's commands `ping`, `call` and `load` are different: their target
    /// address must include the zone.
    bind: SocketAddr,
    /// Where the transport's tasks run. Default: the current tokio runtime.
    runtime: Runtime,
    /// How many tell lanes there are to each peer, 1 to 16. Default 8.
    ///
    /// Each topic, target path or actor with unacknowledged tells has a lane of its own, as long as there are enough lanes.
    /// Further targets share lanes, and then wait for each other's handlers. Each lane in use costs memory for each peer. With one
    /// lane, all tells to a peer arrive in the order in which they were sent, except those that wait for an actor's backlog.
    tell_lanes: u8,
    /// How many bytes of tells one lane to one peer may hold, queued and in flight together. Default 32 MiB. Beyond that,
    /// `tell` fails and `tell_when_ready` waits. An atomr actor is sent up to a quarter of this ahead.
    ///
    /// If a handler is slow, tells queue at the sender up to this budget. With a small budget, `tell` fails early. With a large one, more
    /// tells are lost if a process dies. Tells to one target are also limited to this many bytes per RTT, because a tell counts until it is
    /// acknowledged.
    lane_budget: usize,
    /// How many bytes all tell lanes to one peer may hold together. Default 256 MiB, so that full lanes take nothing from the
    /// others. It must be large enough for a frame of the maximum size.
    ///
    /// Lanes reserve this budget in steps of 64 KiB. The first 64 KiB of each lane do not count against it, so they are always
    /// available to that lane.
    peer_budget: usize,
    /// How many bytes all tell lanes of the node may hold together. Default 1 GiB. It must be large enough for a frame of the
    /// maximum size.
    ///
    /// Lanes reserve this budget in steps of 64 KiB. The first 64 KiB of each lane do not count against it. So small tells to
    /// healthy peers are still sent when the backlogs for unreachable peers have exhausted the budget.
    node_budget: usize,
    /// How many bytes of gossip may be queued for one peer. Default 256 KiB. Beyond that, the oldest gossip is dropped. Each
    /// gossip topic has its own queue of this size.
    ///
    /// A full gossip inbox at the receiver delays other gossip, because a node has only one inbox.
    gossip_budget: usize,
    /// How many bytes of large incoming tells this node holds at a time for one peer. Default 256 MiB. It must be large enough
    /// for a tell of the maximum size.
    ///
    /// A tell is large if it is longer than `stream_window`. It counts from the arrival of its first byte until its handler has
    /// finished. While the budget is exhausted, a lane with a large tell waits until other lanes have finished theirs.
    large_budget: usize,
    /// How many peers the node may know at a time. Default 4096. Peers that connect with the same certificate from the same
    /// host get at most half of these slots, so that they cannot lock out the others.
    ///
    /// The node forgets a peer that has been neither connected nor sent to for `retention` plus `backoff_max`, unless you hold
    /// a [`Peer`](crate::Peer) handle for it. The node still remembers the quarantines of up to `max_peers` forgotten peers.
    ///
    /// A [plain client](crate::ClusterTransport::client) is forgotten as soon as it is disconnected and nothing is queued for it. Unless
    /// it has said goodbye, the node keeps the sequence numbers of its tells for the time above, for up to `max_peers` clients.
    ///
    /// When few slots are left, the node forgets departed peers at once. If that is not enough, it also drops the tells that
    /// are queued for peers that have shut down, and reports those tells as lost.
    max_peers: usize,
    /// How long tells and gossip stay queued for an unreachable peer. Default 60 s. After losing a connection, the node also
    /// keeps dialling the peer for this long, even if there is nothing to send.
    ///
    /// Tells also expire after this time if the peer accepts connections but is
    /// [`Unresponsive`](crate::errors::AssociationError::Unresponsive), which takes 30 s to detect.
    ///
    /// Set it on receivers as well as senders. A receiver that has been disconnected for its own `retention` forgets which tells it has
    /// received. The sender must then report the tells that were in flight as lost.
    retention: Duration,
    /// How long a dial waits for the QUIC handshake. Default 5 s. The hello exchange that follows may take up to 1.25 times as
    /// long.
    dial_timeout: Duration,
    /// A connection is closed when the peer has acknowledged no packet for this long. Default 10 s. If the two nodes have
    /// different values, the smaller one applies.
    idle_timeout: Duration,
    /// How often the node probes an idle connection. Default 2 s, or a fifth of `idle_timeout` if that is shorter. It may be at
    /// most half of `idle_timeout`.
    ///
    /// Keep it below half the shortest UDP timeout on the path. Linux defaults to 30 s (`net.netfilter.nf_conntrack_udp_timeout`) and 120 s
    /// (`nf_conntrack_udp_timeout_stream`).
    keep_alive: Duration,
    /// A connection that carried nothing for this long is closed, and the next send opens a new one. Default 5
    /// minutes. `None` keeps connections open. Either node may close the connection, and reopening it takes two RTTs.
    idle_release: Option<Duration>,
    /// How long a tell lane may make no progress before [`Event::LaneStuck`](crate::Event::LaneStuck) reports it. Default 10 s.
    /// This applies only while tells are pending and the peer is alive. The node checks four times a second.
    lane_stuck_after: Duration,
    /// How long the node waits after the first failed dial. Default 100 ms. The wait doubles with each further
    /// failure.
    backoff_min: Duration,
    /// The longest wait between dials. Default 10 s. The node also waits this long after a failure that only a change of
    /// certificates or configuration can fix. While a call waits or the peer's port is closed, the wait is at most 1 s.
    backoff_max: Duration,
    /// The congestion controller of each connection. Default [`Congestion::LowDelay`].
    congestion: Congestion,
    /// Whether connections may run over TCP. Default [`Tcp::Off`], which is the only value that works with a custom socket.
    tcp: Tcp,
    /// The largest UDP payload that path MTU discovery tries, 1200 to 6500 bytes. Default 6500, which suits loopback and
    /// networks with jumbo frames. On other paths, discovery settles on a smaller size.
    ///
    /// Lower it if the probes disturb your network.
    ///
    /// If the path's MTU shrinks, the connection adapts, and calls and byte streams continue. If the path drops even packets of 1 200 bytes,
    /// the peer is reported unreachable, usually with the cause `SmallMtu`. With `tcp = fallback`, the connection then moves to TCP. Otherwise
    /// messages that fill a packet wait until the path is repaired, and so does everything behind them on their stream.
    max_udp_payload: u16,
    /// Whether a fast connection on a loss-free LAN may send QUIC packets of 15 kB, each split into several datagrams. That
    /// saves at least a third of the CPU time. Default `true`.
    ///
    /// Both nodes must enable it. Large packets are also disabled by a key log, and by
    /// a [`max_udp_payload`](Self::max_udp_payload) below 1280.
    ///
    /// Each switch to or from large packets briefly holds up the connection, including gossip. `LinkStats::large_packets` and the CLI's `ping`
    /// show whether a connection uses them.
    large_packets: bool,
    /// The size of the UDP socket's send buffer and of its receive buffer, in bytes. Default 4 MiB. The system
    /// may grant less (on Linux `net.core.rmem_max` and `wmem_max`); the node logs that once.
    socket_buffer: usize,
    /// How long before a certificate expires the node emits [`Event::CertificateExpiring`](crate::Event::CertificateExpiring).
    /// This applies to the node's own certificate and those of connected peers. Default 7 days, or a quarter of the
    /// certificate's lifetime if that is shorter.
    expiry_warning: Duration,
    /// What to do with an open connection when the peer's certificate expires. Default [`OnExpiry::GoOn`].
    on_expiry: OnExpiry,
}

impl ConfigBuilder {
    pub(crate) fn large_packets_from(mut self, rate: f64) -> Self {
        self.0.large_packets_from = rate;
        self
    }

    pub(crate) fn without_call_batches(mut self) -> Self {
        self.0.call_batches = false;
        self
    }

    pub(crate) fn without_credit(mut self) -> Self {
        self.0.gives_credit = false;
        self
    }

    pub(crate) fn dial_at(mut self, addresses: &[SocketAddr]) -> Self {
        self.0.dial_at = addresses.into();
        self
    }

    /// Makes incoming tells, calls and streams wait until you call [`start_serving`](crate::ClusterTransport::start_serving),
    /// so that none arrives before its handler is set. Gossip is not deferred, and the node can send meanwhile. By default a
    /// node serves at once.
    pub fn defer_serving(mut self) -> Self {
        self.0.defers_serving = true;
        self
    }

    /// The cluster's name. Nodes with different cluster names refuse each other. Leading and trailing white space is ignored.
    /// Default: the system name.
    pub fn cluster(mut self, cluster: impl Into<String>) -> Self {
        self.0.cluster = cluster.into();
        self
    }

    /// How many calls to one peer may be in flight at a time, and also how many calls from that peer. Further calls
    /// wait, and are shed if they can no longer finish before their deadline.
    ///
    /// The default is 65 536, but a caller limits a method to 256 calls in flight while they overload the peer.
    ///
    /// Raft and the nested calls that handlers make have small reserves of permits beyond this limit. If the limit is at least
    /// 32, there are also `max_calls` spare permits. A method borrows from those when calls of other methods hold all regular
    /// permits.
    ///
    /// The calls that this node receives count towards its [`total_memory`](Self::total_memory). Those that it makes do not.
    ///
    /// # The default under overload
    ///
    /// A caller sees an overload when calls have queued at the peer until they missed their deadlines, or have exhausted the peer's memory.
    /// Only then does it hold the method to 256 calls. This has three consequences:
    ///
    /// * When an overload starts suddenly, the calls that are sent before the first deadlines pass may all fail. If they came as one burst, so
    ///   may the next burst.
    /// * Calls that wait for each other cannot succeed under that limit. So if all calls have failed together, the caller lifts it after one
    ///   deadline without a success. That time doubles whenever the calls fail again.
    /// * Each successful call counts against the evidence of an overload. So if many quick calls of a method succeed while its slow calls
    ///   time out, the caller may never apply the limit.
    ///
    /// If you set `max_calls`, even to 65 536, an overloaded method is no longer held to 256 calls. The lower setting of two nodes counts.
    pub fn max_calls(mut self, max_calls: u32) -> Self {
        self.0.max_calls = max_calls;
        self.0.braked_calls = max_calls;
        self
    }

    /// How many byte streams this node may have open to one peer at a time, including uploads and duplex streams. Default 65 536.
    /// Opening a further stream waits.
    ///
    /// The node runs up to twice as many handlers for the streams from one peer, and further incoming streams wait for one of
    /// them to end. A handler does not count once the peer has dropped or reset its stream.
    ///
    /// A stream ends when each direction was finished, reset or stopped, or when its connection ends. It then gives back its permit and its
    /// memory, even if you keep its sender or receiver. Unread items stay readable, and count as used memory until you read or drop them.
    pub fn max_streams(mut self, max_streams: u32) -> Self {
        self.0.max_streams = max_streams;
        self.0.reduced_max_streams = max_streams;
        self
    }

    /// Sets a fixed flow control window for every lane, call and byte stream, in both directions: 16 KiB to 8 MiB. A stream
    /// then transfers at most this many bytes per RTT, and buffers at most this many for its reader.
    ///
    /// By default, windows are tuned automatically. A lane or byte stream buffers 4 MiB and a call 256 KiB, or more if the path's
    /// bandwidth-delay product needs it. Any window is smaller while the receiver
    /// is [short of memory](Self::total_memory).
    ///
    /// The in-process backend uses 16 times this value, up to 4 MiB.
    ///
    /// A long path needs no larger window. Setting one turns the tuning off, for streams to and from this node. A tuned window grows to at
    /// most 64 MiB, or an eighth of `total_memory`.
    pub fn stream_window(mut self, stream_window: u64) -> Self {
        self.0.stream_window = stream_window;
        self.0.window_limit = stream_window;
        self
    }

    /// Limits the node's memory to `bytes`, which must be at least 256 MiB. Default: half of what the process may use, which is its
    /// cgroup's limit or else the machine's memory. The nodes of a process share that default. In a simulation each has 4 GiB.
    ///
    /// The limit has no effect while less than about a third of it is in use. Beyond that, the peers and
    /// methods that hold the most wait first. A total that you set also bounds [`Config::peer_capacity`].
    ///
    /// The limit assumes that peers are not hostile, and have no more `tell_lanes` than this node. It does
    /// not cover the application's own memory, or the calls that this node makes. See `docs/memory.md`.
    ///
    /// # When memory is short
    ///
    /// A *holder* is one kind of traffic of one peer, such as its tells, or its large requests to one method. One holder's share is up to about
    /// half of the total.
    ///
    /// | a holder that is over its share of | then |
    /// |---|---|
    /// | unread data | its streams buffer only 16 KiB, and a stream that is being read needs one more RTT to reach its rate |
    /// | streams that this node has opened, each of which reserves 16 KiB | further typed streams to that peer wait for up to 10 s, and then fail with `Limit::TotalMemory`; a server stream of gRPC fails with `ResourceExhausted`; no item is dropped |
    /// | received messages | further ones wait at the sender, and a call that waits too long is shed with `Limit::TotalMemory` |
    /// | messages in actors' mailboxes | further ones wait at the sender, unless their actor keeps up |
    /// | unsent items of streams | small items are sent in batches of only 1 KiB, which costs CPU time; at 85 % of the total its further streams are refused |
    /// | unsent responses | the method starts no further handler for that peer |
    /// | open calls or streams | further ones fail with `TooMany` before a handler runs; a typed stream first tries again for up to 10 s |
    /// | open server streams of gRPC | further ones fail with `ResourceExhausted` after their handler has returned, because only then is an RPC known to stream |
    /// | queued tells | `tell` returns `SendError::Full`, and `tell_when_ready` waits |
    ///
    /// Gossip, Raft, nested calls and the small messages of other peers still pass. Only a peer's first call of a method whose unsent responses
    /// fill the total waits, because its response may be large too. Budgets such as `lane_budget` and `large_budget` are
    /// further limits within the total.
    ///
    /// **As the last resort, running handlers are paused.** A burst of calls may all start before the first response shows its length. So once
    /// four fifths of the total are in use, a handler is no longer polled while its method has unsent responses to its caller. The largest holders are
    /// paused first. A paused handler keeps its locks, so a caller that stops reading so much can delay others until its deadline or its
    /// connection ends.
    ///
    /// At the same point, the feeds of a subscriber with many unsent items are paused, unless their items are small. A paused feed is asked for
    /// its next item only when the subscriber waits for that item. So a subscriber may still read its feeds in any order. A large item that a feed
    /// has already yielded waits in the same way before it is encoded, so a value that many subscriptions share is not copied for all at once.
    pub fn total_memory(mut self, bytes: u64) -> Self {
        self.0.memory_range = MemoryRange::exactly(bytes);
        self
    }

    /// The host that peers dial, if it is not the bound address: a DNS name or an IP address. Necessary if a
    /// wildcard address is bound.
    pub fn advertise_host(mut self, host: impl Into<String>) -> Self {
        self.0.advertise_host = Some(host.into().trim().to_owned());
        self
    }

    /// The port that peers dial, if it is not the bound one (containers, NAT).
    ///
    /// Behind a relay or a NAT:
    ///
    /// * **A relay may respond from another IP address** than the dialled one, as Docker's proxy does. The node then dials that address, if
    ///   the response came from the dialled port number.
    /// * **A NAT may change a node's public port** (rebinding). If it is the dialling node's port, the connection migrates, and its calls and
    ///   byte streams continue. If it is the accepting node's port, the two nodes make a new connection. Calls and byte streams then fail,
    ///   but no tell is lost.
    pub fn advertise_port(mut self, port: u16) -> Self {
        self.0.advertise_port = Some(port);
        self
    }

    /// The node's incarnation, which identifies this run of the node. Default: microseconds since the Unix epoch.
    ///
    /// It must differ from all of the node's earlier incarnations, and should be greater. Peers accept a lower one only after a
    /// delay, and not at all if they have [quarantined](crate::Peer::quarantine) a greater one.
    ///
    /// If a node restarts with the same incarnation, its peers do not notice the restart. At first they refuse its dials as
    /// outdated ([`Superseded`](crate::errors::AssociationError::Superseded)). Later they silently drop its tells, because they mistake
    /// them for duplicates.
    ///
    /// In these cases a process stays refused until it restarts with a higher incarnation:
    ///
    /// * The process with the higher incarnation is still reachable.
    /// * The refused process really is stale: the peer has quarantined that process, or has already seen a process with a higher
    ///   incarnation replace it.
    pub fn incarnation(mut self, incarnation: u64) -> Self {
        self.0.incarnation = Some(Incarnation(incarnation));
        self
    }

    /// The clock against which the validity dates of certificates are checked. Default: the system clock. Set it in tests that
    /// need a certificate to expire. All other timing uses the runtime's clock.
    ///
    /// rustls reads the clock in the middle of a handshake, so the function must neither wait nor use the node.
    pub fn wall_clock(
        mut self,
        now: impl Fn() -> std::time::SystemTime + Send + Sync + 'static,
    ) -> Self {
        self.0.wall_clock = WallClock::new(now);
        self
    }

    /// Checks all settings and returns the configuration.
    ///
    /// # Errors
    /// [`ConfigError`] names the setting and its range.
    pub fn build(self) -> Result<Config, ConfigError> {
        let Self(mut config) = self;
        if config.keep_alive == NOT_SET {
            config.keep_alive = KEEP_ALIVE.min(config.idle_timeout / 5);
        }
        config.check()?;
        if config.policy.allow.is_some() {
            config.warnings.retain(|warning| warning != BLANK_ALLOW_LIST);
        }
        config.warnings.extend(config.policy.warnings(None));
        config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(config)
    }

    pub(crate) fn warn(mut self, warnings: &[String]) -> Self {
        self.0.warnings.extend_from_slice(warnings);
        self
    }
}
