//! What an outsider does: it looks for a cluster and asks to join it, or founds a cluster.
//!
//! A *joiner* knows of no cluster. It is *ready* once it has heard of none for some time, is a seed, and enough other seeds are
//! joiners too. Each joiner backs the lowest ready one that it hears, and that one founds the cluster when all that it hears do.
//! Backing only avoids collisions. Safety comes from view 0, which holds a majority of the seeds and needs all of them to go on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::message::{Intent, Joiner, Standing};
use super::obstacle::Obstacle;
use super::quorum::Verdict;
use super::view::{Record, View};
use super::{Membership, Sender, Stage, Time};
use crate::wire::address::Address;

/// How long a joiner waits for a cluster to show itself. Its members also need this time to find a seed that has restarted.
const DISCOVERY_TIME: Duration = Duration::from_secs(5);

/// The same if DNS may hide seeds. Resolvers commonly keep an answer for up to 30 s.
const DNS_DISCOVERY_TIME: Duration = Duration::from_secs(35);

/// How long a message of a stranger counts: three of the longest heartbeat intervals.
const MEMORY: Duration = Duration::from_secs(3);

/// What a node has found out about its seeds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Census {
    pub(crate) is_seed: bool,
    /// The other seeds at which a node runs.
    pub(crate) running: BTreeSet<Address>,
    /// How many seeds certainly have no node.
    pub(crate) vacant: usize,
    /// How many have a name that DNS does not know.
    pub(crate) unregistered: usize,
    /// The remaining seeds, each with the reason why nothing is known.
    pub(crate) unknown: BTreeMap<Address, String>,
    /// Whether a name stands for any number of nodes, so that an answer may lack some.
    pub(crate) may_hide_seeds: bool,
    /// A peer that refuses this process, because it has known another one at this address.
    pub(crate) refused_by: Option<Address>,
    /// The [former voters](Membership::former_voters) at which certainly no node runs.
    pub(crate) vacant_voters: BTreeSet<Address>,
    /// Whether it is certain that no cluster exists, so that none has to show itself.
    pub(crate) has_no_member: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Search {
    began: Time,
    /// The last sign of a cluster, or else the start.
    quiet_since: Time,
    /// The last node that has spoken another protocol.
    foreign: Option<(Address, Time)>,
    /// The latest refusal by an interceptor, which explains the silence that any other obstacle would name.
    refusal: Option<(Obstacle, Time)>,
    /// The strangers to ping, each with the time of the last reason for that.
    contact_points: BTreeMap<Address, Time>,
    /// The joiners that acknowledge pings, each with the time of the last such ping.
    joiners: BTreeMap<Address, (Joiner, Time)>,
    is_seed: bool,
    is_ready: bool,
    /// Whether an operator has told it to found a cluster, and no cluster has shown itself since.
    is_ordered: bool,
    /// Whether the cluster that it remembers is known to have ended.
    pub(super) has_former_cluster_ended: bool,
    /// Whether a winning set of its view responds.
    pub(super) may_join: bool,
    /// The last view in which it has asked to join.
    pub(super) asked: Option<Arc<View>>,
    obstacle: Obstacle,
}

impl Search {
    pub(super) fn new(now: Time) -> Self {
        Self {
            began: now,
            quiet_since: now,
            foreign: None,
            refusal: None,
            contact_points: BTreeMap::new(),
            joiners: BTreeMap::new(),
            is_seed: false,
            is_ready: false,
            is_ordered: false,
            has_former_cluster_ended: false,
            may_join: false,
            asked: None,
            obstacle: Obstacle::Discovery(DISCOVERY_TIME),
        }
    }

    pub(super) fn note_cluster(&mut self, now: Time) {
        self.quiet_since = now;
        self.is_ready = false;
        self.may_join = false;
        self.is_ordered = false;
        self.has_former_cluster_ended = false;
        self.joiners.clear();
    }

    pub(super) fn contact_points(&mut self, now: Time) -> impl Iterator<Item = Address> {
        self.contact_points.retain(|_, since| now < *since + MEMORY);
        self.contact_points.keys().cloned()
    }

    /// The lowest first.
    pub(super) fn joiners(&self, now: Time) -> impl Iterator<Item = &Joiner> {
        self.joiners.values().filter(move |(_, sent)| now < *sent + MEMORY).map(|(it, _)| it)
    }

    pub(super) fn joiner_at(&self, now: Time, address: &Address) -> Option<&Joiner> {
        self.joiners.get(address).filter(|(_, sent)| now < *sent + MEMORY).map(|(it, _)| it)
    }
}

impl Membership {
    /// Why this process has not joined yet.
    pub(crate) fn obstacle(&self, now: Time) -> &Obstacle {
        match &self.search.refusal {
            Some((refusal, at)) if now < *at + DISCOVERY_TIME => refusal,
            _ if self.is_in_view() => &Obstacle::Admission,
            _ => &self.search.obstacle,
        }
    }

