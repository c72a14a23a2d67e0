//! What a network for tests puts in place of the wall clock and DNS, so that a run can be repeated.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::Config;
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

/// The host names of a simulation. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hosts(Arc<Mutex<BTreeMap<String, Records>>>);

/// The addresses of a name; `None` during an outage.
type Records = Option<Vec<IpAddr>>;

impl Hosts {
    pub(crate) fn resolve(&self, name: &str) -> Records {
        self.0.lock().get(name).cloned().unwrap_or(Some(Vec::new()))
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn set(&self, name: &str, records: Records) {
        self.0.lock().insert(name.into(), records);
    }

    /// `new` gets the number of known names.
    #[cfg(feature = "simulation")]
    pub(crate) fn get_or_insert(&self, name: &str, new: impl FnOnce(usize) -> IpAddr) -> IpAddr {
        let mut hosts = self.0.lock();
        let known = hosts.len();
        let records = hosts.entry(name.into()).or_default().get_or_insert_default();
        if records.is_empty() {
            records.push(new(known));
        }
        records[0]
    }
}
