//! The two tasks of a member. One drives the state machine on the node's runtime. The other calls the subscribers on the
//! application's runtime, so that they cannot hold up a heartbeat.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use atomr_cluster::{ClusterEvent, ClusterEventBus, GossipPdu};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

use super::Removal;
use super::membership::{Membership, Stage};
use super::view::View;
use crate::adapters::atomr::send_pdu;
use crate::error::AssociationError;
use crate::messaging::sink::Gossip;
use crate::telemetry::event::Event;
use crate::telemetry::stats::PeerState;
use crate::transport::seeds::Seeds;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::Mutex;
use crate::wire::address::{Address, Incarnation};

pub(super) enum Command {
    Leave,
    Down(Address, Incarnation),
}

/// A view, and the events that lead to it.
type Update = (View, Vec<ClusterEvent>);

pub(super) struct Driver {
    pub(super) membership: Membership,
    pub(super) transport: WeakTransport,
    pub(super) view: View,
    pub(super) updates: mpsc::UnboundedSender<Update>,
    /// Until when this node is certainly up. It passes if this task does not run, as in a paused process.
    pub(super) up_until: Arc<Mutex<Option<Instant>>>,
}

pub(super) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl Driver {
    /// Runs until the membership has ended.
    pub(super) fn run(
        mut self,
        transport: &ClusterTransport,
        mut seeds: Seeds,
        mut gossip: mpsc::Receiver<Gossip<GossipPdu>>,
        mut commands: mpsc::UnboundedReceiver<Command>,
    ) -> impl Future<Output = ()> + use<> {
        let mut events = transport.events();
        let shutting_down = transport.node().shutting_down();
        async move {
            let mut shutting_down = pin!(shutting_down);
            let mut ticks = interval(self.membership.own.lease.heartbeat_interval());
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !matches!(self.membership.stage, Stage::Ended { .. }) {
                let membership = &mut self.membership;
                let before = summary(membership);
                let mut has_ticked = false;
                // The tick comes before the gossip, so that a process that resumes checks its lease first.
                tokio::select! {
                    biased;
                    () = &mut shutting_down => membership.end(now(), Removal::ShutDown),
                    _ = ticks.tick() => {
                        let is_seeking = matches!(membership.stage, Stage::Seeking { .. });
                        let may_found = is_seeking && seeds.is_this_node_lowest() && !is_refused(&self.transport);
                        membership.tick(now(), may_found);
                        has_ticked = true;
                    }
                    command = commands.recv(), if may_leave(membership) => match command {
                        Some(Command::Down(member, incarnation)) => membership.down(now(), &member, incarnation),
                        // Dropping the last handle leaves too.
                        Some(Command::Leave) | None => membership.leave(now()),
                    },
                    Some(event) = events.recv() => self.on_event(event),
                    Some(seed) = seeds.absent(|seed| membership.table.is_active(seed)) => membership.ping(now(), &seed),
                    Some(Gossip { from, message }) = gossip.recv() => self.on_gossip(&from, message),
                }
                if has_ticked || summary(&self.membership) != before {
                    self.publish(has_ticked);
                }
                self.send();
            }
        }
    }

    fn on_gossip(&mut self, from: &Address, pdu: GossipPdu) {
        let peer = self.transport.upgrade().and_then(|transport| transport.registry().get(from));
        if let Some(incarnation) = peer.and_then(|peer| peer.status().incarnation) {
            self.membership.on_gossip(now(), from, incarnation, pdu);
        }
    }

    fn on_event(&mut self, event: Event) {
        let (Event::PeerDown { peer, reason } | Event::DialFailed { peer, error: reason, .. }) =
            event
        else {
            return;
        };
        let stats = self.transport.upgrade().and_then(|transport| transport.peer_stats(&peer));
        // If the peer is connected again, the event was about its previous process.
        let Some(stats) = stats.filter(|stats| stats.state != PeerState::Connected) else { return };
        match (reason, stats.incarnation) {
            (AssociationError::Goodbye, Some(incarnation)) => {
                self.membership.on_goodbye(now(), &peer, incarnation);
            }
            // The error is the same if this node has quarantined the peer.
            (AssociationError::Quarantined, _) if stats.quarantined.is_none() => {
                self.membership.on_quarantined_by(now(), &peer);
            }
            _ => {}
        }
    }

    fn publish(&mut self, has_checked_lease: bool) {
        let own = &self.membership.own;
        let before = self.view.clone();
        let changes = self.view.update(now(), &self.membership);
        if !self.view.is_up(&own.address) {
            *self.up_until.lock() = None;
        } else if has_checked_lease || !before.has_joined {
            *self.up_until.lock() = Some(now() + own.lease.certain_for());
        }
        if self.view == before {
            return;
        }
        log(&changes.events, self.view.removal.filter(|_| before.removal.is_none()));
        let _ = self.updates.send((self.view.clone(), changes.events));
        let Some(transport) = self.transport.upgrade() else { return };
        for (address, incarnation) in changes.downed {
            let Ok(peer) = transport.peer(&address) else { continue };
            // A successor whose clock is behind would be refused too.
            if !peer.is_connected() || peer.stats().incarnation >= Some(incarnation) {
                peer.quarantine(incarnation);
            }
        }
    }

    fn send(&mut self) {
        let outbox = self.membership.outbox.drain(..);
        if let Some(transport) = self.transport.upgrade() {
            outbox.for_each(|(to, pdu)| send_pdu(&transport, &to, &pdu));
        }
    }
}