    /// The interceptor of `node` has not allowed this process to join.
    pub(crate) fn on_not_allowed(&mut self, now: Time, node: &Address, why: String) {
        // It goes on naming one node, so that the log has no new obstacle with each refusal.
        if !matches!(self.obstacle(now), Obstacle::NotAllowed(named, _) if named != node) {
            self.search.refusal = Some((Obstacle::NotAllowed(node.clone(), why), now));
            self.has_news = true;
        }
    }

    /// Whether this process knows no cluster, and looks for one at `address`.
    pub(crate) fn looks_for_cluster_at(&self, address: &Address) -> bool {
        self.view.is_none() && self.search.contact_points.contains_key(address)
    }

    /// Pings the node at `address` for a while, because it may belong to a cluster that this process does not know.
    pub(crate) fn probe(&mut self, now: Time, address: &Address) {
        if *address != self.own.address
            && self.search.contact_points.insert(address.clone(), now).is_none()
        {
            self.ping(now, vec![address.clone()]);
        }
    }

    /// The node at `from` runs atomr's daemon, or an older release.
    pub(crate) fn on_foreign(&mut self, now: Time, from: &Address) {
        self.search.foreign = Some((from.clone(), now));
        self.search.is_ready = false;
    }

    /// An operator vouches that the seeds which do not respond are in no cluster.
    pub(crate) fn order_founding(&mut self) {
        self.search.is_ordered = true;
    }

    pub(super) fn as_joiner(&self, now: Time) -> Box<Joiner> {
        let Search { is_seed, is_ready, .. } = self.search;
        let lowest = |is_own: bool, is: fn(&Joiner) -> bool| {
            let other = self.search.joiners(now).find(|it| is(it)).map(|it| &it.record);
            other.into_iter().chain(is_own.then_some(&self.own)).min_by_key(|it| &it.address)
        };
        let backs = lowest(is_ready, |it| it.is_ready).map(|record| record.id);
        let lowest = lowest(is_seed, |it| it.is_seed).map(|record| record.address.clone());
        Box::new(Joiner {
            record: self.own.clone(),
            is_seed,
            is_ready,
            backs,
            lowest,
            past: self.past(),
            last_votes: self.inheritance.last_votes(),
            abstention: self.inheritance.abstention,
        })
    }

