//! Tests a cluster on a simulated network: real QUIC and TLS, with delay, loss and partitions, on tokio's paused clock.
//!
//! Waiting takes no real time, and the same random seed reproduces a run. Enable the features `simulation` of this crate and
//! `test-util` of tokio in your `[dev-dependencies]`, and mark the test `#[tokio::test(start_paused = true)]`.
//!
//! ```
//! use std::time::Duration;
//! use cluster_quic::simulation::{Link, Simulation};
//! use cluster_quic::{Config, Method};
//!
//! const DOUBLE: Method<u32, u32> = Method::new("demo/double");
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let simulation = Simulation::new(7, Link::new().delay(Duration::from_millis(20)).loss(0.01));
//! let config = Config::builder("demo").build()?;
//! let a = simulation.start(config.clone(), "a")?;
//! let b = simulation.start(config, "b")?;
//! DOUBLE.serve(&b, |_from, n| async move { Ok(2 * n) })?;
//! assert_eq!(DOUBLE.call(&a, b.address(), &21).await?, 42);
//!
//! // Requests still arrive, but no response does.
//! simulation.partition_one_way(b.address(), a.address());
//! assert!(DOUBLE.call(&a, b.address(), &21).await.is_err());
//! # Ok(())
//! # }
//! ```
//!
//! # What a seed repeats
//!
//! A program behaves identically each time it runs with the same seed, even in another process. All nodes get the same events,
//! messages and errors, in the same order and at the same simulated times. Packets have the same times and lengths. SWIM membership
//! through the `foca` adapter is reproducible too, and so is a run on
//! [`InProcessNetwork::with_seed`](crate::InProcessNetwork::with_seed).
//!
//! Each run needs a current-thread runtime of its own, which starts with its clock paused. Your own code must be deterministic as
//! well:
//!
//! | source of randomness | use instead |
//! |---|---|
//! | `tokio::select!` | `biased;` as its first line |
//! | the order of a `HashMap` or `HashSet` | `BTreeMap`, `BTreeSet` |
//! | several tasks that wait on one `watch` channel, or in `Swim::joined` | `Notify`, `broadcast`; one task |
//! | `std::time::Instant`, `SystemTime` | `tokio::time::Instant` |
//! | threads, `spawn_blocking`, files, real sockets | avoid them, because the paused clock does not wait for all of them |
//!
//! These can differ between runs with the same seed:
//!
//! * The bytes of packets. TLS secrets and connection IDs come from the system's random numbers, as in production.
//! * What atomr, chitchat and openraft do, because they draw their own random numbers.
//! * The times at which `watch_identity` reads its files and the metrics exporter reads the statistics, because both use threads.
//!   The log lines that a rate limit suppresses can differ too.
//! * The whole run, if the version of this crate or of a dependency changes. So if a seed finds a bug, save `Cargo.lock` together
//!   with that seed.
//!
//! Let time pass with `tokio::time::sleep`. Nodes treat a jump by `tokio::time::advance` as a pause of the whole process.

#[doc(hidden)]
mod bbr;
mod certificates;
mod inbox;
mod link;
#[doc(hidden)]
mod network;
#[doc(hidden)]
mod pipe;
mod socket;
#[doc(hidden)]
pub mod unstable;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::backend::quic::CustomSocket;
use crate::config::seeded::{Hosts, Incarnations, Machines};
use crate::config::{Config, Runtime};
use crate::error::{BindError, ConfigError};
use crate::identity::Identity;
use crate::transport::{ClusterTransport, IN_PROCESS_PORT, WeakTransport};
use crate::util::sync::Mutex;
use crate::wire::address::Address;
use certificates::Authority;
pub use link::Link;
use network::Network;
use pipe::Pipe;

/// Host names get the addresses after this one. RFC 2544 reserves them for tests.
const NAMED_HOSTS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

/// A simulated network, with its own DNS and certificate authority. Clones refer to the same simulation.
///
/// Nodes join it with [`start`](Self::start). They open no socket, and reach only each other.
/// [The module](self) has an example.
///
/// # Panics
/// Each method that takes an [`Address`] panics if no node was ever started there.
#[derive(Clone)]
#[doc(alias("simulator", "SimulatedNetwork", "deterministic"))]
pub struct Simulation(Arc<Shared>);

// Its state is valid wherever a panic can occur, and programs may rely on this trait of `Simulation`.
impl std::panic::RefUnwindSafe for Shared {}

struct Shared {
    seed: u64,
    network: Network,
    hosts: Hosts,
    incarnations: Incarnations,
    machines: Arc<Machines>,
    nodes: Mutex<Nodes>,
}

