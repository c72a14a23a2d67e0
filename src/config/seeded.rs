//! What a network for tests puts in place of the wall clock and DNS, so that a run can be repeated.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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

/// The hosts of a simulation, as one node sees them. Clones share them.
#[derive(Clone)]
pub(crate) struct Hosts {
    names: Arc<Mutex<Names>>,
    /// The host whose resolver this is.
    viewer: Option<String>,
    is_bound: Arc<dyn Fn(SocketAddr) -> bool + Send + Sync + RefUnwindSafe>,
}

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
        is_bound: impl Fn(SocketAddr) -> bool + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        Self { names: Arc::default(), viewer: None, is_bound: Arc::new(is_bound) }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn seen_from(&self, host: &str) -> Self {
        Self { viewer: Some(host.into()), ..self.clone() }
    }

    pub(crate) fn resolve(&self, name: &str) -> Records {
        let names = self.names.lock();
        let own = self.viewer.clone().and_then(|host| names.overrides.get(&(host, name.into())));
        own.or(names.records.get(name)).cloned().unwrap_or(Some(Vec::new()))
    }

    /// Whether no node runs at `host`. A name on which none was started counts only if DNS has never heard of it.
    pub(crate) fn is_absent(&self, host: &str, port: u16) -> bool {
        let names = self.names.lock();
        match host.parse().ok().or(names.started.get(host).copied()) {
            Some(ip) => !(self.is_bound)(SocketAddr::new(ip, port)),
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
