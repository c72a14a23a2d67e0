//! Publishes a node's statistics through the [`metrics`](https://docs.rs/metrics) facade, for Prometheus or any
//! other exporter (feature `metrics`). The exporter must use version 0.25 of the facade: each version has a recorder of its own.
//!
//! A [`Reporter`] reads the statistics when you call it, for example on each scrape or every few seconds. The only extra work
//! between reports is counting requests by their `method` label. That label is the name of a declaration that this node calls
//! or of a handler that it serves, or else `other`.
//!
//! ```no_run
//! # async fn example(node: cluster_quic::ClusterTransport) {
//! use std::time::Duration;
//! use cluster_quic::metrics::{Options, Reporter};
//!
//! // Install the exporter first. Then either, on each scrape: `reporter.report()`; or:
//! let reporter = Reporter::new(&node, Options::new());
//! tokio::spawn(reporter.publish_every(Duration::from_secs(5)));
//! # }
//! ```
//!
//! [The table](#all-metrics) lists all metrics. The labels are `peer`
//! (an address), `lane` (for example `tell 3`), and `reason` or `state` (one of a few fixed words). Nodes without
//! a valid certificate cannot create labels. A member can use many addresses in turn, so the number of `peer`
//! labels is [limited](Options::max_peers).
//!
//! # Peers that go away
//!
//! A node forgets a peer that was neither connected nor needed for `retention` plus `backoff_max`. The next report sets the peer's
//! gauges to 0 and publishes its counters for the last time. Later reports do not update its metrics. So an exporter that drops idle metrics
//! (`PrometheusBuilder::idle_timeout`) forgets the peer, and any other exporter keeps showing the last values. If the peer
//! comes back, its counters continue from those values.
//!
//! The peer's certificate expiry becomes `NaN`. Report more often than `backoff_max`, or you may miss a peer's final values.
//!
//! A plain client is forgotten as soon as it has left. What it has counted since the last report goes to the label `other`.
//!
//! # Labels of gRPC methods
//!
//! A gRPC method has its path as the label `method`, such as `/helloworld.Greeter/SayHello`. A server counts a path under `other`
//! until its service has responded to it with a code other than `Unimplemented`, `Unauthenticated` or `PermissionDenied`, so that callers
//! cannot create labels.
//!
//! # Combined series, and several nodes
//!
//! A series that combines several peers or lanes shows their sum, unless its kind in the table is "largest" or "smallest". A node's messages
//! to itself are counted with its own address as the `peer`. Several nodes in one process each need their own [`Options::label`]. That holds
//! even if they run one after another, because a counter never decreases.
//!
#![doc = include_str!("metrics/table.md")]

mod facade;
mod samples;
mod table;
mod totals;

use std::sync::Arc;
use std::time::Duration;

use metrics::Label;

use crate::peer::pipeline::stats::Side;
use crate::telemetry::stats::KindStats;
use crate::telemetry::stats::PeerState;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::Mutex;
use crate::util::tasks::on_thread;
use facade::{Value, describe, record};
use samples::Series;
use totals::{Seen, Shown, Totals, Whose};

/// Which labels a [`Reporter`] uses.
#[derive(Debug, Clone)]
pub struct Options {
    peers: Option<usize>,
    by_lane: bool,
    labels: Vec<Label>,
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Options {
    /// The default: a label for each peer, up to 256 of them, and for each lane.
    pub fn new() -> Self {
        Self { peers: Some(256), by_lane: true, labels: Vec::new() }
    }

    /// Reports all peers together, without a `peer` label. Counters and most gauges are summed. RTTs, and the times for which a
    /// peer was unreachable or a lane was stuck, show the maximum. MTUs and the time until a certificate expires show the
    /// minimum.
    #[must_use]
    pub fn all_peers_together(mut self) -> Self {
        self.peers = None;
        self
    }

    /// Reports all lanes of a peer together, without a `lane` label. With the default number of lanes, this reduces the number
    /// of time series to about a third.
    #[must_use]
    pub fn all_lanes_together(mut self) -> Self {
        self.by_lane = false;
        self
    }

    /// How many peers get a label of their own. All further peers share the label `other`. Default 256.
    ///
    /// When all labels are taken, a peer that is connected in three consecutive reports takes the slot of a departed peer. A
    /// metrics store keeps old labels for a long time, so these reassignments are rate-limited: after the first `peers` of
    /// them, there is at most one per minute.
    #[must_use]
    pub fn max_peers(mut self, peers: usize) -> Self {
        self.peers = Some(peers);
        self
    }

    /// Adds a label to all metrics. If several nodes run in one process, give each a different label.
    #[must_use]
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.push(Label::new(name.into(), value.into()));
        self
    }
}