#[derive(Default)]
struct Nodes {
    /// The socket of each address at which a node was started, and the latest node there.
    sockets: BTreeMap<Address, (SocketAddr, WeakTransport)>,
    /// Made for the first node that needs it.
    authority: Option<Authority>,
    starts: u64,
    /// Whether nodes lack the spare ports to which a connection migrates.
    without_spares: bool,
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("seed", &self.0.seed).finish_non_exhaustive()
    }
}

impl Simulation {
    /// Creates a network in which each pair of nodes has a separate link in each direction, with the properties of `link`. `seed`
    /// determines all of the simulation's random choices.
    ///
    /// # Panics
    /// Outside a tokio runtime, because the simulation uses the runtime's clock.
    #[track_caller]
    pub fn new(seed: u64, link: Link) -> Self {
        let in_runtime = tokio::runtime::Handle::try_current().is_ok();
        assert!(in_runtime, "a simulation must be created inside its tokio runtime");
        let mut pipe = Pipe::default();
        link.apply(&mut pipe);
        Self::on(seed, Network::with_pipe_per_pair(seed, pipe))
    }

    fn on(seed: u64, network: Network) -> Self {
        let sockets = network.clone();
        let hosts =
            Hosts::new(move |from, to| !sockets.is_bound(to) && !sockets.separates(from, to));
        let nodes = Mutex::default();
        Self(Arc::new(Shared {
            seed,
            network,
            hosts,
            incarnations: Incarnations::new(seed),
            machines: Arc::new(Machines::repeatable()),
            nodes,
        }))
    }

    /// Starts a node on `host`, a DNS name or an IP address. As with [`ClusterTransport::in_process`], the node's port is 1 unless
    /// `advertise_port` sets another. To restart a node, [`crash`](Self::crash) it or shut it down, and start it again.
    ///
    /// The node gets a certificate for `host`, and an incarnation from the seed unless `config` sets one. It runs with
    /// [`Runtime::Simulated`]. The settings `bind`, `advertise_host` and `runtime` are ignored. A DNS name resolves only after a
    /// node has started on it. It resolves to an IPv4 address in 198.18.0.0/15, so a node on an IPv6 address cannot reach a node
    /// that was started on a name.
    ///
    /// # Errors
    /// [`BindError::AddressTaken`] if a node runs at that host and port. [`BindError::Config`] if `host` is invalid or is an IP
    /// address in 198.18.0.0/15. Also `BindError::Config` if the setting `tcp` is on, because the network carries only UDP.
    pub fn start(&self, mut config: Config, host: &str) -> Result<ClusterTransport, BindError> {
        let port = config.advertise_port.unwrap_or(IN_PROCESS_PORT);
        let address = Address::new(&config.system, host, port).map_err(ConfigError::Address)?;
        let socket = SocketAddr::new(self.register(address.host())?, port);
        if self.0.network.is_bound(socket) {
            return Err(BindError::AddressTaken(address));
        }
        let identity = self.identity(address.host(), socket.ip())?;
        config.advertise_host = Some(address.host().into());
        config.runtime = Runtime::Simulated;
        config.hosts = Some(self.0.hosts.seen_from(address.host(), socket));
        self.bind_socket(config, socket, &identity)
    }

    /// Replaces the link between two nodes, in both directions. A partition between them stays in effect. Packets in flight keep
    /// their arrival times, and later ones queue behind them.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use cluster_quic::simulation::{Link, Simulation};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let config = cluster_quic::Config::builder("demo").build()?;
    /// let simulation = Simulation::new(7, Link::new());
    /// let paris = simulation.start(config.clone(), "paris")?;
    /// let tokyo = simulation.start(config, "tokyo")?;
    /// simulation.set_link(paris.address(), tokyo.address(), Link::new().delay(Duration::from_millis(110)));
    ///
    /// let begin = tokio::time::Instant::now();
    /// paris.peer(tokyo.address())?.connect().await?;
    /// assert!(begin.elapsed() >= Duration::from_millis(220));
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn set_link(&self, a: &Address, b: &Address, link: Link) {
        self.set_link_one_way(a, b, link.clone());
        self.set_link_one_way(b, a, link);
    }

    /// Like [`set_link`](Self::set_link), for the packets that `from` sends to `to`.
    #[track_caller]
    pub fn set_link_one_way(&self, from: &Address, to: &Address, link: Link) {
        let pipe = self.0.network.pipe_between(self.socket(from), self.socket(to));
        self.0.network.change(pipe, |pipe| link.apply(pipe));
    }

