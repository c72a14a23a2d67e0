//! All settings of a node, with their defaults and ranges.
//!
//! * `builder`, `admission` and `recording` have the methods of the builder, and `choices` has their
//!   enums.
//! * `settings` is the configuration as a serde type, whose durations and sizes `values` parses.
//! * `memory` sizes the memory account, by default from `available_memory`.
//! * `seeded` makes a simulated run repeatable.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;

use crate::error::ConfigError;
use crate::identity::KeyLog;
use crate::identity::peer::Policy;
use crate::identity::wall_clock::WallClock;
use crate::wire::address::{Address, Incarnation, check_system};
use crate::wire::bidi::Concurrency;
use crate::wire::flow::MAX_EXTRA;
use crate::wire::frame::{CHUNK, MAX_FRAME};
use crate::wire::lane::MAX_TELL_LANES;

pub(crate) mod admission;
mod available_memory;
mod builder;
mod choices;
pub(crate) mod memory;
mod recording;
mod secret;
pub(crate) mod seeded;
pub(crate) mod settings;
pub(crate) mod values;

pub use builder::ConfigBuilder;
pub use choices::{Congestion, OnExpiry, Runtime, Tcp};
use memory::MemoryRange;
use seeded::{Hosts, Machines};

#[cfg(feature = "qlog")]
pub(crate) use recording::QlogSettings;

/// A budget must have capacity for the largest frame in whole grants. Otherwise the largest tell would wait for
/// ever.
const MIN_BUDGET: u64 = (MAX_FRAME + CHUNK) as u64;

/// A peer can make this node hold several windows per lane, so they must not be huge. This one allows 80 MB/s
/// over a round trip of 100 ms.
const MAX_STREAM_WINDOW: u64 = 8 * 1024 * 1024;

/// The most calls or streams that a setting may allow for one peer. Memory usually limits them sooner.
pub(crate) const MAX_IN_FLIGHT: u32 = 65_536;

/// The default. It is less if `idle_timeout` is short.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Until `build`, this stands for the default.
const NOT_SET: Duration = Duration::MAX;

/// How far the in-process backend raises `stream_window`.
const IN_PROCESS_WINDOW: u64 = 4 * 1024 * 1024;

/// A node's checked configuration; made by [`Config::builder`].
#[derive(Debug, Clone)]
pub struct Config {
    pub(crate) system: String,
    pub(crate) cluster: String,
    /// Whether it takes the cluster's name from the first node that it reaches.
    pub(crate) learns_cluster: bool,
    pub(crate) bind: SocketAddr,
    pub(crate) advertise_host: Option<String>,
    pub(crate) advertise_port: Option<u16>,
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) runtime: Runtime,
    pub(crate) defers_serving: bool,
    pub(crate) tell_lanes: u8,
    pub(crate) lane_budget: usize,
    pub(crate) peer_budget: usize,
    pub(crate) node_budget: usize,
    pub(crate) gossip_budget: usize,
    pub(crate) large_budget: usize,
    pub(crate) max_calls: u32,
    /// How many calls of a method may be in flight while they overload the peer.
    pub(crate) braked_calls: u32,
    pub(crate) max_streams: u32,
    /// The limit of a peer's streams while memory is short.
    pub(crate) reduced_max_streams: u32,
    pub(crate) stream_window: u64,
    /// No window grows beyond so many bytes.
    window_limit: u64,
    pub(crate) memory_range: MemoryRange,
    /// What the process may use, if that is known and matters.
    pub(crate) available_memory: Option<u64>,
    pub(crate) max_peers: usize,
    pub(crate) retention: Duration,
    pub(crate) dial_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) keep_alive: Duration,
    pub(crate) idle_release: Option<Duration>,
    pub(crate) lane_stuck_after: Duration,
    pub(crate) backoff_min: Duration,
    pub(crate) backoff_max: Duration,
    pub(crate) congestion: Congestion,
    pub(crate) tcp: Tcp,
    /// If there are any, every dial goes there. For the CLI behind a forwarded port.
    pub(crate) dial_at: Vec<SocketAddr>,
    /// Replaces DNS in a simulation.
    pub(crate) hosts: Option<Hosts>,
    /// Replaces the wall clock and the disk on the in-process and the simulated network.
    pub(crate) machines: Option<Arc<Machines>>,
    pub(crate) max_udp_payload: u16,
    large_packets: bool,
    /// The rate in bytes per second at which large packets begin. One then takes a quarter of a millisecond.
    pub(crate) large_packets_from: f64,
    /// Whether small calls may share a stream. Only tests turn it off.
    pub(crate) call_batches: bool,
    /// Only tests turn this off.
    pub(crate) gives_credit: bool,
    pub(crate) socket_buffer: usize,
    pub(crate) expiry_warning: Duration,
    pub(crate) on_expiry: OnExpiry,
    pub(crate) wall_clock: WallClock,
    pub(crate) policy: Policy,
    pub(crate) crypto_provider: Option<Arc<CryptoProvider>>,
    pub(crate) warnings: Vec<String>,
    pub(crate) key_log: Option<KeyLog>,
    #[cfg(feature = "qlog")]
    pub(crate) qlog: QlogSettings,
}

