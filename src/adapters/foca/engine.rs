//! The task that runs foca: gives it packets, timers and commands, and carries out what it asks for.

mod join;
mod merge;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use foca::{Config, Error, Foca, Message, PostcardCodec, Timer};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_bytes::ByteBuf;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;

use super::outlet::{Due, Outlet};
use super::packet::Packet;
use super::{Change, Command, INBOX, NodeId, View};
use crate::messaging::sink::Gossip;
use crate::transport::ClusterTransport;
use crate::transport::seeds::Seeds;
use crate::util::standby::time::sleep;
use crate::util::standby::time::wait_until;
use crate::util::text::escape;
use crate::wire::address::Address;
use join::List;
use merge::Merge;

/// How long a leaving node waits for its goodbyes to be sent.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// The task that runs foca.
pub(super) struct Engine {
    foca: Foca<NodeId, PostcardCodec, SmallRng, foca::NoCustomBroadcast>,
    config: Config,
    outlet: Outlet,
    merge: Merge,
    rng: SmallRng,
    changes: broadcast::Sender<Change>,
    view: watch::Sender<View>,
    seeds: Seeds,
    has_seeds: bool,
    /// Whether the warning about too large packets was logged. It is logged once.
    said_too_large: bool,
}

impl Engine {
    pub(super) fn new(
        transport: &ClusterTransport,
        identity: NodeId,
        config: Config,
        changes: broadcast::Sender<Change>,
        view: watch::Sender<View>,
    ) -> Self {
        // The seed decides in which order members are probed. It should differ between nodes, but is no secret.
        let mut seed = DefaultHasher::new();
        identity.hash(&mut seed);
        let rng = SmallRng::seed_from_u64(seed.finish());
        Self {
            foca: Foca::new(identity, config.clone(), rng, PostcardCodec),
            config,
            outlet: Outlet::new(transport.downgrade()),
            merge: Merge::default(),
            rng: SmallRng::seed_from_u64(!seed.finish()),
            changes,
            view,
            seeds: Seeds::new(transport),
            has_seeds: false,
            said_too_large: false,
        }
    }

