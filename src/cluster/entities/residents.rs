//! [`Residents`]: the memory of the entities that live on this node. When it is short, those that have been idle longest make room.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::slot::{Idleness, Order, Slot};
use crate::node_state::NodeState;
use crate::node_state::memory::{Charge, Holder, PeerMemory};
use crate::util::sync::Mutex;

pub(super) struct Residents {
    memory: Arc<Holder>,
    /// The instances that may be stopped, by a time since which each was idle, and by its fencing number. A message does not update
    /// this, so an entry is corrected when it comes first.
    idle: Mutex<BTreeMap<(Instant, u64), Arc<Slot>>>,
}

impl Residents {
    pub(super) fn new(node: &NodeState) -> Self {
        let memory = PeerMemory::new(&node.memory, &node.address).for_entities();
        Self { memory, idle: Mutex::default() }
    }

    /// For a singleton, which always runs.
    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.memory.charge(bytes as u64)
    }

    /// The memory for a new entity. It need not wait for those that stop for it, unless so many are stopping that the total is in danger.
    pub(super) fn make_room(&self, bytes: usize) -> Option<Charge> {
        if let Some(charge) = self.memory.try_charge(bytes as u64) {
            return Some(charge);
        }
        let mut freed = 0;
        while freed < bytes {
            freed += self.stop_longest_idle()?;
        }
        (!self.memory.is_overfull()).then(|| self.charge(bytes))
    }

    /// Returns the bytes that it will free.
    fn stop_longest_idle(&self) -> Option<usize> {
        let mut idle = self.idle.lock();
        loop {
            let ((listed, fence), slot) = idle.pop_first()?;
            match slot.relist() {
                Some(since) if since == listed => {
                    slot.give_order(Order::Finish);
                    return Some(slot.footprint);
                }
                Some(since) => _ = idle.insert((since, fence), slot),
                None => {}
            }
        }
    }

    /// The instance with this `fence` has found its mailbox empty.
    pub(super) fn on_idle(&self, slot: &Arc<Slot>, fence: u64, now: Instant) {
        if slot.begin_idleness(now) == Idleness::Unlisted {
            self.idle.lock().insert((now, fence), Arc::clone(slot));
        }
    }

    pub(super) fn on_stopped(&self, slot: &Slot, fence: u64) {
        let mut idle = self.idle.lock();
        if let Some(listed) = slot.unlist() {
            idle.remove(&(listed, fence));
        }
    }
}
