//! [`Membership`]: the state machine of one node. It takes heartbeats and the time, and leaves the gossip to send.
//!
//! Each member pings every other one, and the acknowledgements bring the changes of their tables. There is no leader: a node
//! makes itself a member, and any member downs another one that the [resolver](super::resolver) has given up.
//!
//! * `joining` finds or founds a cluster, `failures` notices and downs lost members, and `leaving` ends the membership.
//! * `daemons` talks to the members that run atomr's daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use atomr_cluster::GossipPdu;

use super::Removal;
use super::heartbeat::{ClusterId, Heartbeat, Kind};
use super::lease::Lease;
use super::resolver::Resolver;
use super::table::{Entry, Phase, Table};
use crate::wire::address::{Address, Incarnation};

mod daemons;
mod failures;
mod joining;
mod leaving;

/// A process is unreachable when it has not responded to so many heartbeats.
const UNREACHABLE_AFTER_HEARTBEATS: u32 = 5;

/// What a node says about itself.
pub(super) struct Own {
    pub(super) address: Address,
    pub(super) incarnation: Incarnation,
    pub(super) roles: Vec<String>,
    pub(super) lease: Lease,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It looks for a cluster, and no member has responded after `since`.
    Seeking {
        since: Instant,
    },
    Member,
    /// It is still a member, and gives the application time to stop its work.
    Leaving {
        until: Instant,
    },
    /// It is no member any more, and waits for the others to confirm that.
    Left {
        until: Instant,
    },
    Ended {
        removal: Removal,
        is_confirmed: bool,
    },
}

/// How far this node and another one have each other's tables. The other one need not be a member.
struct Contact {
    incarnation: Incarnation,
    /// The version up to which this node has the other's table.
    seen: u64,
    /// The version up to which the other has this node's table.
    sent: u64,
    /// This node's heartbeats since the other's last message.
    missed: u32,
}

pub(super) struct Membership {
    pub(super) own: Own,
    pub(super) stage: Stage,
    pub(super) table: Table,
    pub(super) unreachable: BTreeSet<Address>,
    /// New members that this node has never heard, and that are not yet unreachable.
    unheard: BTreeSet<Address>,
    pub(super) outbox: Vec<(Address, GossipPdu)>,
    resolver: Resolver,
    started: Instant,
    cluster: Option<ClusterId>,
    contacts: BTreeMap<Address, Contact>,
    /// Nodes that are not in the table, but may be members of some cluster. The next tick pings them.
    strangers: BTreeSet<Address>,
}

impl Membership {
    pub(super) fn new(now: Instant, own: Own, resolver: Resolver) -> Self {
        Self {
            own,
            stage: Stage::Seeking { since: now },
            table: Table::default(),
            unreachable: BTreeSet::new(),
            unheard: BTreeSet::new(),
            outbox: Vec::new(),
            resolver,
            started: now,
            cluster: None,
            contacts: BTreeMap::new(),
            strangers: BTreeSet::new(),
        }
    }

    pub(super) fn is_member(&self) -> bool {
        matches!(self.stage, Stage::Member | Stage::Leaving { .. })
    }

    /// Call this once in each heartbeat interval, and first after a pause of the process.
    pub(super) fn tick(&mut self, now: Instant, may_found: bool) {
        self.check_lease(now);
        self.count_missed_heartbeats();
        self.table.expire_tombstones(now);
        // A member's contact outlasts a partition, so that the two need not exchange their whole tables.
        self.contacts.retain(|address, contact| {
            contact.missed = contact.missed.saturating_add(1);
            contact.missed <= UNREACHABLE_AFTER_HEARTBEATS || self.table.is_active(address)
        });
        self.check_seeking(now, may_found);
        self.advance(now);
        if !matches!(self.stage, Stage::Ended { .. }) {
            self.ping_members(now);
            for stranger in std::mem::take(&mut self.strangers) {
                self.ping(now, &stranger);
            }
        }
    }

    /// `incarnation` is that of the connection which has brought the gossip.
    pub(super) fn on_gossip(
        &mut self,
        now: Instant,
        from: &Address,
        incarnation: Incarnation,
        pdu: GossipPdu,
    ) {
        let version = self.table.version();
        match Heartbeat::decode(&pdu) {
            Some(Ok(heartbeat)) => self.on_heartbeat(now, from, heartbeat),
            Some(Err(error)) => tracing::debug!(%from, %error, "malformed heartbeat"),
            None => self.on_daemon_gossip(now, from, incarnation, pdu),
        }
        let is_settled = self.own_entry().is_some_and(|own| own.record.phase == Phase::Up);
        if !is_settled || !self.unreachable.is_empty() || self.table.version() != version {
            self.advance(now);
        }
    }

