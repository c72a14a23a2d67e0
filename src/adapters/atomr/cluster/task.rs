//! The two tasks of a member. One drives the state machine on the node's runtime. The other calls the subscribers on the
//! application's runtime, so that they cannot hold up a heartbeat.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{ClusterEvent, ClusterEventBus, GossipPdu};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::admission::Admission;
use super::census::CensusTaker;
use super::envelope::Content;
use super::hosting::{Hosting, Step};
use super::listing::Listing;
use super::operator::{self, Request};
use super::progress::ProgressCheck;
use super::protocol::{Census, Membership, Obstacle, ProcessId, Record, Stage};
use super::tenure::Tenure;
use super::{Removal, envelope};
use crate::adapters::atomr::{RemoteActors, notices, send_pdu};
use crate::error::AssociationError;
use crate::messaging::sink::Gossip;
use crate::telemetry::event::Event;
use crate::telemetry::stats::{ClusterStats, PeerState};
use crate::transport::ClusterTransport;
use crate::transport::seeds::Seeds;
use crate::util::standby::time::{Interval, timeout};
use crate::wire::address::Address;

/// How long the end of the membership waits for the subscribers, so that they usually have its last events first.
const LAST_EVENTS: Duration = Duration::from_millis(250);

pub(super) enum Command {
    Leave,
    Found,
    Down(ProcessId),
    /// Stops the task for this time.
    #[cfg(feature = "simulation")]
    Suspend(Duration),
}

/// A listing, and the events that lead to it.
type Update = (Listing, Vec<ClusterEvent>);

pub(super) struct Driver {
    pub(super) membership: Membership,
    pub(super) admission: Admission,
    /// Keeps the node alive until the membership has said farewell.
    pub(super) transport: ClusterTransport,
    pub(super) actors: RemoteActors,
    pub(super) listing: Listing,
    pub(super) updates: mpsc::UnboundedSender<Update>,
    pub(super) tenure: Arc<Tenure>,
    pub(super) progress: ProgressCheck,
    pub(super) hosting: Hosting,
}

impl Driver {
    /// Runs until the membership has ended, and returns its last listing.
    pub(super) fn run(
        mut self,
        mut seeds: Seeds,
        mut gossip: mpsc::Receiver<Gossip<GossipPdu>>,
        mut commands: mpsc::UnboundedReceiver<Command>,
    ) -> impl Future<Output = Listing> + use<> {
        let mut events = self.transport.events();
        let shutting_down = self.transport.node().shutting_down();
        let last_gossip = self.transport.node().last_gossip.subscribe();
        // A shutdown waits for this while entities and their messages can still move.
        let handover = self.transport.node().local_messages.subscribe();
        async move {
            let (_delays, mut shutting_down) = ((last_gossip, handover), pin!(shutting_down));
            // Set if the membership ends as soon as the entities have moved.
            let mut ending = None;
            let mut census = CensusTaker::default();
            let mut ticks = Interval::new(self.membership.own.lease.heartbeat_interval());
            while !self.membership.has_ended() {
                let Self { membership, admission, transport, tenure, progress, hosting, .. } =
                    &mut self;
                let now = || tenure.clock.now();
                // The tick comes before the gossip, so that a process that resumes checks its lease first.
                tokio::select! {
                    biased;
                    _ = transport.node().closing() => membership.end(now(), Removal::ShutDown),
                    () = &mut shutting_down, if ending != Some(Removal::ShutDown) => {
                        ending = Some(Removal::ShutDown);
                        hosting.hand_over(now(), membership);
                    }
                    _ = ticks.tick() => {
                        let census = match membership.stage {
                            Stage::Outside => census.take(now(), &seeds, transport),
                            _ => Census::default(),
                        };
                        admission.tick(transport);
                        if progress.has_stopped(transport.node(), membership.own.lease) {
                            membership.on_application_stopped(now());
                        }
                        membership.tick(now(), &census);
                        membership.has_news = true;
                        hosting.on_tick(membership);
                    }
                    command = commands.recv(), if ending.is_none() || !commands.is_closed() => match command {
                        Some(Command::Leave) => {
                            let is_first = membership.stage == Stage::Member;
                            hosting.hand_over(now(), membership);
                            membership.leave(now());
                            if is_first {
                                ticks.reset();
                            }
                        }
                        Some(Command::Found) => membership.order_founding(),
                        Some(Command::Down(member)) => membership.down(now(), member),
                        #[cfg(feature = "simulation")]
                        Some(Command::Suspend(time)) => tokio::time::sleep(time).await,
                        // The last handle was dropped, and the node may end with it.
                        None => {
                            ending.get_or_insert(Removal::Left);
                            hosting.hand_over(now(), membership);
                        }
                    },
                    step = hosting.next() => match step {
                        Step::News => hosting.on_news(now(), membership),
                        Step::HandedOver => {
                            hosting.on_news(now(), membership);
                            membership.is_handing_over = false;
                        }
                    },
                    Some(event) = events.recv() => self.on_event(event),
                    Some(seed) = seeds.absent(|seed| membership.lists(seed)) => membership.greet(now(), &seed),
                    Some((from, message)) = admission.next() => self.on_message(&from, message),
                    Some(Gossip { from, message }) = gossip.recv() => self.on_gossip(&from, &message),
                }
                if let Some(removal) = ending
                    && !self.membership.is_handing_over
                {
                    self.membership.end(self.tenure.clock.now(), removal);
                }
                self.hosting.follow(&mut self.membership, &self.tenure);
                if std::mem::take(&mut self.membership.has_news) {
                    self.publish();
                }
                self.send(&seeds);
            }
            self.listing.clone()
        }
    }

