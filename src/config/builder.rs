//! [`ConfigBuilder`]: a method for each setting.

use std::net::SocketAddr;
use std::time::Duration;

use super::admission::BLANK_ALLOW_LIST;
use super::memory_plan::MemoryPlan;
use super::{Config, Congestion, KEEP_ALIVE, NOT_SET, OnExpiry, Runtime, Tcp};
use crate::address::Incarnation;
use crate::error::ConfigError;
use crate::identity::wall_clock::WallClock;

/// Makes a [`Config`]. Every setting has a default that suits a local network.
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
    bind: SocketAddr,
    /// Where the transport's tasks run. Default: the current tokio runtime.
    runtime: Runtime,
    /// How many tell lanes there are to each peer, 1 to 16. Default 8.
    ///
    /// The target path of a tell decides its lane. A large tell delays small ones in the same lane, and threads
    /// that send in the same lane wait for each other. With more lanes this happens less often, but each lane
    /// that is used costs memory per peer. `cargo bench --bench throughput -- lanes` measures rates and delays
    /// for each number.
    tell_lanes: u8,
    /// How many bytes one tell lane to one peer may hold, queued and in flight together. Default 32 MiB. Beyond
    /// that, `tell` refuses.
    lane_budget: usize,
    /// How many bytes all tell lanes to one peer may hold together. Default 128 MiB; the largest frame must fit.
    ///
    /// Lanes reserve this budget in steps of 64 KiB. The first 64 KiB of each lane come on top, and no other
    /// lane can take them.
    peer_budget: usize,
    /// How many bytes all tell lanes of the node may hold together. Default 1 GiB; the largest frame must fit.
    ///
    /// Lanes reserve this budget in steps of 64 KiB. The first 64 KiB of each lane come on top. So small tells
    /// to healthy peers still go out when unreachable peers have used up the budget.
    node_budget: usize,
    /// How many bytes of gossip may wait for one peer. Default 256 KiB. Beyond that, the oldest gossip is
    /// dropped.
    gossip_budget: usize,
    /// How many bytes of large tells from one peer this node holds at a time. Large tells are those longer than
    /// `stream_window`. Default 32 MiB; the largest tell must fit. A tell counts from its
    /// first byte until the handler has finished with it. If there is no capacity, the lane waits for the large
    /// tells of other lanes.
    large_budget: usize,
    /// How many calls to one peer may be in flight at a time, and how many from it. Default 256. Further calls wait, and
    /// are shed if they cannot finish in time. Small reserves come on top, for Raft and for calls that handlers make. From a limit of
    /// 32 on, names that others have crowded out may borrow as many permits again.
    /// [`Config::memory_limit_of_calls`] says how much memory this takes at most.
    max_calls: u32,
    /// How many byte streams to one peer may be open at a time, including uploads and duplex streams. Default 128. Further ones wait. Handlers of streams
    /// from one peer may be twice as many, and further streams wait for them. Handlers whose stream the peer has left do not
    /// count. [`Config::memory_limit_of_calls`] includes the streams.
    max_streams: u32,
    /// How many peers the node may know at a time. Default 4096. Peers that connect with the same certificate
    /// from the same host get at most half of the slots, so that others find a slot.
    ///
    /// The node forgets a peer when it was not connected and nothing was sent to it for `retention` plus
    /// `backoff_max`, and nobody holds a [`Peer`](crate::Peer) of it. It still remembers quarantines, for as
    /// many forgotten peers as this limit. When slots get scarce, it forgets departed peers at once. If that is not enough, it also
    /// gives up the tells that wait for peers that have shut down, and reports them lost.
    max_peers: usize,
    /// How long tells and gossip wait for a peer that is away. Default 60 s. The node also dials a lost peer
    /// for this long, even if there is nothing to send.
    ///
    /// Tells expire after this time too if the peer comes back but takes no notice of them
    /// ([`Unresponsive`](crate::AssociationError::Unresponsive)).
    retention: Duration,
    /// How long a dial waits for the handshake. Default 5 s. Then it waits for the hello, up to a quarter
    /// longer than that.
    dial_timeout: Duration,
    /// A connection is closed when the peer has acknowledged no packet for this long. Default 10 s. The smaller
    /// setting of both sides counts.
    idle_timeout: Duration,
    /// How often the node probes an idle connection. Default 2 s, at most half of `idle_timeout`.
    keep_alive: Duration,
    /// A connection that carried nothing for this long is closed, and the next send opens a new one. Default 5
    /// minutes. `None` keeps connections open.
    idle_release: Option<Duration>,
    /// How long a tell lane may make no progress before [`Event::LaneStuck`](crate::Event::LaneStuck) reports
    /// it, if tells are pending and the peer is alive. Default 10 s. Checked four times a second.
    lane_stuck_after: Duration,
    /// How long the node waits after the first failed dial. Default 100 ms. The wait doubles with each further
    /// failure.
    backoff_min: Duration,
    /// The longest wait between dials. Default 10 s. The node also waits this long after a failure that only a
    /// change of certificates or configuration can mend.
    backoff_max: Duration,
    /// The congestion controller of each connection. Default [`Congestion::LowDelay`].
    congestion: Congestion,
    /// Whether connections may run over TCP. Default [`Tcp::Off`]. A custom socket permits no other.
    tcp: Tcp,
    /// The largest UDP payload that path MTU discovery tries, 1200 to 6500 bytes. Default 6500, which loopback
    /// and jumbo frames carry. On other paths discovery settles on less.
    max_udp_payload: u16,
    /// Whether a fast connection on a clean LAN may send QUIC packets of 15 kB, each as several datagrams. That saves a third of the CPU
    /// time or more. Default `true`. Both nodes must allow it. A key log, [`total_memory`](Self::total_memory) and a
    /// [`max_udp_payload`](Self::max_udp_payload) below 1280 turn it off too.
    large_packets: bool,
    /// The size of the UDP socket's send buffer and of its receive buffer, in bytes. Default 4 MiB. The system
    /// may grant less (on Linux `net.core.rmem_max` and `wmem_max`); the node logs that once.
    socket_buffer: usize,
    /// How long before a certificate expires [`Event::CertificateExpiring`](crate::Event::CertificateExpiring)
    /// comes, for the node's own certificate and those of connected peers. Default 7 days, or a quarter of the
    /// certificate's life if that is shorter.
    expiry_warning: Duration,
    /// Says what to do with an open connection when the peer's certificate expires. Default [`OnExpiry::GoOn`].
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

    pub(crate) fn dial_at(mut self, addresses: &[SocketAddr]) -> Self {
        self.0.dial_at = addresses.into();
        self
    }

    /// Lets incoming tells, calls and streams wait until [`start_serving`](crate::ClusterTransport::start_serving), so that the
    /// application can set its handlers at its own pace. Gossip flows, and the node can send. By default it serves at once.
    pub fn defer_serving(mut self) -> Self {
        self.0.defers_serving = true;
        self
    }

    /// The cluster's name. Nodes of different clusters refuse each other; white space around the name does not count.
    /// Default: the system's name.
    pub fn cluster(mut self, cluster: impl Into<String>) -> Self {
        self.0.cluster = cluster.into();
        self
    }

    /// Fixes the flow control window of every lane, call and byte stream, in both directions: 16 KiB to 8 MiB. A stream
    /// then moves at most this much per RTT, and at most this much waits for its reader.
    ///
    /// By default windows tune themselves. They start at 256 KiB, grow with the path's bandwidth-delay product out of
    /// 256 MiB for the whole node, and shrink when idle. Towards a node of version 0.1.0 they stay at 256 KiB.
    ///
    /// The in-process backend uses 16 times this value, up to 4 MiB, because it costs no extra memory there, unless
    /// `total_memory` is set.
    pub fn stream_window(mut self, stream_window: u64) -> Self {
        (self.0.stream_window, self.0.window_budget) = (stream_window, 0);
        self
    }

    /// Bounds the node's memory to so many bytes, at least 256 MiB. By default each peer has buffers of its own, and
    /// [`Config::memory_limit`] grows by over 100 MiB per peer.
    ///
    /// Each peer gets a small minimum, so 1 GiB holds 1022 peers ([`Config::peer_capacity`]). Larger windows, messages over
    /// 4 KiB, and incoming calls and byte streams draw on pools that all peers share. While a pool is exhausted, messages
    /// wait, and new calls and byte streams fail with `TooMany`. `node_budget`, `peer_budget` and `gossip_budget` are
    /// lowered to fit. A lower [`max_peers`](Self::max_peers) leaves more for the pools.
    ///
    /// The bound assumes peers that are newer than 0.1.0, are not hostile, and have no more `tell_lanes` than this node.
    /// What the application holds comes on top, with the calls and streams that it starts. See `docs/memory.md`.
    pub fn total_memory(mut self, bytes: u64) -> Self {
        self.0.total_memory = Some(bytes);
        self
    }

    /// The host that peers dial, if it is not the bound address: a DNS name or an IP address. Necessary if a
    /// wildcard address is bound.
    pub fn advertise_host(mut self, host: impl Into<String>) -> Self {
        self.0.advertise_host = Some(host.into().trim().to_owned());
        self
    }

    /// The port that peers dial, if it is not the bound one (containers, NAT).
    pub fn advertise_port(mut self, port: u16) -> Self {
        self.0.advertise_port = Some(port);
        self
    }

    /// The node's incarnation. It must differ from all earlier ones, and should be greater: peers accept a lower one only
    /// after a delay, and never past a [quarantine](crate::Peer::quarantine). Default: microseconds since the Unix epoch.
    ///
    /// If a node comes back with the same incarnation, its peers do not notice the restart. They first refuse
    /// its dials as old ones ([`Superseded`](crate::AssociationError::Superseded)). Later they silently drop
    /// its tells, because they take them for tells that they have had.
    pub fn incarnation(mut self, incarnation: u64) -> Self {
        self.0.incarnation = Some(Incarnation(incarnation));
        self
    }

    /// The clock that certificates' dates are compared with. Default: the system's clock. Tests set it because
    /// they cannot wait for a certificate to expire. Everything else uses the runtime's clock.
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
        if let Some(total) = config.total_memory {
            config.memory = Some(MemoryPlan::fit(&mut config, total)?);
        }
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
