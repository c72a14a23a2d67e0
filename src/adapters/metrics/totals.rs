//! Adds up the peers' values for the exporter, by peer or for all together. Counters never fall here, although a
//! peer that was forgotten and comes back begins its statistics at 0.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use super::samples::{Counters, Gauges, Samples, Series, fold_in};
use crate::node_state::log_limit::LogLimit;
use crate::wire::address::Address;

/// A peer must be connected in so many reports in a row to take over a label. Short-lived ones do not get that far.
const SETTLED: u32 = 3;

/// All labels may change hands at once, and after that one in this time, because a metrics store keeps each for long.
const REASSIGNED_EVERY: Duration = Duration::from_secs(60);

/// The `peer` label of a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Whose {
    /// No label: the value is the node's, or that of all peers together.
    All,
    /// The peer's address.
    Peer(String),
    /// `other`, which all peers without a label of their own share.
    Other,
}

/// One peer's values at one moment.
pub(super) struct Seen {
    pub(super) address: Address,
    /// Changes when the node has forgotten the peer and knows it again, with counters that begin at 0.
    pub(super) session: u64,
    /// The peer only came and went, so it needs no label of its own.
    pub(super) only_passed: bool,
    pub(super) is_connected: bool,
    pub(super) samples: Samples,
}

/// The values to write to the recorder.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub(super) counters: BTreeMap<(Whose, Series), u64>,
    pub(super) gauges: BTreeMap<(Whose, Series), f64>,
}

/// What a reporter remembers from one report to the next.
#[derive(Debug)]
pub(super) struct Totals {
    /// How many peers have a label of their own at a time. `None`: there is no `peer`
    /// label.
    labels: Option<usize>,
    /// The peers of the last report.
    known: HashMap<Address, Known>,
    /// The peers that have a label. One that has departed keeps it until another needs it.
    labelled: BTreeSet<Address>,
    reassignments: LogLimit,
    /// The last counters of peers that were forgotten, added up by label.
    gone: BTreeMap<Whose, Counters>,
    /// The sum of all forgotten clients' counters at the last report.
    forgotten_clients: Counters,
    /// The gauges of the last report.
    gauges: BTreeSet<(Whose, Series)>,
}

#[derive(Debug)]
struct Known {
    whose: Whose,
    session: u64,
    counters: Counters,
    /// The part of them that was counted under an earlier label.
    relabelled_at: Counters,
    /// In how many reports in a row it was connected.
    connected_for: u32,
}

impl Known {
    fn own(&self) -> impl Iterator<Item = (Series, u64)> {
        let earlier = |series| self.relabelled_at.get(series).copied().unwrap_or(0);
        self.counters
            .iter()
            .map(move |(series, value)| (*series, value.saturating_sub(earlier(series))))
    }
}

impl Totals {
    pub(super) fn new(labels: Option<usize>) -> Self {
        Self {
            labels,
            known: HashMap::new(),
            labelled: BTreeSet::new(),
            reassignments: LogLimit::new(
                labels.unwrap_or(0).try_into().unwrap_or(u32::MAX),
                REASSIGNED_EVERY,
            ),
            gone: BTreeMap::new(),
            forgotten_clients: Counters::new(),
            gauges: BTreeSet::new(),
        }
    }

    /// Adds what forgotten clients have counted and no report has shown. `sum` covers all clients that are not among `peers`.
    /// Call this before [`update`](Self::update), which keeps what the last report has shown of them.
    pub(super) fn add_forgotten_clients(&mut self, peers: &[Seen], sum: Counters) {
        let present: HashSet<_> = peers.iter().map(|peer| (&peer.address, peer.session)).collect();
        let mut shown = std::mem::replace(&mut self.forgotten_clients, sum);
        for (address, known) in &self.known {
            if address.is_visitor() && !present.contains(&(address, known.session)) {
                for (series, value) in &known.counters {
                    *shown.entry(*series).or_default() += value;
                }
            }
        }
        let whose = if self.labels.is_some() { Whose::Other } else { Whose::All };
        for (series, value) in &self.forgotten_clients {
            let new = value.saturating_sub(shown.get(series).copied().unwrap_or(0));
            *self.gone.entry(whose.clone()).or_default().entry(*series).or_default() += new;
        }
    }

