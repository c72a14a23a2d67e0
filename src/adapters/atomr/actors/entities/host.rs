//! [`Host`]: the entities that this node owns. It takes their messages, and decides when each may start and must stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use super::super::Inner;
use super::super::checks::undecodable;
use super::delivery::{Delivery, send_back};
use super::life::{self, Kind};
use super::naming::{self, EntityError};
use super::slot::{Order, Slot};
use super::tag::{self, Tag};
use crate::adapters::atomr::actors::mailbox::has_memory;
use crate::adapters::atomr::placement::{Claims, Handover, Key, KindId, Placement, ProcessId};
use crate::messaging::sink::{Arrival, Obstacle, Undelivered};
use crate::peer::outbound::Ticket;
use crate::util::sync::RwLock;
use crate::util::tasks::BoxFuture;
use crate::wire::frame::RemoteTellRef;

/// A fencing number has the epoch above so many bits, which count the owner's instances in that epoch.
const INSTANCE_BITS: u32 = 32;

type HasLease = Box<dyn Fn() -> bool + Send + Sync>;

#[derive(Default)]
pub(super) struct Host {
    /// This process, and whether it may start a handler now.
    member: OnceLock<(ProcessId, HasLease)>,
    state: RwLock<State>,
    arrivals: AtomicU64,
    /// Notified after a change of the placement, the claims or the lease, and when the last entity of a closed host is gone.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct State {
    kinds: BTreeMap<KindId, Arc<Kind>>,
    slots: foldhash::HashMap<Arc<str>, Arc<Slot>>,
    placement: Arc<Placement>,
    claims: Claims,
    /// The entities that still run here, each with the member that owns it now.
    departing: foldhash::HashMap<Arc<str>, (ProcessId, Key)>,
    /// Whether it takes no further messages, because this member is leaving or has ended.
    is_closed: bool,
    started_in_epoch: u32,
    live: u64,
    moved: u64,
}

impl Host {
    pub(super) fn start(&self, own: ProcessId, has_lease: HasLease) {
        let _ = self.member.set((own, has_lease));
    }

    pub(super) fn has_lease(&self) -> bool {
        self.member.get().is_some_and(|(_, has_lease)| has_lease())
    }

    pub(super) fn declare(&self, name: &str, kind: Kind) -> Result<(), EntityError> {
        let (mut state, id) = (self.state.write(), KindId::of(name));
        if state.kinds.contains_key(&id) {
            return Err(EntityError::AlreadyDeclared(name.into()));
        }
        if !state.is_closed {
            state.kinds.insert(id, Arc::new(kind));
        }
        Ok(())
    }

    pub(super) fn kinds(&self) -> BTreeSet<KindId> {
        self.state.read().kinds.keys().copied().collect()
    }

