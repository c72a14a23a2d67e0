//! [`Host`]: the entities that this node owns. It takes their messages, and decides when each may start and must stop.

mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use self::state::{HostState, sorted};
use super::Region;
use super::claims::{Handover, Running};
use super::delivery::{Delivery, Envelope, send_back};
use super::hook_timer::HookTimer;
use super::interruptions::Interruptions;
use super::kind::{Kind, Lister};
use super::naming::{self, EntityError};
use super::placement::{Key, KindId, Placement, ProcessId};
use super::residents::Residents;
use super::slot::{Order, Slot};
use super::term::MAX_INSTANCES;
use crate::cluster::actors::checks::undecodable;
use crate::messaging::mailbox::{Backlog, bytes_in_mailbox};
use crate::messaging::sink::{Arrival, Obstacle, Undelivered};
use crate::node_state::NodeState;
use crate::telemetry::event::Interruption;
use crate::telemetry::stats::KindStats;
use crate::util::sync::RwLock;
use crate::util::tasks::BoxFuture;
use crate::wire::mailbox::Return;

type HasLease = Box<dyn Fn() -> bool + Send + Sync>;

pub(super) struct Host {
    /// This process, and whether it may start a handler now.
    member: OnceLock<(ProcessId, HasLease)>,
    state: RwLock<HostState>,
    arrivals: AtomicU64,
    /// Notified after a change of the placement, the claims or the lease, and when the last entity of a closed host is gone.
    pub(super) changed: Notify,
    pub(super) residents: Residents,
    pub(super) hook_timer: HookTimer,
    pub(super) interruptions: Arc<Interruptions>,
}

impl Host {
    pub(super) fn new(node: &Arc<NodeState>) -> Self {
        Self {
            member: OnceLock::new(),
            state: RwLock::default(),
            arrivals: AtomicU64::new(0),
            changed: Notify::new(),
            residents: Residents::new(node),
            hook_timer: HookTimer::default(),
            interruptions: Interruptions::new(node),
        }
    }

    pub(super) fn start(&self, own: ProcessId, has_lease: HasLease) {
        let _ = self.member.set((own, has_lease));
    }

    pub(super) fn has_lease(&self) -> bool {
        self.member.get().is_some_and(|(_, has_lease)| has_lease())
    }

    pub(super) fn declare(&self, region: &Region, kind: Kind) -> Result<(), EntityError> {
        let mut state = self.state.write();
        let id = KindId::of(&kind.name);
        if state.kinds.contains_key(&id) {
            return Err(EntityError::AlreadyDeclared(kind.name.to_string()));
        }
        if !state.is_closed {
            let kind = Arc::new(kind);
            if kind.lister.is_some() {
                region.node.application.spawn(Lister::run(region.arc(), Arc::clone(&kind)));
            }
            state.counters.insert(Arc::clone(&kind.name), Arc::clone(&kind.counters));
            state.kinds.insert(id, kind);
        }
        Ok(())
    }

    pub(super) fn kinds(&self) -> BTreeSet<KindId> {
        self.state.read().kinds.keys().copied().collect()
    }

