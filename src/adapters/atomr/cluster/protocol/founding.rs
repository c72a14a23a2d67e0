//! What an outsider does: it looks for a cluster and asks for a seat, or founds a cluster.
//!
//! A *seeker* knows of no cluster. It is *ready* once it has heard of none for some time, is a seed, and enough other seeds are
//! seekers too. Each seeker backs the lowest ready one that it hears, and that one founds the cluster when all that it hears do.
//! Backing only avoids collisions. Safety comes from view 0, which holds a majority of the seeds and needs all of them to go on.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::message::{Intent, Seeker, Standing};
use super::quorum::Verdict;
use super::view::{Record, View};
use super::{Membership, Sender, Stage, Time};
use crate::wire::address::Address;

/// How long a seeker waits for a cluster to show itself. Its members also need this time to find a seed that has restarted.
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
}

/// Why an outsider is still outside.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Obstacle {
    Discovery(Duration),
    NoSeed(BTreeMap<Address, String>),
    /// So many seeds are seekers, of so many. Nothing is known about these.
    Seeds(usize, usize, BTreeMap<Address, String>),
    Founder(Address),
    Foreign(Address),
    Refused(Address),
    /// These voters of the cluster do not respond.
    Voters(Vec<Address>),
    Admission,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// How many nodes a message names.
        const NAMED: usize = 5;
        let list = |f: &mut fmt::Formatter<'_>, seeds: &BTreeMap<Address, String>| {
            seeds.iter().take(NAMED).try_for_each(|(seed, why)| write!(f, "; {seed}: {why}"))
        };
        match self {
            Self::Discovery(time) => write!(f, "it looks for a running cluster for {time:?}"),
            Self::NoSeed(unknown) => {
                write!(f, "no seed reports a cluster, and this node is no seed")?;
                list(f, unknown)
            }
            Self::Seeds(seekers, all, unknown) => {
                write!(f, "only {seekers} of {all} seeds say that they are in no cluster")?;
                list(f, unknown)
            }
            Self::Founder(founder) => write!(f, "it waits for {founder} to agree on a founder"),
            Self::Foreign(node) => write!(
                f,
                "{node} runs atomr's daemon or an older release: stop all such nodes first"
            ),
            Self::Refused(node) => {
                write!(f, "{node} knows another process at this address, so a cluster may exist")
            }
            Self::Voters(silent) => {
                write!(f, "too few members of the cluster respond")?;
                silent.iter().take(NAMED).try_for_each(|voter| write!(f, "; {voter} does not"))
            }
            Self::Admission => write!(f, "the members have yet to admit it"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Search {
    began: Time,
    /// The last sign of a cluster, or else the start.
    quiet_since: Time,
    /// The last node that has spoken another protocol.
    foreign: Option<(Address, Time)>,
    /// The strangers to ping, each with the time of the last reason for that.
    acquaintances: BTreeMap<Address, Time>,
    /// The seekers that acknowledge pings, each with the time of the last such ping.
    seekers: BTreeMap<Address, (Seeker, Time)>,
    is_seed: bool,
    is_ready: bool,
    /// Whether an operator has told it to found a cluster.
    is_ordered: bool,
    /// Whether a winning set of its view responds.
    pub(super) may_join: bool,
    /// The last view in which it has asked for a seat.
    pub(super) asked: Option<Arc<View>>,
    obstacle: Obstacle,
}

impl Search {
    pub(super) fn new(now: Time) -> Self {
        Self {
            began: now,
            quiet_since: now,
            foreign: None,
            acquaintances: BTreeMap::new(),
            seekers: BTreeMap::new(),
            is_seed: false,
            is_ready: false,
            is_ordered: false,
            may_join: false,
            asked: None,
            obstacle: Obstacle::Discovery(DISCOVERY_TIME),
        }
    }

    pub(super) fn note_cluster(&mut self, now: Time) {
        (self.quiet_since, self.is_ready, self.may_join) = (now, false, false);
        self.seekers.clear();
    }

    pub(super) fn acquaintances(&mut self, now: Time) -> impl Iterator<Item = Address> {
        self.acquaintances.retain(|_, since| now < *since + MEMORY);
        self.acquaintances.keys().cloned()
    }

    /// The lowest first.
    fn seekers(&self, now: Time) -> impl Iterator<Item = &Seeker> {
        self.seekers.values().filter(move |(_, sent)| now < *sent + MEMORY).map(|(it, _)| it)
    }
}

impl Membership {
    /// Why this process has not joined yet.
    pub(crate) fn obstacle(&self) -> &Obstacle {
        if self.is_seated() { &Obstacle::Admission } else { &self.search.obstacle }
    }

    /// Pings the node at `address` for a while, because it may belong to a cluster that this process does not know.
    pub(crate) fn greet(&mut self, now: Time, address: &Address) {
        if *address != self.own.address
            && self.search.acquaintances.insert(address.clone(), now).is_none()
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

    pub(super) fn as_seeker(&self, now: Time) -> Box<Seeker> {
        let Search { is_seed, is_ready, .. } = self.search;
        let lowest = |is_own: bool, is: fn(&Seeker) -> bool| {
            let other = self.search.seekers(now).find(|it| is(it)).map(|it| &it.record);
            other.into_iter().chain(is_own.then_some(&self.own)).min_by_key(|it| &it.address)
        };
        let backs = lowest(is_ready, |it| it.is_ready).map(|record| record.id);
        let lowest = lowest(is_seed, |it| it.is_seed).map(|record| record.address.clone());
        Box::new(Seeker { record: self.own.clone(), is_seed, is_ready, backs, lowest })
    }

    pub(super) fn on_ping_of_stranger(&mut self, now: Time, sender: Sender<'_>, intent: Intent) {
        let is_member = matches!(intent, Intent::Stay | Intent::Leave | Intent::Exit);
        let shares_cluster = self.shares_cluster(sender.position);
        // Gossip can wait in a queue for longer than its sender lives. Only the acknowledgement of a recent ping proves anything.
        if self.view.is_none() || (is_member && !shares_cluster) {
            self.greet(now, sender.address);
        }
        match (intent, sender.position) {
            (Intent::Join(record), Some(position))
                if self.is_seated() && shares_cluster && record.address == *sender.address =>
            {
                self.candidates.insert(record.address.clone(), (*record, now, position.number));
            }
            (Intent::Seek(seeker), _) => {
                if let Some((known, _)) = self.search.seekers.get_mut(sender.address) {
                    known.is_ready = seeker.is_ready;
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
            Standing::Seeker(seeker) if self.view.is_none() => {
                if let Some(lowest) = &seeker.lowest {
                    self.greet(now, lowest);
                }
                if seeker.record.address == *sender.address {
                    self.search.seekers.insert(sender.address.clone(), (*seeker, sent));
                }
            }
            Standing::Visitor | Standing::Member(_) if self.view.is_none() => {
                self.search.note_cluster(now);
                if matches!(standing, Standing::Member(_)) {
                    self.fetch(sender.address);
                }
            }
            Standing::Member(report)
                if self.is_seated() && !self.shares_cluster(sender.position) =>
            {
                // This cluster counts its unreachable members too, because this process may be the one that is cut off.
                let size = if self.lease_end.is_some() { self.seats().len() } else { 0 };
                let rank = |size, position: Option<super::Position>| {
                    (size, Reverse(position.map(|it| it.cluster)))
                };
                let theirs = rank(report.reach as usize, sender.position);
                if report.reach > 0 && theirs > rank(size, self.position()) {
                    self.give_way(now);
                }
            }
            _ => {}
        }
    }

    /// A member of the view that this outsider has is alive. A joiner votes at once, so it asks only if it reaches enough voters.
    pub(super) fn on_ack_to_visitor(&mut self, now: Time) {
        self.search.quiet_since = now;
        if !self.search.may_join && self.reaches_voters(now) {
            (self.search.may_join, self.has_news) = (true, true);
            self.search.asked.clone_from(&self.view);
            self.search.obstacle = Obstacle::Admission;
            self.ping_all(now);
        }
    }

    fn reaches_voters(&self, now: Time) -> bool {
        self.voters.weigh(|id| self.contacts[&id].responds(now, self.own.lease)) == Verdict::Wins
    }

    /// An outsider's tick.
    pub(super) fn seek(&mut self, now: Time, census: &Census) {
        debug_assert_eq!(self.stage, Stage::Outside);
        self.search.is_seed = census.is_seed;
        self.search.seekers.retain(|_, (_, sent)| now < *sent + MEMORY);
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
        let founders = self.founders(now, census);
        self.search.is_ready = founders.is_ok();
        match founders.and_then(|founders| self.check_backing(now).map(|()| founders)) {
            Ok(founders) => {
                self.install(now, View::founded_by(self.own.id, founders));
                self.send_view(self.addresses(|_| true));
            }
            Err(obstacle) => self.search.obstacle = obstacle,
        }
    }

    /// The members of view 0, if this seeker is ready.
    fn founders(&self, now: Time, census: &Census) -> Result<Vec<Record>, Obstacle> {
        let search = &self.search;
        if let Some((node, _)) =
            search.foreign.as_ref().filter(|(_, at)| now < *at + DISCOVERY_TIME)
        {
            return Err(Obstacle::Foreign(node.clone()));
        }
        if now < search.quiet_since + DISCOVERY_TIME {
            return Err(Obstacle::Discovery(DISCOVERY_TIME));
        }
        if search.is_ordered {
            return Ok(vec![self.own.clone()]);
        }
        if let Some(node) = &census.refused_by {
            return Err(Obstacle::Refused(node.clone()));
        }
        let is_seed = |it: &&Seeker| it.is_seed || census.running.contains(&it.record.address);
        let mut seeds = Vec::from_iter(search.seekers(now).filter(is_seed).map(|it| &it.record));
        let mut unknown = census.unknown.clone();
        let mute = "it runs, but does not say whether it is in a cluster";
        unknown.extend(census.running.iter().map(|seed| (seed.clone(), mute.to_owned())));
        unknown.retain(|seed, _| seeds.iter().all(|it| it.address != *seed));
        if !census.is_seed {
            return Err(Obstacle::NoSeed(unknown));
        }
        let all = 1 + seeds.len() + census.vacant + census.unregistered + unknown.len();
        // A vacant seed promises nothing, so two sides of a partition could both count it. It counts only if no seed is silent.
        if seeds.len() < all / 2 && !unknown.is_empty() {
            return Err(Obstacle::Seeds(1 + seeds.len(), all, unknown));
        }
        let relies_on_dns =
            census.may_hide_seeds || (census.unregistered > 0 && seeds.len() < all / 2);
        if relies_on_dns && now < search.began + DNS_DISCOVERY_TIME {
            return Err(Obstacle::Discovery(DNS_DISCOVERY_TIME));
        }
        seeds.truncate(all / 2);
        seeds.push(&self.own);
        seeds.sort_by_key(|record| &record.address);
        Ok(seeds.into_iter().cloned().collect())
    }

    fn check_backing(&self, now: Time) -> Result<(), Obstacle> {
        let is_lower_and_ready = |it: &Seeker| it.is_ready && it.record.address < self.own.address;
        match self
            .search
            .seekers(now)
            .find(|it| is_lower_and_ready(it) || it.backs != Some(self.own.id))
        {
            Some(other) => Err(Obstacle::Founder(other.record.address.clone())),
            None => Ok(()),
        }
    }
}