impl Config {
    /// Starts a configuration with the default settings. `system` is the system name, for example the name of your application.
    /// It is part of every address, so use the same one on all nodes.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let config = cluster_quic::Config::builder("demo")
    ///     .bind("0.0.0.0:4400".parse()?) // the default is a free port on loopback
    ///     .advertise_host("node-a.lan") // what peers dial, and the certificate names
    ///     .retention(Duration::from_secs(120))
    ///     .build()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(system: impl Into<String>) -> ConfigBuilder {
        let system = system.into().trim().to_owned();
        ConfigBuilder(Self {
            cluster: system.clone(),
            learns_cluster: false,
            system,
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            advertise_host: None,
            advertise_port: None,
            incarnation: None,
            runtime: Runtime::Current,
            defers_serving: false,
            tell_lanes: 8,
            lane_budget: 32 * 1024 * 1024,
            peer_budget: 256 * 1024 * 1024,
            node_budget: 1024 * 1024 * 1024,
            gossip_budget: 256 * 1024,
            large_budget: 256 * 1024 * 1024,
            max_calls: MAX_IN_FLIGHT,
            braked_calls: 256,
            max_streams: MAX_IN_FLIGHT,
            reduced_max_streams: 128,
            stream_window: 256 * 1024,
            window_limit: MAX_EXTRA,
            memory_range: MemoryRange::ANY,
            available_memory: available_memory::available_bytes(),
            max_peers: 4096,
            retention: Duration::from_secs(60),
            dial_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(10),
            keep_alive: NOT_SET,
            idle_release: Some(Duration::from_secs(300)),
            lane_stuck_after: Duration::from_secs(10),
            backoff_min: Duration::from_millis(100),
            backoff_max: Duration::from_secs(10),
            congestion: Congestion::LowDelay,
            tcp: Tcp::Off,
            dial_at: Vec::new(),
            hosts: None,
            machines: None,
            max_udp_payload: 6500,
            large_packets: true,
            large_packets_from: 60e6,
            call_batches: true,
            gives_credit: true,
            socket_buffer: 4 * 1024 * 1024,
            expiry_warning: Duration::from_hours(7 * 24),
            on_expiry: OnExpiry::GoOn,
            wall_clock: WallClock::default(),
            policy: Policy::default(),
            crypto_provider: None,
            warnings: Vec::new(),
            key_log: None,
            #[cfg(feature = "qlog")]
            qlog: QlogSettings::default(),
        })
    }

    fn check(&self) -> Result<(), ConfigError> {
        check_system(&self.system).map_err(ConfigError::Address)?;
        if let Some(host) = &self.advertise_host {
            Address::new(&self.system, host, self.advertise_port.unwrap_or(1))
                .map_err(ConfigError::Address)?;
        }
        self.policy.allow.iter().try_for_each(admission::check_allow_list)?;
        range("tell_lanes", self.tell_lanes, 1, MAX_TELL_LANES)?;
        if self.cluster.is_empty() || self.cluster.len() > 255 {
            return Err(ConfigError::OutOfRange {
                field: "cluster",
                value: format!("{} bytes long", self.cluster.len()),
                must: "1 to 255 bytes long".into(),
            });
        }
        range("lane_budget", self.lane_budget as u64, 64 * 1024, 1 << 40)?;
        range("peer_budget", self.peer_budget as u64, MIN_BUDGET, 1 << 50)?;
        range("node_budget", self.node_budget as u64, MIN_BUDGET, 1 << 50)?;
        range("gossip_budget", self.gossip_budget as u64, 1024, 1 << 30)?;
        range("large_budget", self.large_budget as u64, MIN_BUDGET, 1 << 40)?;
        range("max_calls", self.max_calls, 1, MAX_IN_FLIGHT)?;
        range("max_streams", self.max_streams, 1, MAX_IN_FLIGHT)?;
        range("stream_window", self.stream_window, 16 * 1024, MAX_STREAM_WINDOW)?;
        self.memory_range.check()?;
        range("max_peers", self.max_peers as u64, 1, 1 << 24)?;
        // quinn passes on up to ten packets at a time, which must fit into 64 KiB.
        range("max_udp_payload", self.max_udp_payload, 1200, 6500)?;
        range("socket_buffer", self.socket_buffer as u64, 64 * 1024, 1 << 30)?;
        if let Runtime::Dedicated { threads } = self.runtime {
            range("runtime threads", threads as u64, 1, 1024)?;
        }
        let day = Duration::from_hours(24);
        let ms = Duration::from_millis;
        range("retention", self.retention, ms(100), day)?;
        range("dial_timeout", self.dial_timeout, ms(10), ms(600_000))?;
        range("idle_timeout", self.idle_timeout, ms(50), ms(600_000))?;
        range("keep_alive", self.keep_alive, ms(10), self.idle_timeout / 2)?;
        if let Some(idle) = self.idle_release {
            range("idle_release", idle, ms(10), 365 * day)?;
        }
        range("lane_stuck_after", self.lane_stuck_after, ms(100), day)?;
        range("backoff_min", self.backoff_min, ms(1), self.backoff_max)?;
        range("backoff_max", self.backoff_max, ms(1), day)?;
        range("expiry_warning", self.expiry_warning, Duration::ZERO, 3650 * day)
    }

    /// The limits that the node's hello announces.
    pub(crate) fn concurrency(&self) -> Concurrency {
        let Self { max_calls, max_streams, .. } = *self;
        Concurrency { max_calls, max_streams, spare_calls: max_calls }
    }

    /// Wireshark cannot read large packets.
    pub(crate) fn uses_large_packets(&self) -> bool {
        let can_grow = self.max_udp_payload >= 1280;
        self.large_packets && can_grow && self.key_log.is_none()
    }

    /// How long the node remembers a peer that is neither connected nor in use.
    pub(crate) fn forget_after(&self) -> Duration {
        self.retention + self.backoff_max
    }

    /// Adapts the settings for the in-process backend. What a lane has in flight there is the sender's own
    /// memory, so a larger window costs nothing, and reader and sink switch threads less often.
    pub(crate) fn in_process(mut self) -> Self {
        if self.policy.allow.is_some() || self.policy.hook.is_some() {
            tracing::warn!(
                "`allow` and `authorize` have no effect in process, without certificates"
            );
        }
        let window = (16 * self.stream_window).min(IN_PROCESS_WINDOW);
        self.stream_window = self.stream_window.max(window);
        self
    }
}

