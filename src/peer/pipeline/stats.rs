//! Counts the requests of each name, for the metrics. Without that feature it does nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::intercept::Failure;
use super::table::RequestKind;
use crate::error::CallError;
use crate::util::sync::{Mutex, RwLock};

/// Stands for names that this node has not declared, so that no peer can create labels.
const OTHER: &str = "other";
/// On each side. An application may make up names without end too.
const MAX_NAMES: usize = 1024;
/// The buckets of latencies are 9 % wide.
const BUCKETS_PER_DOUBLING: f64 = 8.0;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Side {
    Client,
    Server,
    /// Of tells and gossip. They have no durations, because reading the clock takes a part of the time of a small one.
    Receiver,
}

impl Side {
    pub(super) fn serving(kind: RequestKind) -> Self {
        if matches!(kind, RequestKind::Tell | RequestKind::Gossip) {
            Self::Receiver
        } else {
            Self::Server
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct MethodStats(Arc<[RwLock<foldhash::HashMap<String, Shared>>; 3]>);

type Shared = Arc<Mutex<Counts>>;

#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// How many calls have begun.
    pub(crate) calls: u64,
    pub(crate) errors: BTreeMap<&'static str, u64>,
    /// The errors of gRPC once more, by status code.
    #[cfg_attr(not(any(feature = "metrics", feature = "tonic")), expect(dead_code))]
    pub(crate) codes: BTreeMap<&'static str, u64>,
    /// For each bucket, the number of calls since the last report and the sum of their seconds.
    pub(crate) latencies: BTreeMap<i16, (usize, f64)>,
}

impl MethodStats {
    /// Counts so many `requests` of one name. `declared` is `None` if this node has not declared it.
    fn add(&self, side: Side, declared: Option<&str>, requests: u64) -> Option<Shared> {
        if !cfg!(feature = "metrics") {
            return None;
        }
        let (table, name) = (&self.0[side as usize], declared.unwrap_or(OTHER));
        let known = table.read().get(name).cloned();
        let counts = known.unwrap_or_else(|| {
            let mut table = table.write();
            let name = if table.len() < MAX_NAMES { name } else { OTHER };
            Arc::clone(table.entry(name.into()).or_default())
        });
        counts.lock().calls += requests;
        Some(counts)
    }

    pub(super) fn begin(&self, side: Side, declared: Option<&str>) -> Measured {
        let begun = || (!matches!(side, Side::Receiver)).then(Instant::now);
        Measured(self.add(side, declared, 1).map(|counts| (Label::Known(counts), begun())))
    }

    fn if_known<'a>(&self, side: Side, name: &'a str) -> Option<&'a str> {
        self.0[side as usize].read().contains_key(name).then_some(name)
    }

    /// A gRPC service does not list its methods. So a path is a label only once the service has [confirmed](Self::confirm) it, and until
    /// then its requests are counted when they end.
    pub(super) fn begin_grpc(&self, path: &str) -> Measured {
        if !cfg!(feature = "metrics") || self.if_known(Side::Server, path).is_some() {
            return self.begin(Side::Server, Some(path));
        }
        let label = Label::Unconfirmed(Box::new((self.clone(), path.into())));
        Measured(Some((label, Some(Instant::now()))))
    }

    #[cfg(feature = "tonic")]
    pub(crate) fn confirm(&self, path: &str) {
        self.add(Side::Server, Some(path), 0);
    }

    /// Counts the failure of a request that has ended as a call, and whose response went on as a stream.
    #[cfg(feature = "tonic")]
    pub(crate) fn count_late(&self, side: Side, path: &str, failure: Failure) {
        if let Some(counts) = self.add(side, self.if_known(side, path), 0) {
            *counts.lock().errors.entry(failure.kind()).or_default() += 1;
        }
    }

    /// A client's `path` is its own choice, so it is a label even if no request has left.
    #[cfg(feature = "tonic")]
    pub(crate) fn count_code(&self, side: Side, path: &str, code: &'static str) {
        let label =
            if matches!(side, Side::Client) { Some(path) } else { self.if_known(side, path) };
        if let Some(counts) = self.add(side, label, 0) {
            *counts.lock().codes.entry(code).or_default() += 1;
        }
    }

    /// Counts tells that have ended, of which some have failed.
    pub(crate) fn count(&self, declared: Option<&str>, tells: u64, failures: &[Failure]) {
        let Some(counts) = self.add(Side::Receiver, declared, tells) else { return };
        failures
            .iter()
            .for_each(|failure| *counts.lock().errors.entry(failure.kind()).or_default() += 1);
    }

    /// Returns all counts, and takes the latencies.
    #[cfg(feature = "metrics")]
    pub(crate) fn report(&self, side: Side) -> Vec<(String, Counts)> {
        let table = self.0[side as usize].read();
        let report = |(name, counts): (&String, &Shared)| {
            let Counts { calls, errors, codes, latencies } = &mut *counts.lock();
            let (errors, latencies) = (errors.clone(), std::mem::take(latencies));
            (name.clone(), Counts { calls: *calls, errors, codes: codes.clone(), latencies })
        };
        table.iter().map(report).collect()
    }
}

/// A call in flight. Dropped before its [`end`](Self::end), it counts as cancelled.
#[derive(Default)]
pub(crate) struct Measured(Option<(Label, Option<Instant>)>);

enum Label {
    Known(Shared),
    /// The path of an incoming gRPC request, which is not counted yet.
    Unconfirmed(Box<(MethodStats, String)>),
}

impl Label {
    fn counts(self) -> Option<Shared> {
        match self {
            Self::Known(counts) => Some(counts),
            Self::Unconfirmed(request) => {
                let (stats, path) = &*request;
                stats.add(Side::Server, stats.if_known(Side::Server, path), 1)
            }
        }
    }
}

impl Measured {
    /// A response that has arrived may still fail to be decoded, so this leaves a success open.
    pub(crate) fn end_if_failed<T>(
        &mut self,
        result: &Result<T, CallError>,
        outcome: fn(&T) -> Result<(), Failure>,
    ) {
        if let failed @ Err(_) = Failure::of(result, outcome) {
            self.end(failed);
        }
    }

    /// Only the first end counts.
    pub(crate) fn end(&mut self, outcome: Result<(), Failure>) {
        let Some((label, begun)) = self.0.take() else { return };
        let Some(counts) = label.counts() else { return };
        let mut counts = counts.lock();
        if let Some(seconds) = begun.map(|begun| begun.elapsed().as_secs_f64()) {
            let bucket = (seconds.max(1e-6).log2() * BUCKETS_PER_DOUBLING).floor() as i16;
            let (calls, sum) = counts.latencies.entry(bucket).or_default();
            (*calls, *sum) = (*calls + 1, *sum + seconds);
        }
        if let Err(failure) = outcome {
            *counts.errors.entry(failure.kind()).or_default() += 1;
        }
    }
}

impl Drop for Measured {
    fn drop(&mut self) {
        self.end(Err(Failure::CANCELLED));
    }
}
