//! Finds tell handlers that wait for each other across nodes, by edge chasing.
//!
//! A tell is acknowledged when its handler returns. So a handler in `flush` or `tell_when_ready` waits for the peer's
//! handlers, which may wait for it in turn. Each such wait sends a [`Probe`] to its peer. The peer forwards it along the
//! waits of the handlers that hold those tells up. A wait that gets its own probe back is part of a cycle, and ends.
//!
//! A handler's own `flush` certainly holds up its lane. Other waits are only suspects: a handler may not await the task
//! that it spawned, a full lane may still drain, and an actor may not be the one whose mailbox holds the tells. A suspect is confirmed after [`GRACE`] without progress.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::error::Cycle;
use crate::peer::PeerCore;
use crate::peer::inbound::activity::{Activity, MadeIn};
use crate::util::sync::Mutex;
use crate::wire::address::Address;
use crate::wire::control::Probe;
use crate::wire::lane::{Lane, MAX_TELL_LANES};

mod wait;

pub(crate) use wait::Goal;
use wait::{Holder, Wait};

/// How long a suspect must make no progress before it counts.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// For so long after a cycle, suspects that hold up its [`Backlog`] count at once. Those tells close the same cycle
/// again, and each would cost [`GRACE`].
const RECURRENCE: Duration = Duration::from_secs(1);

/// A wait repeats its probe, because probes are lost with their connection and suspects are confirmed later. The
/// interval doubles between these bounds.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_secs(1);

/// How many probes a wait forwards between two of its own.
const MAX_FORWARDED: usize = 1024;

/// The waits on one node, and on its hidden nodes, that may hold up a handler.
#[derive(Default)]
pub(crate) struct Detector {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waits: BTreeMap<u64, Entry>,
    next_id: u64,
    backlogs: HashMap<Address, Backlog>,
}

/// The tells that a peer waited for in its last confirmed cycle. Later tells and other peers get the full [`GRACE`],
/// or one cycle would fail the waits of a busy node for ever.
struct Backlog {
    lanes: Vec<(Lane, u64)>,
    /// When these tells last closed a cycle.
    last_cycle: Instant,
}

impl State {
    /// Whether a probe that has come back from a peer ends its wait. If so, notes the cycle.
    fn accept_cycle(&mut self, from: &PeerCore, probe: &Probe, confirmed: bool) -> bool {
        let now = Instant::now();
        self.backlogs.retain(|_, backlog| now < backlog.last_cycle + RECURRENCE);
        if confirmed {
            let lanes = probe.lanes.iter().take(MAX_TELL_LANES.into()).copied().collect();
            self.backlogs.insert(from.address.clone(), Backlog { lanes, last_cycle: now });
            return true;
        }
        let Some(backlog) = self.backlogs.get_mut(&from.address) else { return false };
        let busy = |&(lane, until): &(Lane, u64)| {
            from.inbound.busy_before(lane, until).is_some()
                || from.inbound.is_in_mailbox_before(lane, until)
        };
        let recurs = backlog.lanes.iter().any(busy);
        if recurs {
            backlog.last_cycle = now;
        }
        recurs
    }
}

struct Entry {
    wait: Wait,
    found: oneshot::Sender<Cycle>,
    /// Hashes of the probes forwarded lately. A probe may come by several paths, or enter a cycle of other waits.
    forwarded: HashSet<u64>,
}

/// Removes a wait when its future ends or is dropped.
struct Registered<'a> {
    detector: &'a Detector,
    id: u64,
    prober: JoinHandle<()>,
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.prober.abort();
        self.detector.state.lock().waits.remove(&self.id);
    }
}

/// Resolves if the caller's wait for `goal` is part of a cycle. Cancel-safe.
pub(crate) async fn cycle(peer: &Arc<PeerCore>, handle: &MadeIn, goal: Goal) -> Cycle {
    if let Some(detector) = peer.detector.upgrade()
        && let Some(holder) = Holder::of_caller(handle, &peer.node.public().actor_tasks)
    {
        let (found, cycle) = oneshot::channel();
        let wait = Wait::new(Arc::clone(peer), holder, goal);
        let id = detector.register(Entry { wait, found, forwarded: HashSet::new() });
        // On the node's runtime, because a blocking handler's executor may have no timers.
        let prober = peer.node.runtime.spawn(Arc::clone(&detector).probe(id));
        let _registered = Registered { detector: &detector, id, prober };
        if let Ok(cycle) = cycle.await {
            return cycle;
        }
    }
    std::future::pending().await
}

impl Detector {
    async fn probe(self: Arc<Self>, id: u64) {
        let mut interval = MIN_INTERVAL;
        for round in 0..=u64::MAX {
            self.originate(id, round);
            sleep(interval).await;
            interval = MAX_INTERVAL.min(interval * 2);
        }
    }

    fn register(&self, entry: Entry) -> u64 {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.waits.insert(id, entry);
        id
    }

    /// Sends a wait's own probe, or removes the wait if it no longer holds up a handler.
    fn originate(&self, id: u64, round: u64) {
        let mut state = self.state.lock();
        match state.waits.get_mut(&id) {
            Some(entry) if entry.wait.is_active() => {
                entry.forwarded.clear();
                entry.wait.send(Probe { wait: id, round, confirmed: true, ..Probe::default() });
            }
            _ => drop(state.waits.remove(&id)),
        }
    }

    /// Handles a probe: ends the wait that it came from, or forwards it.
    pub(crate) fn receive(&self, from: &PeerCore, probe: &Probe) {
        // Locked first, so that no wait of a later tell is registered after the lanes were read.
        let mut state = self.state.lock();
        let busy = |&(lane, until): &(Lane, u64)| from.inbound.busy_before(lane, until);
        let lanes: Vec<Arc<Activity>> =
            probe.lanes.iter().take(MAX_TELL_LANES.into()).filter_map(busy).collect();
        let mut awaited = probe.lanes.iter().take(MAX_TELL_LANES.into());
        let is_in_mailbox =
            awaited.any(|&(lane, until)| from.inbound.is_in_mailbox_before(lane, until));
        if lanes.is_empty() && !is_in_mailbox {
            return;
        }
        // `None` if the wait holds up none of the lanes.
        let confirmed = |wait: &mut Wait| {
            if let Holder::Actor(_) = wait.holder {
                return is_in_mailbox.then(|| wait.stalled_for() >= GRACE && probe.confirmed);
            }
            let held = lanes.iter().filter(|lane| wait.holder.holds(lane));
            let stalled = held.map(|lane| lane.stalled_for()).max()?;
            let confirmed = wait.is_certain() || stalled.min(wait.stalled_for()) >= GRACE;
            Some(confirmed && probe.confirmed)
        };
        if probe.path.first() == Some(&from.node.public().address) {
            let Some(origin) = state.waits.get_mut(&probe.wait) else { return };
            if let Some(confirmed) = confirmed(&mut origin.wait)
                && state.accept_cycle(from, probe, confirmed)
                && let Some(origin) = state.waits.remove(&probe.wait)
            {
                let _ = origin.found.send(Cycle::new(probe.path.clone(), probe.hops.into()));
                return;
            }
        }
        for Entry { wait, forwarded, .. } in state.waits.values_mut() {
            let Some(confirmed) = confirmed(wait) else { continue };
            let key = forwarded.hasher().hash_one((
                probe.path.first(),
                probe.wait,
                probe.round,
                confirmed,
            ));
            if forwarded.len() < MAX_FORWARDED && forwarded.insert(key) {
                wait.send(Probe { confirmed, ..probe.clone() });
            }
        }
    }
}
