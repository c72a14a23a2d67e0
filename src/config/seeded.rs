//! What a network for tests puts in place of the wall clock, files and DNS, so that a run can be repeated.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::panic::RefUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;

use super::Config;
use crate::util::random::SplitMix64;
use crate::util::sync::Mutex;
use crate::wire::address::Incarnation;

/// Counts incarnations up from a number that a seed decides. A node seeds its own random numbers with its incarnation.
#[derive(Debug)]
pub(crate) struct Incarnations(AtomicU64);

impl Incarnations {
    pub(crate) fn new(seed: u64) -> Self {
        // As long on the wire as one from the clock, and less than any.
        Self(AtomicU64::new(1 << 48 | SplitMix64::seed_from_u64(seed).next_u64() >> 16))
    }

    /// Gives a node an incarnation that is greater than all earlier ones, unless it has one.
    pub(crate) fn assign(&self, config: &mut Config) {
        let next = || Incarnation(self.0.fetch_add(1, Ordering::Relaxed));
        let Incarnation(taken) = *config.incarnation.get_or_insert_with(next);
        self.0.fetch_max(taken.saturating_add(1), Ordering::Relaxed);
    }
}

/// What the hosts of such a network keep when their processes restart.
#[derive(Debug)]
pub(crate) struct Machines {
    /// The Unix time at one instant of the runtime's clock, which may be paused.
    origin: (Duration, Instant),
    /// The content of each file.
    pub(crate) files: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    /// Each member of an actor cluster on the network holds a clone.
    pub(crate) members: Arc<()>,
}

// Its state is valid wherever a panic can occur, and programs may rely on this trait of `Config`.
impl RefUnwindSafe for Machines {}

impl Default for Machines {
    fn default() -> Self {
        Self::starting_at(UNIX_EPOCH.elapsed().unwrap_or_default())
    }
}

impl Machines {
    /// Their clocks show the same time in each run.
    pub(crate) fn repeatable() -> Self {
        /// 2026, as a Unix time.
        const START: Duration = Duration::from_secs(1_767_225_600);
        Self::starting_at(START)
    }

    fn starting_at(unix_time: Duration) -> Self {
        Self {
            origin: (unix_time, Instant::now()),
            files: Mutex::default(),
            members: Arc::default(),
        }
    }

    pub(crate) fn unix_time(&self) -> Duration {
        let (unix_time, instant) = self.origin;
        unix_time + instant.elapsed()
    }
}

/// The hosts of a simulation, as one node sees them. Clones share them.
#[derive(Clone)]
pub(crate) struct Hosts {
    names: Arc<Mutex<Names>>,
    /// The host and the socket of that node.
    viewer: Option<(String, SocketAddr)>,
    is_closed: Arc<IsClosed>,
}

/// Whether the node at the first socket can tell that none runs at the second.
type IsClosed = dyn Fn(SocketAddr, SocketAddr) -> bool + Send + Sync + RefUnwindSafe;

impl fmt::Debug for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hosts").finish_non_exhaustive()
    }
}

#[derive(Default)]
#[cfg_attr(not(feature = "simulation"), allow(dead_code))]
struct Names {
    records: BTreeMap<String, Records>,
    /// The address of each name on which a node was started, whatever DNS says.
    started: BTreeMap<String, IpAddr>,
    /// What one host's resolver returns for a name instead.
    overrides: BTreeMap<(String, String), Records>,
}

/// The addresses of a name; `None` during an outage.
type Records = Option<Vec<IpAddr>>;

impl Hosts {
    #[cfg(feature = "simulation")]
    pub(crate) fn new(
        is_closed: impl Fn(SocketAddr, SocketAddr) -> bool + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        Self { names: Arc::default(), viewer: None, is_closed: Arc::new(is_closed) }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn seen_from(&self, host: &str, socket: SocketAddr) -> Self {
        Self { viewer: Some((host.into(), socket)), ..self.clone() }
    }

    pub(crate) fn resolve(&self, name: &str) -> Records {
        let names = self.names.lock();
        let own =
            self.viewer.clone().and_then(|(host, _)| names.overrides.get(&(host, name.into())));
        own.or(names.records.get(name)).cloned().unwrap_or(Some(Vec::new()))
    }

    /// Whether the viewer can tell that no node runs at `host`. A name on which none was started counts only if DNS has never heard of it.
    pub(crate) fn is_absent(&self, host: &str, port: u16) -> bool {
        let names = self.names.lock();
        match host.parse().ok().or(names.started.get(host).copied()) {
            Some(ip) => self
                .viewer
                .as_ref()
                .is_some_and(|(_, own)| (self.is_closed)(*own, SocketAddr::new(ip, port))),
            None => !names.records.contains_key(host),
        }
    }

    /// `None` ends the override.
    #[cfg(feature = "simulation")]
    pub(crate) fn set_for(&self, host: &str, name: &str, records: Option<Records>) {
        let (overrides, key) = (&mut self.names.lock().overrides, (host.into(), name.into()));
        match records {
            Some(records) => overrides.insert(key, records),
            None => overrides.remove(&key),
        };
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn set(&self, name: &str, records: Records) {
        self.names.lock().records.insert(name.into(), records);
    }

    /// `new` returns the address with a number.
    #[cfg(feature = "simulation")]
    pub(crate) fn get_or_insert(&self, name: &str, new: impl Fn(usize) -> IpAddr) -> IpAddr {
        let Names { records: hosts, started, .. } = &mut *self.names.lock();
        let known = hosts.len();
        let records = hosts.entry(name.into()).or_default().get_or_insert_default();
        if records.is_empty() {
            records.extend((known..).map(new).find(|ip| !started.values().any(|used| used == ip)));
        }
        started.insert(name.into(), records[0]);
        records[0]
    }
}