    /// Drops all packets between two nodes until [`heal`](Self::heal), even if one restarts. Packets in flight still arrive.
    ///
    /// The partition is silent: the nodes notice it only by their timeouts.
    #[track_caller]
    #[doc(alias("cut", "blackhole"))]
    pub fn partition(&self, a: &Address, b: &Address) {
        self.partition_one_way(a, b);
        self.partition_one_way(b, a);
    }

    /// Like [`partition`](Self::partition), for the packets that `from` sends to `to`.
    #[track_caller]
    pub fn partition_one_way(&self, from: &Address, to: &Address) {
        self.0.network.partition(self.socket(from), self.socket(to), true);
    }

    /// Ends a partition between two nodes, in both directions.
    #[track_caller]
    pub fn heal(&self, a: &Address, b: &Address) {
        let (a, b) = (self.socket(a), self.socket(b));
        self.0.network.partition(a, b, false);
        self.0.network.partition(b, a, false);
    }

    /// Stops a node from sending and receiving for `duration`, and returns at once. Packets wait, and none is lost.
    ///
    /// Unlike in a stopped process, the node's tasks and timers keep running. So the paused node also sees its peers as silent, and
    /// after the pause its membership protocol may tell other nodes that those peers have failed.
    #[track_caller]
    #[doc(alias = "stall")]
    pub fn pause(&self, node: &Address, duration: Duration) {
        self.0.network.pause(self.socket(node), duration);
    }

    /// Ends a node as a crash of its process would, and frees its address.
    ///
    /// The node says no goodbye, but packets that it has sent still arrive. Its running handlers are cancelled, the messages in its queues
    /// are not handled, and whatever you send through it fails. Tasks that your test has spawned for the node keep running, so you
    /// must abort those.
    #[track_caller]
    pub fn crash(&self, node: &Address) {
        self.kill(node);
        let running = self.0.nodes.lock().sockets[node].1.upgrade();
        running.inspect(ClusterTransport::abort);
    }

    /// Takes a node off the network without a goodbye, and frees its address. Packets that it has sent still arrive.
    ///
    /// Its handlers keep running until you drop its [`ClusterTransport`]. To stop them too, use [`crash`](Self::crash).
    #[track_caller]
    pub fn kill(&self, node: &Address) {
        self.0.network.unplug(self.socket(node));
    }

    /// Returns the host's IP address. A new name gets the next free one.
    fn register(&self, host: &str) -> Result<IpAddr, ConfigError> {
        let next = |known| Ipv4Addr::from_bits(NAMED_HOSTS.to_bits() + 1 + known as u32).into();
        match host.parse() {
            Ok(IpAddr::V4(ip)) if ip.to_bits() >> 17 == NAMED_HOSTS.to_bits() >> 17 => {
                let must = format!("outside {NAMED_HOSTS}/15, which host names use");
                Err(ConfigError::OutOfRange { field: "host", value: host.into(), must })
            }
            Ok(ip) => Ok(ip),
            Err(_) => Ok(self.0.hosts.get_or_insert(host, next)),
        }
    }

    fn identity(&self, host: &str, ip: IpAddr) -> Result<Identity, BindError> {
        let mut nodes = self.0.nodes.lock();
        let authority = match &mut nodes.authority {
            Some(authority) => authority,
            none => none.insert(Authority::new()?),
        };
        Ok(authority.identity(host, ip)?)
    }

    /// Starts a node whose socket replaces any other at `at`.
    fn bind_socket(
        &self,
        mut config: Config,
        at: SocketAddr,
        identity: &Identity,
    ) -> Result<ClusterTransport, BindError> {
        let Shared { seed, network, incarnations, machines, nodes, .. } = &*self.0;
        incarnations.assign(&mut config);
        config.machines = Some(Arc::clone(machines));
        config.available_memory = None;
        let (start, without_spares) = {
            let mut nodes = nodes.lock();
            nodes.starts += 1;
            (nodes.starts, nodes.without_spares)
        };
        let seed = (seed.rotate_left(8) ^ start).to_le_bytes();
        let seed = Some(std::array::from_fn(|n| seed[n % 8]));
        let socket = CustomSocket { socket: network.socket(at), seed };
        let node = if without_spares {
            ClusterTransport::bind_socket(config, identity, socket)
        } else {
            ClusterTransport::bind_socket_with_spares(config, identity, socket, network.spares(at))
        }?;
        nodes.lock().sockets.insert(node.address().clone(), (at, node.downgrade()));
        Ok(node)
    }

    #[track_caller]
    fn socket(&self, node: &Address) -> SocketAddr {
        let socket = self.0.nodes.lock().sockets.get(node).map(|(socket, _)| *socket);
        let Some(socket) = socket else {
            panic!("no node of this simulation was started at {node}")
        };
        socket
    }
}