    fn on_gossip(&mut self, from: &Address, pdu: &GossipPdu) {
        let now = self.tenure.clock.now();
        match envelope::unwrap(pdu) {
            Some(Ok(content @ Content::Request(Request::Status))) => self.on_message(from, content),
            Some(Ok(message)) => {
                if let Some(message) = self.admission.admit(&self.transport, from, message) {
                    self.on_message(from, message);
                }
            }
            Some(Err(error)) => {
                if self.transport.node().may_log(std::time::Instant::now()) {
                    tracing::warn!(peer = %from, %error, "dropping a membership message");
                }
            }
            None => match notices::refusal(self.transport.address(), from, pdu) {
                Some(refusal) => send_pdu(&self.transport, from, &refusal),
                None => self.membership.on_foreign(now, from),
            },
        }
    }

    fn on_message(&mut self, from: &Address, content: Content) {
        let now = self.tenure.clock.now();
        match content {
            Content::Protocol(message) => {
                let link =
                    self.transport.registry().get(from).and_then(|peer| peer.status().link.clone());
                let ip = link.and_then(|link| link.info().remote).map(|remote| remote.ip());
                self.membership.receive(now, from, ip, message);
            }
            Content::Request(request) => {
                let report = operator::respond(now, request, &mut self.membership, &self.listing);
                if report.is_done && matches!(report.request, Request::Down(_) | Request::Found) {
                    tracing::info!(peer = %from, request = ?report.request, "following an operator's request");
                }
                let pdu = envelope::wrap(self.transport.address(), &Content::Report(report));
                pdu.iter().for_each(|pdu| send_pdu(&self.transport, from, pdu));
            }
            Content::Report(_) => {}
        }
    }

    fn on_event(&mut self, event: Event) {
        let (Event::PeerDown { peer, reason } | Event::DialFailed { peer, error: reason, .. }) =
            event
        else {
            return;
        };
        // If the peer is connected again, the event was about its previous process.
        let stats = self.transport.peer_stats(&peer);
        let Some(stats) = stats.filter(|stats| stats.state != PeerState::Connected) else { return };
        let now = self.tenure.clock.now();
        match (reason, stats.incarnation) {
            (AssociationError::Goodbye, Some(incarnation)) => {
                self.membership.on_goodbye(now, &peer, incarnation);
            }
            // The error is the same if this node has quarantined the peer.
            (AssociationError::Quarantined, _) if stats.quarantined.is_none() => {
                self.membership.on_quarantined_by(now, &peer);
            }
            _ => {}
        }
    }

    fn publish(&mut self) {
        *self.tenure.oldest_until.lock() = self.membership.oldest_until();
        let before = self.listing.clone();
        let changes = self.listing.update(self.tenure.clock.now(), &self.membership);
        *self.transport.node().cluster_stats.lock() = Some(self.stats());
        if self.listing == before {
            return;
        }
        log(&changes.events, &before, &self.listing);
        self.show_members_to_actors();
        let _ = self.updates.send((self.listing.clone(), changes.events));
        for Record { address, incarnation, .. } in changes.downed {
            let Ok(peer) = self.transport.peer(&address) else { continue };
            // A lower one that this node has met may be a successor whose clock is behind.
            if peer.stats().incarnation.is_none_or(|met| met >= incarnation) {
                peer.quarantine(incarnation);
            }
        }
        // After the quarantine, which an ask then names as its cause.
        for (address, listed) in &before.members {
            if self.listing.members.get(address).is_none_or(|it| it.record.id != listed.record.id) {
                self.actors.on_removed(address, listed.record.incarnation);
            }
        }
    }