    fn on_heartbeat(&mut self, now: Instant, from: &Address, heartbeat: Heartbeat) {
        let is_for_us = heartbeat.to == Some(self.own.incarnation);
        let seen = if is_for_us { heartbeat.seen } else { 0 };
        let acked = match heartbeat.kind {
            Kind::Ack if is_for_us => {
                self.started.checked_add(heartbeat.stamp.min(now - self.started))
            }
            _ => None,
        };
        if let Some(cluster) = heartbeat.cluster.filter(|_| heartbeat.reach > 0) {
            self.on_member_of(now, from, cluster, heartbeat.reach, acked);
        }

        let new = Contact { incarnation: heartbeat.from, seen: 0, sent: seen, missed: 0 };
        let known = self.contacts.get(from).filter(|known| known.incarnation == heartbeat.from);
        let mut contact = Contact { seen: known.map_or(0, |known| known.seen), ..new };
        let is_same_cluster = self.cluster.is_some() && heartbeat.cluster == self.cluster;
        // Only then does this node know all that the sender knew.
        let is_complete = is_same_cluster && heartbeat.base <= contact.seen;
        if is_complete {
            contact.seen = contact.seen.max(heartbeat.version);
        }
        self.contacts.insert(from.clone(), contact);

        // What a removed process says is void. It may have downed the others on its side of a partition.
        let has_ended =
            self.table.of_process(from, heartbeat.from).is_some_and(|it| !it.is_active());
        let mut newcomers = Vec::new();
        if is_same_cluster && !has_ended {
            for (record, age) in heartbeat.changes {
                let address = record.address.clone();
                if self.table.merge(now, record, age) {
                    self.unreachable.remove(&address);
                    newcomers.push(address);
                }
            }
        }
        if let Some(observed) = self.on_heard(now, from, heartbeat.from).filter(|_| is_complete) {
            observed.confirmed = seen;
            let is_final = heartbeat.reach == 0;
            if !observed.is_final && (acked > observed.acked || is_final) {
                observed.acked = observed.acked.max(acked);
                observed.silences = heartbeat.silences;
                observed.is_final = is_final;
            }
        }
        self.check_own_record(now);
        if heartbeat.kind == Kind::Ping {
            self.send(now, from, Kind::Ack, heartbeat.stamp);
        }
        for newcomer in newcomers {
            if self.table.is_active(&newcomer) {
                self.ping(now, &newcomer);
            }
        }
    }

    /// Takes each step that is possible now.
    fn advance(&mut self, now: Instant) {
        self.unreachable.retain(|address| self.table.is_active(address));
        self.down_accused(now);
        self.advance_joining(now);
        self.advance_leaving(now);
    }

    /// `None` while this node is no member.
    pub(super) fn own_entry(&self) -> Option<&Entry> {
        self.table.get(&self.own.address).filter(|_| self.is_member())
    }

    /// The active members apart from this node.
    fn others(&self) -> impl Iterator<Item = &Entry> {
        self.table.active().filter(|entry| !self.is_own(entry))
    }

    fn is_own(&self, entry: &Entry) -> bool {
        entry.record.address == self.own.address
    }

    /// Moves this node's own record on, and tells all members at once.
    fn announce(&mut self, now: Instant, phase: Phase) {
        self.table.advance(now, &self.own.address, phase);
        self.ping_members(now);
    }

    fn ping_members(&mut self, now: Instant) {
        for member in Vec::from_iter(self.others().map(|entry| entry.record.address.clone())) {
            self.ping(now, &member);
        }
    }

    pub(super) fn ping(&mut self, now: Instant, to: &Address) {
        if *to != self.own.address {
            self.send(now, to, Kind::Ping, now - self.started);
        }
    }

    fn send(&mut self, now: Instant, to: &Address, kind: Kind, stamp: Duration) {
        let contact = self.contacts.get(to);
        let version = self.table.version();
        // Pings to a silent node queue up, so they carry no changes. The last ones do, because no others follow.
        let is_last = matches!(self.stage, Stage::Ended { .. });
        let base = match contact {
            Some(contact) if is_last || contact.missed <= UNREACHABLE_AFTER_HEARTBEATS => {
                contact.sent
            }
            _ => version,
        };
        let heartbeat = Heartbeat {
            kind,
            stamp,
            from: self.own.incarnation,
            to: contact.map(|contact| contact.incarnation),
            cluster: self.cluster,
            reach: self.reach(),
            seen: contact.map_or(0, |contact| contact.seen),
            base,
            version,
            changes: self.table.changes_after(now, base),
            silences: self.silences(now),
        };
        match heartbeat.encode(&self.own.address) {
            Ok(pdu) => self.outbox.push((to.clone(), pdu)),
            Err(error) => tracing::error!(%error, "cannot encode the list of members"),
        }
    }

    fn reach(&self) -> u32 {
        let reach = self.table.active_count().saturating_sub(self.unreachable.len());
        if self.is_member() { u32::try_from(reach.max(1)).unwrap_or(u32::MAX) } else { 0 }
    }
}