    pub(super) fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.state.read().placement)
    }

    /// How many entities are running, and how many have moved away.
    pub(super) fn counts(&self) -> (u64, u64) {
        let state = self.state.read();
        (state.live, state.moved)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.read().is_closed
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
        actors: &Inner,
        arrival: Arrival<'_>,
        tell: &RemoteTellRef<'_>,
        tag: Tag,
    ) -> Result<(), Undelivered> {
        let path = tell.target_path;
        let state = self.state.read();
        let is_own = self.member.get().is_some_and(|(own, _)| *own == tag.owner);
        let is_for_us = is_own && !state.is_closed;
        if is_for_us && tag.epoch > state.placement.epoch {
            return Err(Undelivered(Obstacle::NotYet(epoch_reached(actors, tag.epoch))));
        }
        // The sender takes back all its messages of an earlier epoch, so it keeps their order whatever this node owns now.
        if !is_for_us || tag.epoch < state.placement.epoch {
            let mut delivery = Delivery::new((arrival, &self.arrivals), tell, tag, "");
            // What was meant for an earlier process is newer than all that the earlier one has returned.
            if !is_own {
                delivery.arrival = u64::MAX;
            }
            send_back(actors, path, [delivery], None);
            return Ok(());
        }
        if let Some(slot) = state.slots.get(path) {
            return enqueue(
                slot,
                &state.kinds[&slot.key.kind],
                (arrival, &self.arrivals),
                tell,
                tag,
            );
        }
        drop(state);
        let valid = tag::split(path).filter(|(name, key)| naming::path(name, key).is_ok());
        let (name, _) = valid.ok_or_else(|| undecodable("no entity can have this path".into()))?;
        let (mut state, key) = (self.state.write(), Key::new(name, path));
        if state.is_closed || tag.epoch != state.placement.epoch {
            drop(state);
            return self.receive(actors, arrival, tell, tag);
        }
        let kind = state.kinds.get(&key.kind).filter(|_| state.placement.owns(key)).cloned();
        let kind = kind.ok_or_else(|| undecodable("this member does not own the entity".into()))?;
        enqueue(&state.slot(actors, &kind, path, key), &kind, (arrival, &self.arrivals), tell, tag)
    }

    /// Waits until an instance may start in `slot`, and returns its fencing number. Removes the slot instead if it has no message,
    /// unless it `is_wanted` without one.
    pub(super) async fn admit(&self, slot: &Slot, is_wanted: bool) -> Option<u64> {
        loop {
            let changed = self.changed.notified();
            {
                let state = &mut *self.state.write();
                let is_wanted = is_wanted && !state.is_closed && state.placement.owns(slot.key);
                if slot.bytes() == 0 && !is_wanted {
                    state.remove(slot);
                    if state.is_closed && state.slots.is_empty() {
                        self.changed.notify_waiters();
                    }
                    return None;
                }
                if state.claims.may_start(&state.placement, slot.key) && self.has_lease() {
                    state.live += 1;
                    state.started_in_epoch = state.started_in_epoch.saturating_add(1);
                    let fence =
                        state.placement.epoch << INSTANCE_BITS | u64::from(state.started_in_epoch);
                    slot.begin(fence, if state.is_closed { Order::Finish } else { Order::Serve });
                    return Some(fence);
                }
            }
            changed.await;
        }
    }

    /// The instance in `slot` is gone. Returns its last order.
    pub(super) fn on_stopped(&self, actors: &Inner, slot: &Slot) -> Option<Order> {
        let mut state = self.state.write();
        state.live -= 1;
        if state.departing.remove(&slot.path).is_some() {
            state.moved += 1;
            actors.entities.news.notify_one();
        }
        slot.end()
    }

    pub(super) fn on_placement(&self, actors: &Inner, placement: &Arc<Placement>) {
        let state = &mut *self.state.write();
        let before = std::mem::replace(&mut state.placement, Arc::clone(placement));
        state.claims.on_placement(&before, placement);
        if placement.epoch != before.epoch {
            state.started_in_epoch = 0;
        }
        // Other members may have run this one's entities meanwhile.
        let has_had_break = placement.host_since != before.host_since;
        if has_had_break || placement.epoch != before.epoch {
            state.release(actors, has_had_break);
            state.start_singletons(actors);
        }
        self.changed.notify_waiters();
    }

    /// Lets the entities finish their mailboxes and stop.
    pub(super) fn close(&self) {
        let mut state = self.state.write();
        state.is_closed = true;
        for slot in sorted(state.slots.values()) {
            slot.give_order(Order::Finish);
        }
        self.changed.notify_waiters();
    }

    pub(super) fn end(&self, actors: &Inner) {
        let mut state = self.state.write();
        (state.is_closed, state.placement) = (true, Arc::default());
        state.release(actors, true);
        // They may hold references, which hold this.
        let kinds = std::mem::take(&mut state.kinds);
        drop(state);
        drop(kinds);
        self.changed.notify_waiters();
    }

    /// The other hosts that are known to run no entity of another member in `epoch`.
    pub(super) fn cleared(&self, epoch: u64) -> BTreeSet<ProcessId> {
        let state = self.state.read();
        if epoch == state.placement.epoch { state.claims.cleared.clone() } else { BTreeSet::new() }
    }

    /// The present placement, and the digests of each other member's entities that still run here.
    pub(super) fn running_for_others(
        &self,
    ) -> (Arc<Placement>, BTreeMap<ProcessId, BTreeSet<u32>>) {
        let (state, mut running) = (self.state.read(), BTreeMap::<_, BTreeSet<_>>::new());
        for (owner, key) in state.departing.values() {
            running.entry(*owner).or_default().insert(key.digest());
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

impl State {
    /// The slot for `path`, which gets a task if it is new.
    fn slot(&mut self, actors: &Inner, kind: &Arc<Kind>, path: &str, key: Key) -> Arc<Slot> {
        let new = |path: &Arc<str>| {
            let slot = Arc::new(Slot::new(Arc::clone(path), key));
            actors.node.application.spawn(life::run(
                actors.arc(),
                Arc::clone(kind),
                Arc::clone(&slot),
            ));
            slot
        };
        Arc::clone(self.slots.entry(path.into()).or_insert_with_key(new))
    }

    fn remove(&mut self, slot: &Slot) {
        self.slots.remove(&slot.path);
        if self.slots.len() < self.slots.capacity() / 8 {
            self.slots.shrink_to(2 * self.slots.len());
        }
    }

    /// Stops the entities that this member no longer owns, or aborts `all`. Their messages return to their senders.
    fn release(&mut self, actors: &Inner, all: bool) {
        self.departing = Default::default();
        for slot in sorted(self.slots.values().filter(|slot| all || !self.placement.owns(slot.key)))
        {
            let is_running = slot.give_order(if all { Order::Abort } else { Order::Move });
            send_back(actors, &slot.path, slot.take_all(), None);
            if is_running && let Some(owner) = self.placement.owner(slot.key) {
                self.departing.insert(Arc::clone(&slot.path), (owner.process, slot.key));
            }
        }
    }

    fn start_singletons(&mut self, actors: &Inner) {
        for kind in Vec::from_iter(self.kinds.values().cloned()) {
            let Some(path) = &kind.singleton else { continue };
            let key = Key::new(tag::split(path).map_or("", |(name, _)| name), path);
            if self.placement.owns(key) {
                self.slot(actors, &kind, path, key);
            }
        }
    }
}

/// So that a simulation repeats.
fn sorted<'a>(slots: impl Iterator<Item = &'a Arc<Slot>>) -> Vec<&'a Arc<Slot>> {
    let mut slots = Vec::from_iter(slots);
    slots.sort_by_key(|slot| slot.key.digest());
    slots
}