    fn stats(&self) -> ClusterStats {
        let Self { membership, listing, .. } = self;
        let members = || listing.members.values().filter(|_| listing.removal.is_none());
        let with_status =
            |word| (word, members().filter(|it| operator::word(it.member.status) == word).count());
        let lease_end = membership.lease_end.filter(|_| membership.is_seated()).unwrap_or_default();
        ClusterStats {
            members: ["up", "leaving", "down"].map(with_status),
            unreachable: members().filter(|listed| !listed.is_reachable).count(),
            view: membership.view.as_ref().map_or(0, |view| view.number),
            lease_end: Instant::now() + lease_end.saturating_sub(self.tenure.clock.now()),
            entities: self.actors.region().stats(),
        }
    }

    fn show_members_to_actors(&self) {
        let Listing { members, has_joined, removal, .. } = &self.listing;
        match removal {
            Some(_) => self.actors.on_members(std::iter::empty()),
            None if *has_joined => self.actors.on_members(members.keys().cloned()),
            None => {}
        }
    }

    fn send(&mut self, seeds: &Seeds) {
        let has_check = self.admission.has_check(&self.transport);
        for (receivers, message) in std::mem::take(&mut self.membership.outbox) {
            let pdu = match envelope::wrap(self.transport.address(), &Content::Protocol(message)) {
                Ok(pdu) => pdu,
                Err(error) => return tracing::error!(%error, "cannot encode a membership message"),
            };
            for to in receivers {
                send_pdu(&self.transport, &to, &pdu);
                if has_check {
                    self.show_context(&to, seeds);
                }
            }
        }
    }

    /// The receiver's check may want this node's token. A node without a view talks only to seeds and admitted nodes. One with
    /// a view also pings the address of a dead member, which a stranger may have taken.
    fn show_context(&self, to: &Address, seeds: &Seeds) {
        let Some(peer) = self.transport.registry().get(to) else { return };
        let Some(present) = peer.status().incarnation else { return };
        let seat = self.membership.seats().iter().find(|seat| seat.record.address == *to);
        if self.membership.view.is_none()
            || seat.is_some_and(|seat| seat.record.incarnation == present)
            || self.admission.has_admitted(to, present)
            || seeds.addresses().contains_key(to)
        {
            peer.send_context();
        }
    }
}

fn log(events: &[ClusterEvent], before: &Listing, listing: &Listing) {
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
    match listing.obstacle.as_ref().filter(|_| listing.obstacle != before.obstacle) {
        Some(reason @ (Obstacle::Discovery(_) | Obstacle::Founder(_) | Obstacle::Admission)) => {
            tracing::info!(%reason, "waiting to join a cluster");
        }
        Some(reason) => tracing::warn!(%reason, "waiting to join a cluster"),
        None => {}
    }
    match listing.removal.filter(|_| before.removal.is_none()) {
        None | Some(Removal::Left | Removal::ShutDown) => {}
        Some(reason) => {
            tracing::warn!(%reason, "this node is no member any more, and must restart to join again")
        }
    }
}

/// Shows each listing to the application, and publishes its events.
pub(super) async fn publish(
    mut updates: mpsc::UnboundedReceiver<Update>,
    listings: watch::Sender<Listing>,
    bus: ClusterEventBus,
) {
    while let Some((listing, events)) = updates.recv().await {
        // Subscribers see the new listing, but waiting tasks are woken only after the events.
        listings.send_if_modified(|shown| {
            if !shown.is_final() {
                *shown = listing;
            }
            false
        });
        for event in events {
            if catch_unwind(AssertUnwindSafe(|| bus.publish(event))).is_err() {
                tracing::error!("a subscriber of the cluster's events has panicked");
            }
        }
        listings.send_modify(|_| {});
    }
}

/// Shows the `last` listing even if [`publish`] gets no thread. That is when the application most needs to learn of its removal.
pub(super) async fn show_end(
    last: Listing,
    publishing: JoinHandle<()>,
    listings: watch::Sender<Listing>,
) {
    let _ = timeout(LAST_EVENTS, publishing).await;
    listings.send_replace(last);
}
