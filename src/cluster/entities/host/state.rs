//! [`HostState`]: the slots of a host, and which of them belong to another member by now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::entities::claims::Claims;
use crate::cluster::entities::counters::Counters;
use crate::cluster::entities::delivery::send_back;
use crate::cluster::entities::kind::Kind;
use crate::cluster::entities::placement::{Key, KindId, Placement, ProcessId};
use crate::cluster::entities::slot::{Order, Slot};
use crate::cluster::entities::{Region, life};
use crate::telemetry::event::Interruption;
use crate::util::sharded_map::ShardedMap;

#[derive(Default)]
pub(super) struct HostState {
    pub(super) kinds: BTreeMap<KindId, Arc<Kind>>,
    /// By the name of the kind. They outlast the `kinds`.
    pub(super) counters: BTreeMap<Arc<str>, Arc<Counters>>,
    pub(super) slots: ShardedMap<Arc<str>, Arc<Slot>>,
    pub(super) placement: Arc<Placement>,
    pub(super) claims: Claims,
    /// The entities that still run here, by the member that owns them now. Each has its digest and its path.
    pub(super) departing: BTreeMap<ProcessId, BTreeSet<(u32, Arc<str>)>>,
    /// Whether it takes no further messages, because this member is leaving or has ended.
    pub(super) is_closed: bool,
    pub(super) started_in_term: u32,
    /// Whether an instance has failed or stopped itself in this term, as one does that its store refuses.
    pub(super) may_be_refused: bool,
    pub(super) moved: u64,
}

impl HostState {
    /// The slot for `path`, which gets a task if it is new. `None` if the node has no memory for that.
    pub(super) fn slot(
        &mut self,
        region: &Region,
        kind: &Arc<Kind>,
        path: &str,
        key: Key,
    ) -> Option<Arc<Slot>> {
        if let Some(slot) = self.slots.get(path) {
            return Some(Arc::clone(slot));
        }
        let residents = &region.host.residents;
        let bytes = kind.bytes + life::task_bytes() + path.len();
        let memory = match kind.singleton {
            Some(_) => residents.charge(bytes),
            None => residents.make_room(bytes)?,
        };
        let slot = Arc::new(Slot::new(path.into(), key, bytes, Arc::clone(&kind.counters)));
        if self.is_closed {
            slot.close();
        }
        life::spawn(region, Arc::clone(kind), Arc::clone(&slot), memory);
        self.slots.get_or_insert_with(Arc::clone(&slot.path), || Arc::clone(&slot));
        Some(slot)
    }

    pub(super) fn remove(&mut self, slot: &Slot) {
        slot.forget_task();
        self.slots.remove(&slot.path);
    }

    /// Stops the entities that this member no longer owns, or aborts all for this cause. Their messages return to their senders.
    pub(super) fn release(&mut self, region: &Region, abort: Option<Interruption>) {
        let all = abort.is_some();
        self.departing = Default::default();
        for slot in sorted(self.slots.values().filter(|slot| all || !self.placement.owns(slot.key)))
        {
            if let Some(cause) = abort.filter(|_| slot.has_state()) {
                region.host.interruptions.note(slot.kind_name(), cause);
            }
            let is_running = slot.give_order(if all { Order::Abort } else { Order::Move });
            send_back(region, &slot.path, slot.take_all(), None);
            if is_running && let Some(owner) = self.placement.owner(slot.key) {
                let entity = (slot.key.digest(), Arc::clone(&slot.path));
                self.departing.entry(owner.process).or_default().insert(entity);
            }
        }
    }

    /// Returns whether the instance in `slot`, which has stopped, was one of the `departing`.
    pub(super) fn end_departure(&mut self, slot: &Slot) -> bool {
        let Some(owner) = self.placement.owner(slot.key) else { return false };
        let Some(entities) = self.departing.get_mut(&owner.process) else { return false };
        let was_departing = entities.remove(&(slot.key.digest(), Arc::clone(&slot.path)));
        if entities.is_empty() {
            self.departing.remove(&owner.process);
        }
        was_departing
    }

    pub(super) fn start_singletons(&mut self, region: &Region) {
        for kind in Vec::from_iter(self.kinds.values().cloned()) {
            let Some(path) = &kind.singleton else { continue };
            let key = Key::new(&kind.name, path);
            if self.placement.owns(key) {
                self.slot(region, &kind, path, key);
            }
        }
    }
}

/// So that a simulation repeats.
pub(super) fn sorted<'a>(slots: impl Iterator<Item = &'a Arc<Slot>>) -> Vec<&'a Arc<Slot>> {
    let mut slots = Vec::from_iter(slots);
    slots.sort_by_cached_key(|slot| slot.key.digest());
    slots
}