/// Reports one node's statistics. Use one per node, because two would write the same metrics.
///
/// It does not keep the node alive.
#[derive(Debug)]
pub struct Reporter {
    node: WeakTransport,
    by_lane: bool,
    labels: Vec<Label>,
    totals: Totals,
    /// As last reported.
    kinds: Vec<KindStats>,
    described: bool,
}

impl Reporter {
    /// Makes a reporter. It reports nothing until you call [`report`](Self::report) or
    /// [`publish_every`](Self::publish_every).
    pub fn new(node: &ClusterTransport, options: Options) -> Self {
        let Options { peers, by_lane, labels } = options;
        let totals = Totals::new(peers);
        Self {
            node: node.downgrade(),
            by_lane,
            labels,
            totals,
            kinds: Vec::new(),
            described: false,
        }
    }

    /// Writes the current statistics to the installed recorder. The first report also registers the metrics' descriptions.
    /// Returns `false` when the node is gone; that last report sets all gauges to 0, and you can stop reporting.
    ///
    /// Like [`peers`](ClusterTransport::peers), this briefly locks each lane of each peer, one after another.
    pub fn report(&mut self) -> bool {
        if !std::mem::replace(&mut self.described, true) {
            describe();
        }
        let node = self.node.upgrade();
        let (seen, forgotten_clients, own) =
            node.as_ref().map(|node| self.read(node)).unwrap_or_default();
        self.totals.add_forgotten_clients(&seen, forgotten_clients);
        let shown = self.totals.update(seen, own);
        self.record(shown);
        node.iter().for_each(|node| self.record_methods(node));
        self.record_entities(node.as_ref());
        node.is_some()
    }

    /// Reports at once and then every `period`, until the node is gone. Cancel-safe: reporting stops when you drop the future.
    pub async fn publish_every(self, period: Duration) {
        let reporter = Arc::new(Mutex::new(self));
        // tokio's interval panics if the period is 0.
        let mut ticks = tokio::time::interval(period.max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let reporter = Arc::clone(&reporter);
            let report = move || reporter.lock().report();
            // A report takes some milliseconds with a few dozen peers. That would hold up a worker of the runtime.
            match on_thread("cluster-quic-metrics", report).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot report metrics; retrying at the next interval")
                }
            }
        }
    }

    /// Returns the values of the known peers, of the forgotten clients, and of the node.
    fn read(&self, node: &ClusterTransport) -> (Vec<Seen>, samples::Counters, samples::Samples) {
        let (peers, forgotten_clients) = node.peers_and_forgotten_clients();
        // The node's messages to itself count, but it adds nothing to the number of peers.
        let (itself, peers): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|peer| peer.address == *node.address());
        let refused = node.refused_connections_by_kind();
        let now = node.node().config.wall_clock.now();
        let own = samples::of_node(&peers, &refused, node, now);
        let seen = peers.into_iter().chain(itself).map(|stats| Seen {
            only_passed: samples::came_and_went(&stats),
            samples: samples::of_peer(&stats, stats.address == *node.address(), self.by_lane, now),
            is_connected: stats.state == PeerState::Connected,
            session: stats.session,
            address: stats.address,
        });
        let forgotten_clients =
            forgotten_clients.map(|sum| samples::of_peer(&sum, false, self.by_lane, now).counters);
        (seen.collect(), forgotten_clients.unwrap_or_default(), own)
    }

    fn record(&self, shown: Shown) {
        let Shown { counters, gauges } = shown;
        for ((whose, series), value) in counters {
            record(series.metric, self.labels_of(&whose, &series), Value::Counter(value));
        }
        for ((whose, series), value) in gauges {
            record(series.metric, self.labels_of(&whose, &series), Value::Gauge(value));
        }
    }

    /// Without a `node`, the gauges are 0.
    fn record_entities(&mut self, node: Option<&ClusterTransport>) {
        if let Some(cluster) = node.and_then(|node| node.node().cluster_stats.lock().clone()) {
            self.kinds = cluster.entities.kinds;
        }
        let gauge = |value: u64| Value::Gauge(if node.is_some() { value as f64 } else { 0.0 });
        for kind in &self.kinds {
            let values = [
                (&table::KIND_LIVE, gauge(kind.live)),
                (&table::KIND_STARTS, Value::Counter(kind.starts)),
                (&table::KIND_FAILED_STARTS, Value::Counter(kind.failed_starts)),
                (&table::KIND_PANICS, Value::Counter(kind.panics)),
                (&table::KIND_EXPIRED_ASKS, Value::Counter(kind.expired_asks)),
                (&table::KIND_WAITING, gauge(kind.waiting)),
                (&table::KIND_HANDLER_TIME, Value::Counter(kind.handler_micros)),
            ];
            for (metric, value) in values {
                let mut labels = self.labels.clone();
                labels.push(label("kind", &kind.name));
                record(metric, labels, value);
            }
        }
    }

    fn record_methods(&self, node: &ClusterTransport) {
        for (side, word) in
            [(Side::Client, "client"), (Side::Server, "server"), (Side::Receiver, "receiver")]
        {
            for (method, counts) in node.handlers().pipeline.stats.report(side) {
                let record = |metric: &table::Metric, by: Option<&str>, value| {
                    let mut labels = self.labels.clone();
                    labels.extend([label("method", &method), label("side", word)]);
                    labels.extend(metric.labels.word().zip(by).map(|(name, by)| label(name, by)));
                    record(metric, labels, value);
                };
                record(&table::METHOD_CALLS, None, Value::Counter(counts.calls));
                for (reason, count) in counts.errors {
                    record(&table::METHOD_ERRORS, Some(reason), Value::Counter(count));
                }
                for (code, count) in counts.codes {
                    record(&table::GRPC_ERRORS, Some(code), Value::Counter(count));
                }
                for (calls, seconds) in counts.latencies.into_values() {
                    record(
                        &table::METHOD_DURATION,
                        None,
                        Value::Samples(calls, seconds / calls as f64),
                    );
                }
            }
        }
    }

    fn labels_of(&self, whose: &Whose, series: &Series) -> Vec<Label> {
        let mut labels = self.labels.clone();
        match whose {
            Whose::All => {}
            Whose::Peer(address) => labels.push(label("peer", address)),
            Whose::Other => labels.push(label("peer", "other")),
        }
        labels.extend(series.lane.map(|lane| label("lane", lane)));
        if let (Some(name), Some(word)) = (series.metric.labels.word(), series.word) {
            labels.push(label(name, word));
        }
        labels
    }
}

