//! Talks to the members that run atomr's daemon, so that a cluster can move to [`Cluster`](crate::atomr::Cluster) node by node.
//!
//! A daemon responds to each heartbeat with its list. Old entries circulate in such lists, so a daemon is believed only about
//! itself. The other nodes that it names are pinged, and speak for themselves.

use std::time::{Duration, Instant};

use atomr_cluster::{GossipPdu, Member, MemberStatus, MembershipState, VectorClock};

use super::{Membership, Stage};
use crate::adapters::atomr::cluster::table::{Entry, Phase, Record};
use crate::adapters::atomr::notices::{is_departing, notice};
use crate::wire::address::{Address, Incarnation};

impl Membership {
    pub(super) fn on_daemon_gossip(
        &mut self,
        now: Instant,
        from: &Address,
        incarnation: Incarnation,
        pdu: GossipPdu,
    ) {
        match pdu {
            GossipPdu::Status { version, .. } | GossipPdu::Merge { version, .. } => {
                self.send_list(from, &version);
                if self.table.of_process(from, incarnation).is_none() {
                    self.strangers.insert(from.clone());
                }
            }
            // One with an empty clock is a notice about another node.
            GossipPdu::Envelope { version, state, .. } if !version.versions.is_empty() => {
                self.on_daemon_list(now, from, incarnation, &version, &state.members);
            }
            _ => {}
        }
    }

    fn on_daemon_list(
        &mut self,
        now: Instant,
        from: &Address,
        incarnation: Incarnation,
        version: &VectorClock,
        members: &[Member],
    ) {
        let mut of_sender = None;
        let mut of_this_node = None;
        for member in members.iter().filter(|member| !is_departing(member)) {
            let Ok(address) = Address::try_from(&member.address) else { continue };
            if address == *from {
                of_sender = Some(member);
            } else if address == self.own.address {
                of_this_node = Some(member);
            } else if !self.table.is_active(&address) {
                self.strangers.insert(address);
            }
        }
        self.on_daemon(now, from, incarnation, of_sender);
        if !matches!(self.stage, Stage::Leaving { .. } | Stage::Left { .. }) {
            if of_this_node != self.own_entry().map(|own| &own.as_up) {
                self.send_list(from, version);
            }
            return;
        }
        let confirmed = if of_this_node.is_none() { self.table.version() } else { 0 };
        if let Some(daemon) = self.table.of_process(from, incarnation) {
            daemon.observed.confirmed = confirmed;
        }
        // Another daemon's list has overwritten the notice.
        if of_this_node.is_some() {
            self.notify_daemons(&self.own.address.clone());
            self.ping(now, from);
        }
    }

    /// A daemon has sent its list, in which it has `entry` unless it is departing.
    fn on_daemon(
        &mut self,
        now: Instant,
        from: &Address,
        incarnation: Incarnation,
        entry: Option<&Member>,
    ) {
        let known = self.table.of_process(from, incarnation).map(|known| known.record.phase);
        match (entry, known) {
            (Some(entry), None) => {
                let record = Record {
                    address: from.clone(),
                    process: self.table.successor(from, incarnation),
                    phase: Phase::Up,
                    // As daemons have it, so that they agree on the oldest member.
                    up_number: entry.up_number,
                    roles: entry.roles.clone(),
                    lease: None,
                };
                self.table.merge(now, record, Duration::ZERO);
            }
            (None, Some(Phase::Condemned)) => self.table.advance(now, from, Phase::Down),
            (None, Some(Phase::Up)) => self.table.advance(now, from, Phase::Left),
            _ => {}
        }
        if let Some(observed) = self.on_heard(now, from, incarnation) {
            observed.acked = Some(now);
        }
        if let (Stage::Seeking { since }, Some(_), Some(_)) = (&mut self.stage, self.cluster, entry)
        {
            *since = now;
        }
    }

    /// Sends the members that are up and reachable to a daemon whose clock is `theirs`. It leaves out the daemon's own entry, which
    /// would undo a `leave`.
    fn send_list(&mut self, to: &Address, theirs: &VectorClock) {
        if !self.is_member() {
            return;
        }
        let is_news = |entry: &&Entry| {
            let Record { address, phase, .. } = &entry.record;
            *phase == Phase::Up && address != to && !self.unreachable.contains(address)
        };
        let mut state = MembershipState::new();
        state.members = self.table.active().filter(is_news).map(|it| it.as_up.clone()).collect();
        // `join_through` waits until the seed's counter advances.
        let from = self.own.address.to_string();
        let counter = theirs.versions.get(&from).map_or(1, |counter| counter.saturating_add(1));
        let version = VectorClock { versions: [(from.clone(), counter)].into() };
        self.outbox.push((to.clone(), GossipPdu::Envelope { from, version, state }));
    }

    /// Tells the daemons that `member` is leaving, or that an operator has downed it.
    pub(super) fn notify_daemons(&mut self, member: &Address) {
        let Some(Entry { record, as_up, .. }) = self.table.get(member) else { return };
        let is_downed = record.phase == Phase::Condemned;
        let status = if is_downed { MemberStatus::Down } else { MemberStatus::Leaving };
        let incarnation = Some(record.process.incarnation);
        let pdu = notice(&self.own.address, &as_up.copy_with_status(status), incarnation);
        let daemons = self.table.active().filter(|entry| entry.is_daemon());
        self.outbox.extend(daemons.map(|daemon| (daemon.record.address.clone(), pdu.clone())));
    }
}
