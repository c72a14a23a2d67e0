//! [`Wait`]: an edge of the wait-for graph, from inbound lanes of this node to outbound lanes to a peer.

use std::sync::Arc;
use std::time::Duration;

use tokio::task;
use tokio::time::Instant;

use crate::node_state::actor_tasks::ActorTasks;
use crate::peer::PeerCore;
use crate::peer::inbound::activity::{Activity, MadeIn, TellId};
use crate::peer::outbound::{TellLane, TellLanes};
use crate::wire::control::{Control, Probe};
use crate::wire::lane::{Lane, TargetHash};

pub(super) struct Wait {
    peer: Arc<PeerCore>,
    pub(super) holder: Holder,
    goal: Goal,
    /// The last value of [`Goal::progress`], and when it was first seen.
    progress: (u64, Instant),
}

impl Wait {
    pub(super) fn new(peer: Arc<PeerCore>, holder: Holder, goal: Goal) -> Self {
        Self { progress: (goal.progress(&peer), Instant::now()), peer, holder, goal }
    }

    pub(super) fn is_active(&self) -> bool {
        self.holder.is_active(&self.peer.node.public().actor_tasks)
    }

    pub(super) fn is_certain(&self) -> bool {
        matches!((&self.holder, &self.goal), (Holder::Handler(_), Goal::Flush(_)))
    }

    pub(super) fn stalled_for(&mut self) -> Duration {
        let progress = self.goal.progress(&self.peer);
        if progress != self.progress.0 {
            self.progress = (progress, Instant::now());
        }
        self.progress.1.elapsed()
    }

    /// Sends `probe` one hop further, to the peer that this waits for.
    pub(super) fn send(&self, mut probe: Probe) {
        let Some(hops) = probe.hops.checked_add(1) else { return };
        probe.hops = hops;
        probe.path.push(self.peer.node.public().address.clone());
        probe.path.truncate(Probe::MAX_PATH);
        let awaited = self.goal.awaited(&self.peer.lanes);
        probe.lanes = awaited.map(|(n, _, until)| (Lane::Tell(n), until)).collect();
        self.peer.send_notice(Control::Probe(probe));
    }
}

/// What a caller waits for.
pub(crate) enum Goal {
    /// In each lane, the acknowledgement of all tells before this sequence number.
    Flush(Vec<u64>),
    /// Capacity in this lane.
    Capacity(u8),
    /// Room in the mailbox of this actor.
    Window(TargetHash),
}

impl Goal {
    /// The lanes that the goal still depends on, each with the sequence number before which its tells matter.
    fn awaited<'a>(&self, lanes: &'a TellLanes) -> impl Iterator<Item = (u8, &'a TellLane, u64)> {
        let mut ends = match self {
            Self::Flush(until) => until.clone(),
            Self::Window(_) => lanes.iter().map(|lane| lane.positions().1).collect(),
            Self::Capacity(own) => {
                // An empty lane waits for a budget that other lanes have used up.
                let needs_all = lanes[usize::from(*own)].is_settled();
                let end = |(n, lane): (u8, &TellLane)| {
                    if n == *own || needs_all { lane.positions().1 } else { 0 }
                };
                (0..).zip(lanes.iter()).map(end).collect()
            }
        };
        // A lane to which a target moves sends nothing until the target's older tells are handled.
        for (n, lane) in lanes.iter().enumerate() {
            if let Some((source, end)) = lanes.source_of(n).filter(|_| lane.positions().0 < ends[n])
            {
                ends[source] = ends[source].max(end);
            }
        }
        let all = (0..).zip(lanes.iter()).zip(ends).map(|((n, lane), end)| (n, lane, end));
        all.filter(|(_, lane, end)| lane.positions().0 < *end)
    }

    /// A number that changes while the goal may still be reached in spite of a stalled handler.
    fn progress(&self, peer: &PeerCore) -> u64 {
        let sent_and_acked = |(_, lane, _): (_, &TellLane, _)| {
            let stats = lane.stats();
            stats.accepted_frames - stats.queued_frames + stats.acknowledged_frames
        };
        match self {
            Self::Flush(_) => 0,
            Self::Capacity(_) => self.awaited(&peer.lanes).map(sent_and_acked).sum(),
            Self::Window(target) => peer.outboxes.lock().progress(*target),
        }
    }
}

/// How the waiting code relates to this node's inbound lanes.
pub(super) enum Holder {
    /// It is this tell's handler.
    Handler(TellId),
    /// It got its handle from this tell's handler, which may await it.
    Spawned(TellId),
    /// It is an actor, so the tells in mailboxes may wait for it.
    Actor(task::Id),
}

impl Holder {
    /// `None` if the caller has nothing to do with a handler.
    pub(super) fn of_caller(handle: &MadeIn, actors: &ActorTasks) -> Option<Self> {
        TellId::current()
            .map(Self::Handler)
            .or_else(|| handle.0.clone().filter(TellId::is_unfinished).map(Self::Spawned))
            .or_else(|| task::try_id().filter(|id| actors.contains(*id)).map(Self::Actor))
    }

    /// Whether it may still hold up any lane or mailbox.
    fn is_active(&self, actors: &ActorTasks) -> bool {
        match self {
            Self::Handler(tell) | Self::Spawned(tell) => tell.is_unfinished(),
            Self::Actor(id) => actors.contains(*id),
        }
    }

    pub(super) fn holds(&self, lane: &Arc<Activity>) -> bool {
        match self {
            Self::Handler(tell) | Self::Spawned(tell) => tell.occupies(lane),
            Self::Actor(_) => false,
        }
    }
}