/// Whether a peer knows a later incarnation of this node, as after a restart with the clock set back. Then there is a cluster.
fn is_refused(transport: &WeakTransport) -> bool {
    use AssociationError::{Outdated, Quarantined, Stale};
    let peers = transport.upgrade().map(|transport| transport.peers()).unwrap_or_default();
    let mut unconnected = peers.iter().filter(|peer| peer.state != PeerState::Connected);
    unconnected
        .any(|peer| matches!(peer.last_error, Some(Outdated(_) | Quarantined | Stale { .. })))
}

fn may_leave(membership: &Membership) -> bool {
    matches!(membership.stage, Stage::Seeking { .. } | Stage::Member)
}

/// Changes whenever a message changes the view.
fn summary(membership: &Membership) -> (u64, usize, Stage) {
    (membership.table.version(), membership.unreachable.len(), membership.stage)
}

fn log(events: &[ClusterEvent], removal: Option<Removal>) {
    for event in events {
        match event {
            ClusterEvent::UnreachableMember(it) => {
                tracing::warn!(member = %it.address, "member unreachable")
            }
            ClusterEvent::ReachableMember(it) => {
                tracing::info!(member = %it.address, "member reachable again")
            }
            ClusterEvent::MemberUp(it) => tracing::info!(member = %it.address, "member up"),
            ClusterEvent::MemberRemoved(it, after) => {
                tracing::info!(member = %it.address, ?after, "member removed")
            }
            _ => {}
        }
    }
    match removal {
        None | Some(Removal::Left | Removal::ShutDown) => {}
        Some(reason) => {
            tracing::warn!(%reason, "this node is no member any more, and must restart to join again")
        }
    }
}

/// Shows each view to the application, and publishes its events.
pub(super) async fn publish(
    mut updates: mpsc::UnboundedReceiver<Update>,
    views: watch::Sender<View>,
    bus: ClusterEventBus,
) {
    while let Some((view, events)) = updates.recv().await {
        // Subscribers see the new view, but waiting tasks are woken only after the events.
        views.send_if_modified(|shown| {
            *shown = view;
            false
        });
        for event in events {
            if catch_unwind(AssertUnwindSafe(|| bus.publish(event))).is_err() {
                tracing::error!("a subscriber of the cluster's events has panicked");
            }
        }
        views.send_modify(|_| {});
    }
}