    /// Takes the values of the node and of all peers that it knows now, and returns what to write to the recorder.
    /// A peer that was forgotten since the last report appears once more, with its gauges at 0, and no certificate.
    pub(super) fn update(&mut self, peers: Vec<Seen>, node: Samples) -> Shown {
        let mut gauges: BTreeMap<Whose, Gauges> = BTreeMap::new();
        let mut now = HashSet::new();
        self.reassign_labels();
        for Seen { address, session, only_passed, is_connected, samples } in peers {
            let mut known = self.known.remove(&address).unwrap_or_else(|| {
                let (whose, (counters, relabelled_at)) =
                    (self.whose(&address, only_passed), Default::default());
                Known { whose, session, counters, relabelled_at, connected_for: 0 }
            });
            if std::mem::replace(&mut known.session, session) != session {
                self.let_go(&known);
                known.relabelled_at.clear();
            }
            known.counters = samples.counters;
            known.connected_for =
                if is_connected { known.connected_for.saturating_add(1) } else { 0 };
            let of_whom = gauges.entry(known.whose.clone()).or_default();
            samples.gauges.into_iter().for_each(|(series, value)| fold_in(of_whom, series, value));
            now.insert(address.clone());
            self.known.insert(address, known);
        }
        let forgotten: Vec<_> = self.known.extract_if(|peer, _| !now.contains(peer)).collect();
        let known = self.known.values().map(|known| &known.whose);
        let present = known.chain(forgotten.iter().map(|(_, known)| &known.whose)).cloned();
        let present: HashSet<_> = present.chain([Whose::All, Whose::Other]).collect();
        forgotten.iter().for_each(|(_, known)| self.let_go(known));

        gauges.entry(Whose::All).or_default().extend(node.gauges);
        let mut shown = Shown::default();
        let mut add = |whose: &Whose, (series, value)| {
            *shown.counters.entry((whose.clone(), series)).or_default() += value
        };
        for (whose, counters) in self.gone.iter().filter(|(whose, _)| present.contains(whose)) {
            counters.iter().for_each(|(series, value)| add(whose, (*series, *value)));
        }
        for known in self.known.values() {
            known.own().for_each(|counter| add(&known.whose, counter));
        }
        for (series, value) in node.counters {
            shown.counters.insert((Whose::All, series), value);
        }
        for (whose, gauges) in gauges {
            let mine = |(series, value)| ((whose.clone(), series), value);
            shown.gauges.extend(gauges.into_iter().map(mine));
        }
        let present = shown.gauges.keys().cloned().collect();
        for key in std::mem::replace(&mut self.gauges, present) {
            // 0 would say that a certificate expires now.
            let expiry = key.1.metric.name.ends_with("expires_seconds");
            shown.gauges.entry(key).or_insert(if expiry { f64::NAN } else { 0.0 });
        }
        shown
    }

    fn whose(&mut self, peer: &Address, only_passed: bool) -> Whose {
        let Some(labels) = self.labels else { return Whose::All };
        if !self.labelled.contains(peer) {
            if only_passed || self.labelled.len() >= labels {
                return Whose::Other;
            }
            self.labelled.insert(peer.clone());
        }
        Whose::Peer(peer.to_string())
    }

    /// Gives the labels of departed peers to those that stay, the longest connected first.
    fn reassign_labels(&mut self) {
        let is_due = |known: &Known| known.whose == Whose::Other && known.connected_for >= SETTLED;
        let due = self.known.iter().filter(|(_, known)| is_due(known));
        let due: BTreeSet<_> =
            due.map(|(peer, known)| (known.connected_for, peer.clone())).collect();
        for (_, peer) in due.into_iter().rev() {
            if Some(self.labelled.len()) >= self.labels {
                let is_forgotten = |peer: &&Address| !self.known.contains_key(*peer);
                let is_away = |peer: &&Address| self.known[*peer].connected_for == 0;
                let departed = self
                    .labelled
                    .iter()
                    .find(is_forgotten)
                    .or_else(|| self.labelled.iter().find(is_away));
                let Some(departed) =
                    departed.cloned().filter(|_| self.reassignments.line(Instant::now()))
                else {
                    return;
                };
                self.labelled.remove(&departed);
                self.relabel(&departed, Whose::Other);
                self.gone.remove(&Whose::Peer(departed.to_string()));
            }
            self.relabel(&peer, Whose::Peer(peer.to_string()));
            self.labelled.insert(peer);
        }
    }

    /// What the peer has counted so far stays under its old label, so that no counter falls.
    fn relabel(&mut self, peer: &Address, whose: Whose) {
        if let Some(known) = self.known.remove(peer) {
            self.let_go(&known);
            self.known.insert(
                peer.clone(),
                Known { whose, relabelled_at: known.counters.clone(), ..known },
            );
        }
    }