    pub(super) fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.state.read().placement)
    }

    /// Those of each kind, and how many entities have moved away.
    pub(super) fn counts(&self) -> (Vec<KindStats>, u64) {
        let state = self.state.read();
        (state.counters.iter().map(|(name, counters)| counters.read(name)).collect(), state.moved)
    }

    /// Whether no other member still runs an entity of this one.
    pub(super) fn is_handover_complete(&self) -> bool {
        let state = self.state.read();
        state.claims.is_complete(&state.placement)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.read().is_closed
    }

    /// Whether this member has begun to leave, or has ended.
    pub(super) fn is_ending(&self, region: &Region) -> bool {
        self.is_closed() || self.placement().is_leaving() || !region.node.is_running()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.read().slots.is_empty()
    }

    /// Waits until `condition` holds, which may depend on all that [`changed`](Self::changed) reports. Cancel-safe.
    pub(super) async fn until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn receive(
        &self,
        region: &Region,
        arrival: Arrival<'_>,
        envelope: &Envelope<'_>,
    ) -> Result<(), Undelivered> {
        let path = envelope.tell.target_path;
        let epoch = envelope.owner.epoch;
        let state = self.state.read();
        let is_own = self.member.get().is_some_and(|(own, _)| own.0 == envelope.owner.process);
        let is_for_us = is_own && !state.is_closed;
        if is_for_us && epoch > state.placement.epoch {
            return Err(Undelivered(Obstacle::NotYet(epoch_reached(region, epoch))));
        }
        // The sender takes back all its messages of an earlier epoch, so it keeps their order whatever this node owns now.
        if !is_for_us || epoch < state.placement.epoch {
            // What was meant for an earlier process is newer than all that the earlier one has returned.
            let number = if is_own { self.next_arrival() } else { u64::MAX };
            send_back(region, path, [Delivery::new(arrival, number, envelope, "")], None);
            return Ok(());
        }
        if let Some(slot) = state.slots.get(path) {
            return self.enqueue(slot, &state.kinds[&slot.key.kind], arrival, envelope);
        }
        drop(state);

        let valid = naming::split(path).filter(|(name, key)| naming::check(name, key).is_ok());
        let (name, _) = valid.ok_or_else(|| undecodable("no entity can have this path".into()))?;
        let key = Key::new(name, path);
        let mut state = self.state.write();
        if state.is_closed || epoch != state.placement.epoch {
            // That has changed while the lock was free.
            drop(state);
            return self.receive(region, arrival, envelope);
        }
        let kind = state.kinds.get(&key.kind).filter(|_| state.placement.owns(key)).cloned();
        let kind = kind.ok_or_else(|| undecodable("this member does not own the entity".into()))?;
        if kind.singleton.is_some() && !key.is_singleton {
            return Err(undecodable("this is a singleton, which has no keys".into()));
        }
        let Some(slot) = state.slot(region, &kind, path, key) else {
            let delivery = Delivery::new(arrival, self.next_arrival(), envelope, "");
            send_back(region, path, [delivery], Some(Return::NoMemory));
            return Ok(());
        };
        self.enqueue(&slot, &kind, arrival, envelope)
    }

    /// Starts the entity at `path` without a message, if this member owns it. Returns `false` if it has no memory for that.
    pub(super) fn want(&self, region: &Region, kind: &Arc<Kind>, path: &str, key: Key) -> bool {
        let mut state = self.state.write();
        if state.is_closed || !state.placement.owns(key) {
            return true;
        }
        state.slot(region, kind, path, key).map(|slot| slot.want()).is_some()
    }

    /// Call this under the lock, so that the placement stays the same.
    fn enqueue(
        &self,
        slot: &Arc<Slot>,
        kind: &Kind,
        arrival: Arrival<'_>,
        envelope: &Envelope<'_>,
    ) -> Result<(), Undelivered> {
        arrival.check_memory(bytes_in_mailbox(&envelope.tell), slot)?;
        slot.push(Delivery::new(arrival, self.next_arrival(), envelope, kind.manifest));
        Ok(())
    }

    pub(super) fn next_arrival(&self) -> u64 {
        self.arrivals.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until an instance may start in `slot`, and returns its fencing number. Removes the slot instead if it has no message,
    /// unless it `is_wanted` without one.
    pub(super) async fn admit(&self, slot: &Slot, is_wanted: bool) -> Option<u64> {
        loop {
            let changed = self.changed.notified();
            {
                let state = &mut *self.state.write();
                let is_wanted = (is_wanted || slot.is_wanted())
                    && !state.is_closed
                    && state.placement.owns(slot.key);
                if slot.bytes() == 0 && !is_wanted {
                    state.remove(slot);
                    if state.is_closed && state.slots.is_empty() {
                        self.changed.notify_waiters();
                    }
                    return None;
                }
                if state.claims.may_start(&state.placement, slot.key)
                    && state.started_in_term < MAX_INSTANCES
                    && self.has_lease()
                {
                    slot.counters.live.add(1);
                    state.started_in_term += 1;
                    let fence = state.placement.term.fence(state.started_in_term);
                    slot.begin(fence);
                    return Some(fence);
                }
            }
            changed.await;
        }
    }

    /// The instance in `slot` is gone. Returns its last order.
    pub(super) fn on_stopped(
        &self,
        region: &Region,
        slot: &Slot,
        has_failed: bool,
    ) -> Option<Order> {
        let mut state = self.state.write();
        slot.counters.live.subtract(1);
        if state.end_departure(slot) {
            tracing::debug!(entity = ?slot.path, "an entity has stopped here, and moves to its new owner");
            state.moved += 1;
            region.news.notify_one();
        }
        let order = slot.end();
        state.may_be_refused |= has_failed || order == Some(Order::Stop);
        order
    }

    pub(super) fn wants_later_term(&self) -> bool {
        let state = self.state.read();
        state.may_be_refused || state.started_in_term > MAX_INSTANCES / 2
    }

    pub(super) fn on_placement(&self, region: &Region, placement: &Arc<Placement>) {
        let state = &mut *self.state.write();
        let before = std::mem::replace(&mut state.placement, Arc::clone(placement));
        state.claims.on_placement(&before, placement);
        if placement.term != before.term {
            state.started_in_term = 0;
            state.may_be_refused = false;
        }
        if placement.other_term != before.other_term {
            let greatest = placement.other_term.fence(MAX_INSTANCES);
            for slot in sorted(state.slots.values()) {
                slot.replace_up_to(greatest);
            }
        }
        // Other members may have run this one's entities meanwhile.
        let has_had_break = placement.host_since != before.host_since;
        if has_had_break || placement.epoch != before.epoch {
            state.release(region, has_had_break.then_some(Interruption::LeaseLost));
            state.start_singletons(region);
            for (id, kind) in &state.kinds {
                if let Some(lister) = &kind.lister
                    && placement.may_have_gained(*id, &before)
                {
                    lister.gained.notify_one();
                }
            }
            tracing::debug!(
                epoch = placement.epoch,
                hosts = placement.hosts.len(),
                moving = state.departing.values().map(BTreeSet::len).sum::<usize>(),
                has_had_break,
                "the owners of entities have changed"
            );
        }
        self.changed.notify_waiters();
    }

    /// Lets the entities finish their mailboxes and stop.
    pub(super) fn close(&self) {
        let mut state = self.state.write();
        state.is_closed = true;
        for slot in sorted(state.slots.values()) {
            slot.close();
        }
        self.changed.notify_waiters();
    }

    /// Aborts all entities, for this `cause`.
    pub(super) fn end(&self, region: &Region, cause: Interruption) {
        let mut state = self.state.write();
        state.is_closed = true;
        state.placement = Arc::default();
        state.release(region, Some(cause));
        sorted(state.slots.values()).into_iter().for_each(|slot| slot.close());
        // They may hold references, which hold this.
        let kinds = std::mem::take(&mut state.kinds);
        drop(state);
        drop(kinds);
        // The process may exit now.
        self.interruptions.report();
        self.changed.notify_waiters();
    }

    /// The other hosts that are known to run no entity of another member in `epoch`.
    pub(super) fn cleared(&self, epoch: u64) -> BTreeSet<ProcessId> {
        let state = self.state.read();
        if epoch == state.placement.epoch { state.claims.cleared.clone() } else { BTreeSet::new() }
    }

    /// The present placement, and each other member's entities that still run here.
    pub(super) fn running_for_others(&self) -> (Arc<Placement>, BTreeMap<ProcessId, Running>) {
        let state = self.state.read();
        let mut running = BTreeMap::new();
        for (owner, entities) in &state.departing {
            running.insert(*owner, Running::of(entities.iter().map(|(digest, _)| *digest)));
        }
        (Arc::clone(&state.placement), running)
    }

    pub(super) fn on_handover(&self, from: ProcessId, handover: Handover) {
        let state = &mut *self.state.write();
        state.claims.on_handover(&state.placement, from, handover);
        self.changed.notify_waiters();
    }

    pub(super) fn awaits(&self, member: ProcessId) -> bool {
        let state = self.state.read();
        state.claims.awaits(&state.placement, member)
    }
}

/// The sender has a view that is on its way to this node.
fn epoch_reached(region: &Region, epoch: u64) -> BoxFuture<'static, ()> {
    let region = region.arc();
    Box::pin(async move {
        let host = &region.host;
        host.until(|| host.is_closed() || host.placement().epoch >= epoch).await;
    })
}