    pub(super) async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<Command>,
        mut packets: mpsc::Receiver<Gossip<ByteBuf>>,
    ) {
        let (mut heard, mut seeking) = (0, true);
        while !self.outlet.over {
            let due = self.outlet.timers.first_key_value().map(|((at, _), _)| *at);
            // Packets come before timers that are due: after a pause of the process an ack may have arrived, and
            // its timer must not report it as missing. After `INBOX` packets one timer gets its turn, so that a
            // flood of packets cannot hold up the timers.
            if due.is_none_or(|at| at > Instant::now()) {
                heard = 0;
            }
            let mut run_timer = heard >= INBOX;
            if !run_timer {
                let view = &self.view;
                // Members that knew this node's predecessor contact it by themselves, but they send no list.
                let is_member = |seed: &Address| {
                    let view = view.borrow();
                    view.has_list && view.others.iter().any(|other| other.address == *seed)
                };
                tokio::select! {
                    biased;
                    command = commands.recv() => match command {
                        Some(Command::Join(seeds)) => {
                            self.has_seeds |= !seeds.is_empty();
                            seeds.into_iter().for_each(|seed| self.seeds.add(seed));
                        }
                        Some(Command::Leave(done)) => {
                            self.leave().await;
                            self.view.send_modify(|view| view.has_left = true);
                            let _ = done.send(());
                            return;
                        }
                        None => return,
                    },
                    packet = packets.recv() => match packet {
                        Some(packet) => {
                            heard += 1;
                            self.receive(&packet);
                        }
                        None => return,
                    },
                    () = wait_until(due) => run_timer = true,
                    step = self.seeds.step(&is_member), if seeking => match step {
                        Some(Some(seed)) => self.ask(seed, List::Whole),
                        Some(None) => {
                            let founder = self.has_seeds && self.seeds.are_only_this_node();
                            self.view.send_if_modified(|view| std::mem::replace(&mut view.founder, founder) != founder);
                        }
                        None => seeking = false,
                    },
                }
            }
            if run_timer {
                heard = 0;
                match self.outlet.timers.pop_first().map(|(_, due)| due) {
                    Some(Due::Foca(timer)) => self.remind(timer),
                    Some(Due::Confirm(id)) => self.confirm(id),
                    Some(Due::Succeed { old, new }) => self.succeed(old, new),
                    Some(Due::Forget(old)) => self.forget(&old),
                    Some(Due::Pull) => self.pull(),
                    Some(Due::Respond(packet)) => self.process(packet),
                    None => {}
                }
            }
        }
    }

    fn remind(&mut self, timer: Timer<NodeId>) {
        // When the time of a suspicion is up, foca 2.0 tells the member that it is down, even if the member has
        // refuted the suspicion. The member would renew its identity for nothing. So drop that packet unless foca
        // has just reported the member as down.
        self.outlet.mute = matches!(timer, Timer::ChangeSuspectToDown { .. });
        let result = self.foca.handle_timer(timer, &mut self.outlet);
        self.outlet.mute = false;
        // Only the suspect can refute a suspicion, and gossip to random members may miss it.
        for suspect in std::mem::take(&mut self.outlet.suspects) {
            self.send(suspect.id().clone(), Message::Gossip, vec![suspect]);
        }
        // Only the node that has declared a member down looks for it. That is at least one on each side of a partition.
        for change in &self.outlet.changed {
            if let Change::Down(member) = change
                && self.config.periodic_announce_to_down_members.is_some()
            {
                self.seeds.look_for(member.address.clone(), self.config.remove_down_after);
            }
        }
        self.handled(result);
    }

    /// Says goodbye to some members, and waits up to `LEAVE_WITHIN` until that is sent. This gives the node time
    /// to connect to members that have no association yet.
    async fn leave(&mut self) {
        let members: Vec<_> =
            self.foca.iter_members().map(|member| member.id().address.clone()).collect();
        let result = self.foca.leave_cluster(&mut self.outlet);
        self.handled(result);
        let waits = |transport: &ClusterTransport| {
            let queued =
                |address| transport.peer_stats(address).map_or(0, |peer| peer.gossip.queued);
            members.iter().any(|address| queued(address) > 0)
        };
        let begin = Instant::now();
        while begin.elapsed() < LEAVE_WITHIN {
            match self.outlet.transport.upgrade() {
                Some(transport) if waits(&transport) => {}
                _ => return,
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn receive(&mut self, gossip: &Gossip<ByteBuf>) {
        let (peer, bytes) = (&gossip.from, gossip.message.len());
        if bytes > self.config.max_packet_size.get() {
            if !std::mem::replace(&mut self.said_too_large, true) {
                tracing::warn!(%peer, bytes, "packet refused: the peer's max_packet_size is larger than ours");
            }
            return;
        }
        let Some(packet) = Packet::decode(&gossip.message) else {
            return tracing::debug!(%peer, "packet refused: it is malformed");
        };
        if packet.header.src.address != *peer {
            return tracing::debug!(%peer, claimed = %packet.header.src, "packet refused: it names another node as its sender");
        }
        if let Some(packet) = self.defer_if_joining(packet) {
            self.process(packet);
        }
    }

    fn process(&mut self, packet: Packet) {
        let Some(packet) = self.screen(packet) else { return };
        self.send_list_if_asked(&packet.header);
        if let Some(bytes) = packet.encode() {
            let result = self.foca.handle_data(&bytes, &mut self.outlet);
            self.handled(result);
            self.note_list(&packet.header);
        }
    }

    fn handled(&mut self, result: Result<(), Error>) {
        if let Err(error) = result {
            tracing::debug!(error = %escape(&error.to_string()), "SWIM");
        }
        if self.outlet.changed.is_empty() {
            return;
        }
        // Before the changes, because whoever hears of one may look at the members at once.
        let members = self.foca.iter_members().map(|member| member.id().clone());
        let (own, others) = (self.foca.identity().clone(), members.collect());
        self.view.send_modify(|view| (view.own, view.others) = (own, others));
        for change in std::mem::take(&mut self.outlet.changed) {
            // A backoff from the member's absence would outlast the first probes, and have it suspected again.
            if let Change::Up(member) | Change::Replaced { new: member, .. } = &change {
                self.seeds.note_alive(&member.address);
                self.start_pulls();
                if !self.has_seeds && !self.view.borrow().has_list {
                    self.ask(member.address.clone(), List::Whole);
                }
            }
            // This fails if there is no subscriber, which is fine.
            let _ = self.changes.send(change);
        }
    }
}