fn label(name: &'static str, value: impl ToString) -> Label {
    Label::new(name, value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics::Unit;
    use table::{Kind, Labels};

    /// The documentation's row for a metric.
    fn row(metric: &table::Metric) -> String {
        let kind = match metric.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Largest => "gauge, largest",
            Kind::Smallest => "gauge, smallest",
            Kind::Histogram => "histogram",
        };
        let unit = match metric.unit {
            Unit::Bytes => "bytes",
            Unit::Seconds => "seconds",
            _ => "",
        };
        let labels = match metric.labels {
            Labels::Node => String::new(),
            Labels::NodeBy(word) => word.into(),
            Labels::Peer => "peer".into(),
            Labels::PeerBy(word) => format!("peer, {word}"),
            Labels::Lane => "peer, lane".into(),
            Labels::Method => "method, side".into(),
            Labels::MethodBy(word) => format!("method, side, {word}"),
        };
        format!("| `{}` | {kind} | {unit} | {labels} | {} |", metric.name, metric.help)
    }

    #[test]
    fn the_documentation_has_the_same_table() {
        let text = include_str!("metrics/table.md");
        let is_row = |line: &&str| line.starts_with("| `cluster_quic_");
        let theirs: Vec<_> = text.lines().filter(is_row).collect();
        let ours: Vec<_> = table::ALL.iter().map(|metric| row(metric)).collect();
        assert_eq!(theirs, ours, "the table should be\n{}", ours.join("\n"));
    }

    #[test]
    fn released_metrics_keep_their_names_kinds_and_labels() {
        let line = |m: &&table::Metric| format!("{} {:?} {:?}", m.name, m.kind, m.labels);
        let present: Vec<_> = table::ALL.iter().map(line).collect();
        for released in include_str!("metrics/released.txt").lines() {
            assert!(present.iter().any(|line| line == released), "{released} is gone");
        }
    }

    #[test]
    fn names_follow_prometheus_conventions() {
        for metric in table::ALL {
            let name = metric.name;
            let counter = metric.kind == Kind::Counter;
            assert_eq!(name.ends_with("_total"), counter, "{name}");
            let base = name.trim_end_matches("_total");
            assert_eq!(base.ends_with("_bytes"), metric.unit == Unit::Bytes, "{name}");
            assert_eq!(base.ends_with("_seconds"), metric.unit == Unit::Seconds, "{name}");
            assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
        }
        let mut names: Vec<_> = table::ALL.iter().map(|metric| metric.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), table::ALL.len());
    }
}