/// Call this under the host's lock, so that the placement stays the same.
fn enqueue(
    slot: &Arc<Slot>,
    kind: &Kind,
    arrival: (Arrival<'_>, &AtomicU64),
    tell: &RemoteTellRef<'_>,
    tag: Tag,
) -> Result<(), Undelivered> {
    let (bytes, holder) = (Ticket::bytes_of(tell), &arrival.0.peer.memory.mailboxes);
    if has_memory(bytes, holder, || slot.bytes()) {
        slot.push(Delivery::new(arrival, tell, tag, kind.manifest));
        return Ok(());
    }
    let (slot, holder) = (Arc::clone(slot), Arc::clone(holder));
    Err(Undelivered(Obstacle::NotYet(Box::pin(async move {
        let taken = slot.taken.notified();
        let attempt = || has_memory(bytes, &holder, || slot.bytes()).then_some(());
        tokio::select! {
            biased;
            () = holder.wait_for(bytes as u64, attempt) => {}
            () = taken => {}
        }
    }))))
}

/// The sender has a view that is on its way to this node.
fn epoch_reached(actors: &Inner, epoch: u64) -> BoxFuture<'static, ()> {
    let actors = actors.arc();
    Box::pin(async move {
        let host = &actors.entities.host;
        host.until(|| host.is_closed() || host.placement().epoch >= epoch).await;
    })
}
