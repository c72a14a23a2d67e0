//! [`Table`]: the latest process at each address, and how far it has come.
//!
//! Records only move forward, to a later phase or to a later process. So nodes agree once they have heard the same records, in
//! whatever order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use atomr_cluster::{Member, MemberStatus};
use serde::{Deserialize, Serialize};

use super::lease::Lease;
use crate::wire::address::{Address, Incarnation};

/// How long a process is remembered after its end, so that late gossip cannot bring it back.
const TOMBSTONE_LIFETIME: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Phase {
    Joining,
    Up,
    Leaving,
    /// Somebody has downed it, but it may not know that yet.
    Condemned,
    /// It knows that it is no member any more, or its process has ended.
    Down,
    Left,
}

impl Phase {
    /// Whether the process may still count itself a member.
    pub(super) fn is_active(self) -> bool {
        self <= Self::Condemned
    }
}

/// What nodes tell each other about a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) address: Address,
    pub(super) process: Process,
    pub(super) phase: Phase,
    /// Greater than that of each member that was up before this one. It may still grow when the member goes up.
    pub(super) up_number: i32,
    pub(super) roles: Vec<String>,
    /// `None` for a member that runs atomr's daemon.
    pub(super) lease: Option<Lease>,
}

/// Identifies and orders the processes at one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Process {
    /// The incarnation, or a greater number if the process has started with its clock set back.
    generation: u64,
    pub(super) incarnation: Incarnation,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    /// When it joined, or when it ended if it has.
    pub(super) since: Instant,
    /// The table's version at the record's last change.
    pub(super) version: u64,
    /// The record as atomr's type, with the status `Up`.
    pub(super) as_up: Member,
    pub(super) observed: Observed,
}

/// What this node has observed of a process. That is not passed on.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// When its last message arrived.
    pub(super) heard: Option<Instant>,
    /// This node's heartbeats since then. Unlike the clock, this count does not advance while this process is paused.
    pub(super) missed: u32,
    /// When this node sent the last ping that the process has acknowledged.
    pub(super) acked: Option<Instant>,
    /// Whom it had not heard in that acknowledgement.
    pub(super) silences: Vec<Silence>,
    /// Whether `silences` is from the end of its membership, and so names all members.
    pub(super) is_final: bool,
    /// The version up to which it has this node's table.
    pub(super) confirmed: u64,
}

/// What a member says about another one that it does not hear.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Silence {
    pub(super) member: Address,
    pub(super) process: Process,
    /// The time since its last message, or since both have joined if that is shorter.
    pub(super) length: Duration,
    pub(super) was_ever_heard: bool,
}

impl Entry {
    pub(super) fn is_active(&self) -> bool {
        self.record.phase.is_active()
    }

    pub(super) fn is_daemon(&self) -> bool {
        self.record.lease.is_none()
    }

    /// Whether it is a member for the application: not yet removed.
    pub(super) fn is_listed(&self, now: Instant) -> bool {
        let margin = self.record.lease.map_or(Duration::ZERO, Lease::removal_margin);
        self.is_active() || (self.record.phase == Phase::Down && now < self.since + margin)
    }

    pub(super) fn was_acked_within(&self, limit: Duration, now: Instant) -> bool {
        self.observed.acked.is_some_and(|sent| now <= sent + limit)
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    entries: BTreeMap<Address, Entry>,
    /// Ended processes whose address a later one has taken.
    replaced: Vec<Entry>,
    /// Counts the changes, so that a peer gets only those that it lacks.
    version: u64,
    active_count: usize,
}

impl Table {
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn active_count(&self) -> usize {
        self.active_count
    }

    pub(super) fn get(&self, address: &Address) -> Option<&Entry> {
        self.entries.get(address)
    }

    /// The entry at `address`, if it is that of this incarnation.
    pub(super) fn of_process(
        &mut self,
        address: &Address,
        incarnation: Incarnation,
    ) -> Option<&mut Entry> {
        self.entries.get_mut(address).filter(|it| it.record.process.incarnation == incarnation)
    }

    pub(super) fn is_active(&self, address: &Address) -> bool {
        self.get(address).is_some_and(Entry::is_active)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Also those that were replaced.
    pub(super) fn ended(&self) -> impl Iterator<Item = &Entry> {
        self.all().filter(|entry| !entry.is_active()).chain(&self.replaced)
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &Entry> {
        self.all().filter(|entry| entry.is_active())
    }

    pub(super) fn active_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.values_mut().filter(|entry| entry.is_active())
    }

    /// The identity of a process that follows whichever is known at `address`.
    pub(super) fn successor(&self, address: &Address, incarnation: Incarnation) -> Process {
        let next = self.get(address).map_or(0, |it| it.record.process.generation.saturating_add(1));
        Process { generation: next.max(incarnation.0), incarnation }
    }

    /// Takes a record, unless the table has the same or a later one. `age` is the time since [`Entry::since`]. Returns whether the
    /// process is new to the table.
    pub(super) fn merge(&mut self, now: Instant, record: Record, age: Duration) -> bool {
        let since = now.checked_sub(age.min(TOMBSTONE_LIFETIME)).unwrap_or(now);
        match self.get(&record.address).map(|entry| entry.record.process) {
            Some(known) if known > record.process => false,
            Some(known) if known == record.process => {
                self.advance(since, &record.address, record.phase);
                self.raise_up_number(&record.address, record.up_number);
                false
            }
            _ => {
                self.advance(now, &record.address, Phase::Down);
                self.version += 1;
                let as_up = Member {
                    address: (&record.address).into(),
                    up_number: record.up_number,
                    status: MemberStatus::Up,
                    roles: record.roles.clone(),
                };
                let observed = Observed::default();
                let entry = Entry { record, since, version: self.version, as_up, observed };
                self.active_count += usize::from(entry.is_active());
                let replaced = self.entries.insert(entry.record.address.clone(), entry);
                self.replaced.extend(replaced);
                true
            }
        }
    }

    /// Moves the process at `address` to `phase` as of the time `at`, unless it is that far already.
    pub(super) fn advance(&mut self, at: Instant, address: &Address, phase: Phase) {
        let Some(entry) = self.entries.get_mut(address) else { return };
        if entry.record.phase < phase {
            if entry.is_active() && !phase.is_active() {
                entry.since = at;
                self.active_count -= 1;
            }
            self.version += 1;
            entry.record.phase = phase;
            entry.version = self.version;
        }
    }

    pub(super) fn raise_up_number(&mut self, address: &Address, up_number: i32) {
        if let Some(entry) =
            self.entries.get_mut(address).filter(|it| it.record.up_number < up_number)
        {
            self.version += 1;
            entry.record.up_number = up_number;
            entry.as_up.up_number = up_number;
            entry.version = self.version;
        }
    }

    /// The records that have changed after `version`, each with its age.
    pub(super) fn changes_after(&self, now: Instant, version: u64) -> Vec<(Record, Duration)> {
        if version >= self.version {
            return Vec::new();
        }
        let changed = self.all().filter(|entry| entry.version > version);
        changed.map(|entry| (entry.record.clone(), now.duration_since(entry.since))).collect()
    }

    pub(super) fn expire_tombstones(&mut self, now: Instant) {
        let is_recent = |entry: &Entry| now < entry.since + TOMBSTONE_LIFETIME;
        self.entries.retain(|_, entry| entry.is_active() || is_recent(entry));
        self.replaced.retain(is_recent);
    }

    /// Keeps the version, because peers remember how far they have read.
    pub(super) fn clear(&mut self) {
        *self = Self { version: self.version, ..Self::default() };
    }
}