    fn let_go(&mut self, known: &Known) {
        let gone = self.gone.entry(known.whose.clone()).or_default();
        known.own().for_each(|(series, value)| *gone.entry(series).or_default() += value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::metrics::table::{self as t, Metric};

    fn series(metric: &'static Metric) -> Series {
        Series { metric, lane: None, word: None }
    }

    /// A peer with `count` associations so far. All its gauges have the value `queued`.
    fn seen(port: u16, session: u64, count: u64, queued: f64) -> Seen {
        let address = Address::new("sys", "h", port).unwrap();
        let mut samples = Samples::default();
        samples.counters.insert(series(&t::ASSOCIATIONS), count);
        samples.gauges.insert(series(&t::QUEUED), queued);
        samples.gauges.insert(series(&t::RTT), queued);
        samples.gauges.insert(series(&t::MTU), queued);
        Seen { address, session, only_passed: false, is_connected: false, samples }
    }

    type Labelled<T> = Vec<(Whose, T)>;

    /// Returns the counters, and the gauge of queued tells.
    fn update(totals: &mut Totals, peers: Vec<Seen>) -> (Labelled<u64>, Labelled<f64>) {
        let shown = totals.update(peers, Samples::default());
        let counters = shown.counters.into_iter().map(|((whose, _), value)| (whose, value));
        let queued = shown.gauges.into_iter().filter(|((_, s), _)| *s == series(&t::QUEUED));
        (counters.collect(), queued.map(|((whose, _), value)| (whose, value)).collect())
    }

    fn peer(port: u16) -> Whose {
        Whose::Peer(Address::new("sys", "h", port).unwrap().to_string())
    }

    #[test]
    fn counters_continue_when_a_forgotten_peer_comes_back() {
        let mut totals = Totals::new(Some(10));
        let (counters, _) = update(&mut totals, vec![seen(1, 7, 5, 1.0), seen(2, 8, 3, 2.0)]);
        assert_eq!(counters, [(peer(1), 5), (peer(2), 3)]);
        let (counters, gauges) = update(&mut totals, vec![seen(2, 8, 4, 2.0)]);
        assert_eq!(counters, [(peer(1), 5), (peer(2), 4)]);
        assert_eq!(gauges, [(peer(1), 0.0), (peer(2), 2.0)], "the gauge is set to 0");
        let (counters, gauges) = update(&mut totals, vec![seen(2, 8, 4, 2.0)]);
        assert_eq!(gauges, [(peer(2), 2.0)], "a forgotten peer is reported only once");
        assert_eq!(counters, [(peer(2), 4)]);
        let (counters, gauges) = update(&mut totals, vec![seen(1, 9, 2, 6.0), seen(2, 8, 4, 2.0)]);
        assert_eq!(counters, [(peer(1), 7), (peer(2), 4)]);
        assert_eq!(gauges, [(peer(1), 6.0), (peer(2), 2.0)]);
        // The peer is forgotten and comes back between two reports.
        let (counters, _) = update(&mut totals, vec![seen(1, 10, 1, 0.0), seen(2, 8, 4, 2.0)]);
        assert_eq!(counters, [(peer(1), 8), (peer(2), 4)]);
    }

    #[test]
    fn the_sum_of_all_peers_does_not_fall_when_one_is_forgotten() {
        let mut totals = Totals::new(None);
        let peers = || vec![seen(1, 7, 5, 1.0), seen(2, 8, 3, 2.0)];
        assert_eq!(update(&mut totals, peers()), (vec![(Whose::All, 8)], vec![(Whose::All, 3.0)]));
        let left = vec![seen(2, 8, 4, 2.0)];
        assert_eq!(update(&mut totals, left), (vec![(Whose::All, 9)], vec![(Whose::All, 2.0)]));
        assert_eq!(
            update(&mut totals, Vec::new()),
            (vec![(Whose::All, 9)], vec![(Whose::All, 0.0)])
        );
        assert_eq!(update(&mut totals, Vec::new()), (vec![(Whose::All, 9)], vec![]));
    }

    #[test]
    fn the_number_of_labels_is_limited_however_many_peers_there_are() {
        let mut totals = Totals::new(Some(2));
        // An exporter keeps the last value of each counter.
        let mut kept = BTreeMap::new();
        let mut of_gauges = BTreeSet::new();
        for n in 0..1_000 {
            let peers =
                vec![seen(1, 0, n, 1.0), seen(2 + n as u16, n, 1, 1.0), seen(5_000, 1, 1, 1.0)];
            let (counters, gauges) = update(&mut totals, peers);
            kept.extend(counters);
            of_gauges.extend(gauges.into_iter().map(|(whose, _)| whose));
            assert_eq!(kept.values().sum::<u64>(), n + (n + 1) + 1, "a peer's count is missing");
        }
        let labels = [peer(1), peer(2), Whose::Other];
        assert_eq!(kept.into_keys().collect::<Vec<_>>(), labels);
        assert_eq!(of_gauges.into_iter().collect::<Vec<_>>(), labels);
        assert_eq!(totals.known.len(), 3);
    }

    #[test]
    fn a_peer_that_stays_takes_the_label_of_a_departed_one() {
        let mut totals = Totals::new(Some(1));
        let mut kept = BTreeMap::from_iter(update(&mut totals, vec![seen(1, 0, 5, 0.0)]).0);
        for count in 1..=10 {
            let peers = vec![Seen { is_connected: true, ..seen(2, 1, count, 0.0) }];
            kept.extend(update(&mut totals, peers).0);
        }
        assert_eq!(Vec::from_iter(kept), [(peer(1), 5), (peer(2), 7), (Whose::Other, 3)]);
    }

    #[test]
    fn some_gauges_of_all_peers_show_the_largest_or_smallest_value() {
        let mut totals = Totals::new(None);
        let shown = totals.update(vec![seen(1, 7, 5, 1.0), seen(2, 8, 3, 2.0)], Samples::default());
        let gauge = |metric| shown.gauges[&(Whose::All, series(metric))];
        assert_eq!([gauge(&t::QUEUED), gauge(&t::RTT), gauge(&t::MTU)], [3.0, 2.0, 1.0]);
    }
}
