//! [`Driver`]: the task that drives the membership's state machine on the node's runtime.

use std::pin::pin;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Removal;
use super::abstention_file::AbstentionFile;
use super::census::CensusTaker;
use super::clock::unix_time;
use super::content::Content;
use super::exchange::{Exchange, Input};
use super::hosting::{Hosting, Step};
use super::listing::Listing;
use super::memory_file::MemoryFile;
use super::operator::{self, Order, Request};
use super::progress::ProgressCheck;
use super::protocol::{Census, Membership, Message, ProcessId, Record, Stage};
use super::publishing::{Update, log};
use super::report::word;
use super::tenure::Tenure;
use super::test_network::TestNetwork;
use crate::cluster::actors::RemoteActors;
use crate::cluster::entities::Region;
use crate::cluster::entities::term::Term;
use crate::error::AssociationError;
use crate::telemetry::event::Event;
use crate::telemetry::stats::{ClusterStats, PeerState};
use crate::transport::ClusterTransport;
use crate::transport::seeds::Seeds;
use crate::util::standby::time::Interval;
use crate::wire::address::Address;

pub(super) enum Command {
    Leave,
    Found,
    Down(ProcessId),
    /// Stops the task for this time.
    #[cfg(feature = "simulation")]
    SuspendUntil(Instant),
}

pub(super) struct Driver {
    pub(super) membership: Membership,
    pub(super) exchange: Exchange,
    /// Keeps the node alive until the membership has said farewell.
    pub(super) transport: ClusterTransport,
    pub(super) actors: RemoteActors,
    pub(super) region: Arc<Region>,
    pub(super) listing: Listing,
    pub(super) updates: mpsc::UnboundedSender<Update>,
    pub(super) tenure: Arc<Tenure>,
    pub(super) progress: ProgressCheck,
    pub(super) hosting: Hosting,
    pub(super) test_network: TestNetwork,
    pub(super) memory_file: MemoryFile,
    pub(super) abstention_file: AbstentionFile,
    /// The messages that wait for that file, each with its receivers.
    pub(super) held_votes: Vec<(Vec<Address>, Message)>,
}

impl Driver {
    /// Runs until the membership has ended, and returns its last listing.
    pub(super) fn run(
        mut self,
        mut seeds: Seeds,
        mut commands: mpsc::UnboundedReceiver<Command>,
    ) -> impl Future<Output = Listing> + use<> {
        let mut events = self.transport.events();
        let shutting_down = self.transport.node().shutting_down();
        let last_gossip = self.transport.node().last_gossip.subscribe();
        // A shutdown waits for this while entities and their messages can still move.
        let handover = self.transport.node().local_messages.subscribe();
        // It reports the entities that the end of a shutdown interrupts.
        let end = self.transport.node().delay_end();
        async move {
            let _delays = (last_gossip, handover, end);
            let mut shutting_down = pin!(shutting_down);
            // Set if the membership ends as soon as the entities have moved.
            let mut ending = None;
            let mut census = CensusTaker::default();
            let mut ticks = Interval::new(self.membership.own.lease.heartbeat_interval());
            while !self.membership.has_ended() {
                let Self {
                    membership,
                    exchange,
                    transport,
                    tenure,
                    progress,
                    hosting,
                    abstention_file,
                    held_votes,
                    region,
                    test_network,
                    ..
                } = &mut self;
                let now = || tenure.clock.now();
                let quick_tick = test_network.quick_tick(membership);
                let tick = async {
                    tokio::select! {
                        biased;
                        _ = ticks.tick() => {}
                        () = quick_tick => {}
                    }
                };
                // The tick comes before the gossip, so that a process that resumes checks its lease first.
                tokio::select! {
                    biased;
                    _ = transport.node().closing() => membership.end(now(), Removal::ShutDown),
                    () = &mut shutting_down, if ending != Some(Removal::ShutDown) => {
                        ending = Some(Removal::ShutDown);
                        hosting.hand_over(now(), membership);
                    }
                    () = tick => {
                        let mut census = match membership.stage {
                            Stage::Outside => census.take(now(), &seeds, transport, &membership.former_voters()),
                            _ => Census::default(),
                        };
                        census.has_no_member = test_network.has_no_member();
                        membership.wall_clock = Term::at(unix_time(transport.node()));
                        exchange.on_tick();
                        // Like lost ones, they are repeated.
                        held_votes.clear();
                        abstention_file.on_tick();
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
                        Some(Command::SuspendUntil(end)) => tokio::time::sleep_until(end).await,
                        // The last handle was dropped, and the node may end with it.
                        None => {
                            region.explain_end(&"this node has left the cluster, because its last `Cluster` handle was dropped");
                            ending.get_or_insert(Removal::Left);
                            hosting.hand_over(now(), membership);
                        }
                    },
                    () = abstention_file.written() => {}
                    step = hosting.next() => match step {
                        Step::News => hosting.on_news(now(), membership),
                        Step::HandedOver => {
                            hosting.on_news(now(), membership);
                            membership.is_handing_over = false;
                        }
                    },
                    Some(event) = events.recv() => self.on_event(event),
                    Some(seed) = seeds.absent(|seed| membership.lists(seed)) => membership.probe(now(), &seed),
                    input = exchange.next() => self.on_input(input, &seeds),
                }
                if let Some(removal) = ending
                    && !self.membership.is_handing_over
                {
                    self.membership.end(self.tenure.clock.now(), removal);
                }
                self.hosting.follow(&mut self.membership, &self.tenure);
                self.test_network.follow(&self.membership);
                // Before the news, on which the process may exit.
                self.memory_file.follow(&mut self.membership);
                if std::mem::take(&mut self.membership.has_news) {
                    self.publish();
                }
                self.send(&seeds);
            }
            // Its farewell is a vote too.
            while !self.transport.node().is_closing()
                && !self.abstention_file.follow(None)
                && self.abstention_file.is_writing()
            {
                tokio::select! {
                    biased;
                    _ = self.transport.node().closing() => {}
                    () = self.abstention_file.written() => {}
                }
            }
            self.send(&seeds);
            self.listing.clone()
        }
    }