fn range<T: PartialOrd + fmt::Debug>(
    field: &'static str,
    value: T,
    min: T,
    max: T,
) -> Result<(), ConfigError> {
    if (&min..=&max).contains(&&value) {
        return Ok(());
    }
    let (value, must) = (format!("{value:?}"), format!("{min:?} to {max:?}"));
    Err(ConfigError::OutOfRange { field, value, must })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        Config::builder("sys").build().unwrap();
    }

    #[test]
    fn the_window_grows_in_process_and_never_shrinks() {
        let window = |bytes| {
            let config = Config::builder("sys").stream_window(bytes).build().unwrap();
            config.in_process().stream_window
        };
        let windows = [16 << 10, 256 << 10, 1 << 20, 8 << 20].map(window);
        assert_eq!(windows, [256 << 10, 4 << 20, 4 << 20, 8 << 20]);
    }

    #[test]
    fn a_short_idle_timeout_needs_no_other_setting() {
        let config = Config::builder("sys").idle_timeout(Duration::from_secs(3)).build().unwrap();
        assert_eq!(config.keep_alive, Duration::from_millis(600));
    }

    #[test]
    fn an_address_that_cannot_be_advertised_is_refused_at_once() {
        for host in ["a b", ""] {
            let refused = Config::builder("sys").advertise_host(host).build();
            assert!(matches!(refused, Err(ConfigError::Address(_))), "{host:?}: {refused:?}");
        }
    }

    #[test]
    fn out_of_range_names_the_setting() {
        let of = |builder: ConfigBuilder| match builder.build() {
            Err(ConfigError::OutOfRange { field, .. }) => field,
            other => panic!("{other:?}"),
        };
        let base = || Config::builder("sys");
        assert_eq!(of(base().tell_lanes(0)), "tell_lanes");
        assert_eq!(of(base().tell_lanes(17)), "tell_lanes");
        assert_eq!(of(base().cluster("")), "cluster");
        // The largest frame must fit.
        assert_eq!(of(base().peer_budget(MAX_FRAME)), "peer_budget");
        assert_eq!(of(base().node_budget(MAX_FRAME)), "node_budget");
        assert_eq!(of(base().stream_window(9 << 20)), "stream_window");
        assert_eq!(of(base().max_udp_payload(9000)), "max_udp_payload");
        assert_eq!(of(base().keep_alive(Duration::from_secs(9))), "keep_alive");
        assert_eq!(of(base().runtime(Runtime::Dedicated { threads: 0 })), "runtime threads");
        assert!(matches!(Config::builder("a b").build(), Err(ConfigError::Address(_))));
    }
}
