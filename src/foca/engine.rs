//! The task that runs foca: gives it packets, timers and commands, and carries out what it asks for.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use foca::{Codec, Config, Error, Foca, Header, Notification, PostcardCodec, Runtime, Timer};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_bytes::ByteBuf;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Change, Command, INBOX, NodeId, View};
use crate::address::{Address, Incarnation};
use crate::error::SendError;
use crate::sink::Gossip;
use crate::tasks;
use crate::text::escape;
use crate::transport::seeds::Seeds;
use crate::transport::{ClusterTransport, WeakTransport};

/// How long a leaving node waits for its goodbyes to be sent.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// The task that runs foca.
pub(super) struct Engine {
    foca: Foca<NodeId, PostcardCodec, SmallRng, foca::NoCustomBroadcast>,
    outlet: Outlet,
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
        let outlet = Outlet {
            transport: transport.downgrade(),
            timers: BTreeSet::new(),
            submitted: 0,
            changed: Vec::new(),
            mute: false,
            over: false,
        };
        let foca = Foca::new(identity, config, rng, PostcardCodec);
        let seeds = Seeds::new(transport);
        Self { foca, outlet, changes, view, seeds, has_seeds: false, said_too_large: false }
    }

    pub(super) async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<Command>,
        mut packets: mpsc::Receiver<Gossip<ByteBuf>>,
    ) {
        let mut heard = 0;
        while !self.outlet.over {
            let due = self.outlet.timers.first().map(|(at, ..)| *at);
            // Packets come before timers that are due: after a pause of the process an ack may have arrived, and
            // its timer must not report it as missing. After `INBOX` packets one timer gets its turn, so that a
            // flood of packets cannot hold up the timers.
            if due.is_none_or(|at| at > Instant::now()) {
                heard = 0;
            }
            let mut run_timer = heard >= INBOX;
            if !run_timer {
                let view = &self.view;
                let is_member = |seed: &Address| {
                    view.borrow().others.iter().any(|other| other.address == *seed)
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
                            self.view.send_replace(View::default());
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
                    step = self.seeds.step(&is_member), if self.has_seeds => match step {
                        Some(Some(seed)) => self.ask(seed),
                        Some(None) => {
                            let founder = self.seeds.are_only_this_node();
                            self.view.send_if_modified(|view| std::mem::replace(&mut view.founder, founder) != founder);
                        }
                        None => self.has_seeds = false,
                    },
                }
            }
            if run_timer {
                heard = 0;
                if let Some((_, timer, _)) = self.outlet.timers.pop_first() {
                    self.remind(timer);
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

    fn ask(&mut self, seed: Address) {
        let Some(transport) = self.outlet.transport.upgrade() else { return };
        // The last announcement still waits for a connection, so another one would not help.
        if transport.peer_stats(&seed).is_some_and(|peer| peer.gossip.queued > 0) {
            return;
        }
        // Any process at the seed's address accepts an announcement, so its incarnation need not be known.
        let anyone = NodeId { address: seed, incarnation: Incarnation(0), renewal: 0 };
        let result = self.foca.announce(anyone, &mut self.outlet);
        self.handled(result);
    }

    fn receive(&mut self, packet: &Gossip<ByteBuf>) {
        let header: Result<Header<NodeId>, _> = PostcardCodec.decode_header(&packet.message[..]);
        if let Ok(header) = header
            && header.src.address != packet.from
        {
            tracing::debug!(peer = %packet.from, claimed = %header.src, "packet refused: it names another node as its sender");
            return;
        }
        match self.foca.handle_data(&packet.message, &mut self.outlet) {
            Err(Error::DataTooBig) if !self.said_too_large => {
                self.said_too_large = true;
                let bytes = packet.message.len();
                tracing::warn!(peer = %packet.from, bytes, "packet refused: the peer's max_packet_size is larger than ours");
            }
            result => self.handled(result),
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
        let (own, others) = (Some(self.foca.identity().clone()), members.collect());
        self.view.send_modify(|view| (view.own, view.others) = (own, others));
        for change in self.outlet.changed.drain(..) {
            // A backoff from the member's absence would outlast the first probes, and have it suspected again.
            if let Change::Up(member) | Change::Replaced { new: member, .. } = &change {
                self.seeds.note_alive(&member.address);
            }
            // This fails if there is no subscriber, which is fine.
            let _ = self.changes.send(change);
        }
    }
}

async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Carries out what foca asks for: it sends packets, keeps timers and passes on notifications.
struct Outlet {
    transport: WeakTransport,
    /// When each timer that foca has asked for is due, the next one first. The numbers keep equal ones apart.
    timers: BTreeSet<(Instant, Timer<NodeId>, u64)>,
    submitted: u64,
    /// Changes that the published list of members does not show yet.
    changed: Vec<Change>,
    /// Drops packets, until foca reports a member as down. `Engine::remind` has the reason.
    mute: bool,
    /// Set when the node shuts down. Nobody can answer this node any more, which must not make the others look dead.
    over: bool,
}

impl Runtime<NodeId> for Outlet {
    fn notify(&mut self, notification: Notification<'_, NodeId>) {
        let change = match notification {
            Notification::MemberUp(member) => {
                let transport =
                    self.transport.upgrade().filter(|t| t.has_room_for(&member.address));
                if let Some(Ok(peer)) = transport.map(|transport| transport.peer(&member.address)) {
                    peer.note_adapter();
                }
                Change::Up(member.clone())
            }
            Notification::MemberDown(member) => {
                self.mute = false;
                Change::Down(member.clone())
            }
            Notification::Rename(old, new) => {
                Change::Replaced { old: old.clone(), new: new.clone() }
            }
            Notification::Rejoin(identity) => Change::Rejoined(identity.clone()),
            Notification::Active | Notification::Idle | Notification::Defunct => return,
        };
        tracing::debug!(?change, "membership");
        self.changed.push(change);
    }

    fn send_to(&mut self, to: NodeId, data: &[u8]) {
        if self.mute {
            return;
        }
        let Some(transport) = self.transport.upgrade() else { return };
        if !transport.has_room_for(&to.address) {
            return;
        }
        match transport.send_membership(&to.address, data) {
            Ok(()) => {}
            Err(SendError::ShuttingDown(_)) => self.over = true,
            Err(error) => tracing::debug!(peer = %to.address, %error, "packet not sent"),
        }
    }

    fn submit_after(&mut self, event: Timer<NodeId>, after: Duration) {
        self.submitted += 1;
        self.timers.insert((tasks::after(after), event, self.submitted));
    }
}