    /// Holds the votes back while the abstention file contradicts them.
    fn send(&mut self, seeds: &Seeds) {
        let Self { membership, abstention_file, held_votes, .. } = self;
        // The file stays, as if the process had been killed. So does that of a node that has crashed in a simulation.
        if self.transport.node().is_closing() {
            return;
        }
        if abstention_file.follow(membership.abstention()) {
            membership.outbox.splice(..0, held_votes.drain(..));
        } else {
            held_votes.extend(membership.outbox.extract_if(.., |(_, message)| message.is_vote()));
        }
        self.exchange.send(membership, seeds);
    }

    fn on_input(&mut self, input: Input, seeds: &Seeds) {
        let now = self.tenure.clock.now();
        let Self { membership, listing, .. } = self;
        match input {
            Input::Message(from, message) => {
                let remote = from.connection().and_then(|connection| connection.remote);
                membership.receive(now, from.address(), remote.map(|remote| remote.ip()), message);
            }
            Input::JoinRequired(peer) => self.exchange.call_join(&peer, membership, seeds),
            Input::NotAllowed(node, why) => membership.on_not_allowed(now, &node, why),
            Input::Foreign(node) => membership.on_foreign(now, &node),
            Input::StatusRequest(from) => {
                let report = operator::respond(now, &Request::Status, membership, listing);
                Content::Status(report).send(&from);
            }
            Input::Order(Order { from, request, report: sender }) => {
                let mut report = operator::respond(now, &request, membership, listing);
                if let Request::Entities(entity) = &request {
                    report.entities = Some(operator::count_entities(&self.region, entity.as_ref()));
                }
                if report.is_done && matches!(request, Request::Down(_) | Request::Found) {
                    tracing::info!(peer = %from, ?request, "following an operator's request");
                }
                let _ = sender.send(report);
            }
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
        self.tenure.oldest_until.set(self.membership.oldest_until());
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
                self.actors.core.on_removed(address, listed.record.incarnation);
            }
        }
    }

    fn stats(&self) -> ClusterStats {
        let Self { membership, listing, .. } = self;
        let members = || listing.members.values().filter(|_| listing.removal.is_none());
        let with_status =
            |status| (status, members().filter(|it| word(it.member.status) == status).count());
        let lease_end =
            membership.lease_end.filter(|_| membership.is_in_view()).unwrap_or_default();
        ClusterStats {
            members: ["up", "leaving", "down"].map(with_status),
            unreachable: members().filter(|listed| !listed.is_reachable).count(),
            view: membership.view.as_ref().map_or(0, |view| view.number),
            lease_end: Instant::now() + lease_end.saturating_sub(self.tenure.clock.now()),
            entities: self.region.stats(),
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
}