    pub(super) fn on_ping_of_stranger(&mut self, now: Time, sender: Sender<'_>, intent: Intent) {
        let is_member = matches!(intent, Intent::Stay | Intent::Leave | Intent::Exit);
        let shares_cluster = self.shares_cluster(sender.position);
        // Gossip can wait in a queue for longer than its sender lives. Only the acknowledgement of a recent ping proves anything.
        if self.view.is_none() || (is_member && !shares_cluster) {
            self.probe(now, sender.address);
        }
        match (intent, sender.position) {
            (Intent::Join(record), Some(position))
                if self.is_in_view() && shares_cluster && record.address == *sender.address =>
            {
                self.candidates.insert(record.address.clone(), (*record, now, position.number));
            }
            (Intent::Discover(joiner), _) => {
                if let Some((known, _)) = self.search.joiners.get_mut(sender.address) {
                    known.is_ready = joiner.is_ready;
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_ack_of_stranger(
        &mut self,
        now: Time,
        sender: Sender<'_>,
        sent: Time,
        standing: Standing,
    ) {
        if now >= sent + DISCOVERY_TIME {
            return;
        }
        match standing {
            Standing::Joiner(joiner) if self.view.is_none() => {
                if let Some(lowest) = &joiner.lowest {
                    self.probe(now, lowest);
                }
                if joiner.record.address == *sender.address {
                    self.search.joiners.insert(sender.address.clone(), (*joiner, sent));
                }
            }
            Standing::Observer | Standing::Member(_) if self.view.is_none() => {
                self.search.note_cluster(now);
                if matches!(standing, Standing::Member(_)) {
                    self.fetch(sender.address);
                }
            }
            Standing::Member(report)
                if self.is_in_view() && !self.shares_cluster(sender.position) =>
            {
                self.on_ack_of_other_cluster(now, sender, &report);
            }
            _ => {}
        }
    }

    /// A member of the view that this outsider has is alive. A joiner votes at once, so it asks only if it reaches enough voters.
    pub(super) fn on_ack_to_observer(&mut self, now: Time) {
        self.search.quiet_since = now;
        self.search.is_ordered = false;
        if !self.search.may_join && self.reaches_voters(now) {
            self.search.may_join = true;
            self.has_news = true;
            self.search.asked.clone_from(&self.view);
            self.search.obstacle = Obstacle::Admission;
            self.ping_all(now);
        }
    }

    fn reaches_voters(&self, now: Time) -> bool {
        self.voters.weigh(|id| self.contacts[&id].responds(now, self.own.lease)) == Verdict::Wins
    }

    /// An outsider's tick.
    pub(super) fn discover(&mut self, now: Time, census: &Census) {
        debug_assert_eq!(self.stage, Stage::Outside);
        self.search.is_seed = census.is_seed;
        self.search.joiners.retain(|_, (_, sent)| now < *sent + MEMORY);
        if self.view.is_some() && now >= self.search.quiet_since + DISCOVERY_TIME {
            self.view = None;
            self.contacts.clear();
        }
        if self.view.is_some() {
            self.search.may_join &= self.reaches_voters(now);
            let is_silent = |id| !self.contacts[&id].responds(now, self.own.lease);
            self.search.obstacle = match self.search.may_join {
                true => Obstacle::Admission,
                false => {
                    Obstacle::Voters(self.addresses(|id| self.voters.contains(id) && is_silent(id)))
                }
            };
            return;
        }
        for voter in self.former_voters() {
            self.probe(now, &voter);
        }
        let former_cluster = self.check_former_cluster(now, census);
        self.search.has_former_cluster_ended = former_cluster.is_ok();
        let founders = self.founders(now, census, former_cluster);
        self.search.is_ready = founders.is_ok();
        match founders.and_then(|founders| self.check_backing(now).map(|()| founders)) {
            Ok(founders) => {
                self.install(now, View::founded_by(self.own.id, founders));
                self.send_view(self.addresses(|_| true));
            }
            Err(obstacle) => self.search.obstacle = obstacle,
        }
    }

    /// The members of view 0, if this joiner is ready.
    fn founders(
        &self,
        now: Time,
        census: &Census,
        former_cluster: Result<(), Obstacle>,
    ) -> Result<Vec<Record>, Obstacle> {
        let search = &self.search;
        if let Some((node, _)) =
            search.foreign.as_ref().filter(|(_, at)| now < *at + DISCOVERY_TIME)
        {
            return Err(Obstacle::Foreign(node.clone()));
        }
        if now < search.quiet_since + DISCOVERY_TIME && !census.has_no_member {
            return Err(Obstacle::Discovery(DISCOVERY_TIME));
        }
        if search.is_ordered {
            return Ok(vec![self.own.clone()]);
        }
        if let Some(node) = &census.refused_by {
            return Err(Obstacle::Refused(node.clone()));
        }
        if let Err(damage @ Obstacle::DamagedMemory(_)) = former_cluster {
            return Err(damage);
        }
        let is_seed = |it: &&Joiner| it.is_seed || census.running.contains(&it.record.address);
        let mut seeds = Vec::from_iter(search.joiners(now).filter(is_seed));
        let mut unknown = census.unknown.clone();
        let mute = "it runs, but does not say whether it is in a cluster";
        unknown.extend(census.running.iter().map(|seed| (seed.clone(), mute.to_owned())));
        unknown.retain(|seed, _| seeds.iter().all(|it| it.record.address != *seed));
        if !census.is_seed {
            return Err(Obstacle::NoSeed(unknown));
        }
        let all = 1 + seeds.len() + census.vacant + census.unregistered + unknown.len();
        // A vacant seed promises nothing, so two sides of a partition could both count it. It counts only if no seed is silent.
        if seeds.len() < all / 2 && !unknown.is_empty() {
            return Err(Obstacle::Seeds(1 + seeds.len(), all, unknown));
        }
        former_cluster?;
        let waiting = Vec::from_iter(seeds.extract_if(.., |it| !it.past.counts_for_founding()));
        // A seed that waits is not silent, so it keeps no vacant one from counting.
        let vacant = if unknown.is_empty() { census.vacant + census.unregistered } else { 0 };
        if seeds.len() + vacant < all / 2 {
            let why = "it remembers a cluster that may still run";
            unknown.extend(waiting.iter().map(|it| (it.record.address.clone(), why.to_owned())));
            return Err(Obstacle::Seeds(1 + seeds.len(), all, unknown));
        }
        let relies_on_dns =
            census.may_hide_seeds || (census.unregistered > 0 && seeds.len() < all / 2);
        if relies_on_dns && now < search.began + DNS_DISCOVERY_TIME {
            return Err(Obstacle::Discovery(DNS_DISCOVERY_TIME));
        }
        let others = seeds.into_iter().take(all / 2).map(|it| &it.record);
        let mut founders = Vec::from_iter(others.chain([&self.own]).cloned());
        founders.sort_by(|a, b| a.address.cmp(&b.address));
        Ok(founders)
    }

    fn check_backing(&self, now: Time) -> Result<(), Obstacle> {
        let is_lower_and_ready = |it: &Joiner| it.is_ready && it.record.address < self.own.address;
        match self
            .search
            .joiners(now)
            .find(|it| is_lower_and_ready(it) || it.backs != Some(self.own.id))
        {
            Some(other) => Err(Obstacle::Founder(other.record.address.clone())),
            None => Ok(()),
        }
    }
}
