//! A simulated network: UDP sockets in memory, joined by pipes with a rate, a delay, a bounded queue
//! and faults, all drawn from one seed; each pipe draws for itself, so that what it does to its packets
//! does not depend on the others'. Under tokio's paused clock seconds pass in milliseconds.
//!
//! tokio's timers have a resolution of 1 ms, and the paused clock steps from timer to timer, so a
//! packet arrives at the first whole millisecond after its time: each hop may take up to 1 ms longer
//! than the pipe says.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quinn::udp::Transmit;
use tokio::time::Instant;

use super::bbr;
use super::inbox::{Packet, SendFault, SharedInbox};
use super::pipe::{Counts, Pipe, PipeId, Running, Stalls};
use crate::util::sync::Mutex;
use crate::util::tasks::after;

#[derive(Clone)]
pub struct Network(Arc<Mutex<State>>);

// Its state is valid wherever a panic can occur.
impl std::panic::RefUnwindSafe for Network {}

struct State {
    seed: u64,
    pipes: Vec<Running>,
    /// Which pipe carries packets from one socket to another; the first pipe carries the rest.
    routes: HashMap<(SocketAddr, SocketAddr), PipeId>,
    /// Whether a pair without a route gets its own copy of the first pipe instead.
    pipe_per_pair: bool,
    /// Senders and receivers, by their listening addresses, whose packets are dropped.
    partitions: HashSet<(SocketAddr, SocketAddr)>,
    inboxes: HashMap<SocketAddr, SharedInbox>,
    /// Where the packets of a socket seem to come from, if not from its own address.
    seen_as: HashMap<SocketAddr, SocketAddr>,
    /// Whom packets to an address reach, if not the socket of that address; `None` is nobody.
    leads_to: HashMap<SocketAddr, Option<SocketAddr>>,
    /// The listening socket that each spare one belongs to. They share pipes and faults.
    owners: HashMap<SocketAddr, (SocketAddr, SharedInbox)>,
    /// How many spare sockets were opened.
    spares: u16,
    /// Sources and destinations whose packets are dropped.
    dropped: HashSet<(SocketAddr, SocketAddr)>,
    /// The source and destination of the latest packet from one node to another, by their listening addresses.
    flows: HashMap<(SocketAddr, SocketAddr), (SocketAddr, SocketAddr)>,
    sent: u64,
    /// Whether sockets take many packets in one send, as on Linux.
    offload: bool,
    /// Packets that closed sockets have sent.
    late: u64,
    trace: Option<Vec<Traced>>,
    begin: Instant,
}

/// A packet that was sent: when, from which port to which, how long, and when it arrives if it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traced {
    pub at: Duration,
    pub ports: (u16, u16),
    pub len: usize,
    pub arrives: Option<Duration>,
}

impl Network {
    /// A network whose sockets all reach each other through pipes of this kind, one for all: give
    /// pairs their own with [`route`](Self::route).
    pub fn new(seed: u64, pipe: Pipe) -> Self {
        let state = State {
            seed,
            pipes: Vec::new(),
            routes: HashMap::new(),
            pipe_per_pair: false,
            partitions: HashSet::new(),
            inboxes: HashMap::new(),
            seen_as: HashMap::new(),
            leads_to: HashMap::new(),
            owners: HashMap::new(),
            spares: 0,
            dropped: HashSet::new(),
            flows: HashMap::new(),
            sent: 0,
            offload: false,
            late: 0,
            trace: None,
            begin: Instant::now(),
        };
        let network = Self(Arc::new(Mutex::new(state)));
        network.pipe(pipe);
        network
    }

    pub(super) fn with_pipe_per_pair(seed: u64, pipe: Pipe) -> Self {
        let network = Self::new(seed, pipe);
        network.0.lock().pipe_per_pair = true;
        network
    }

    /// Adds a pipe.
    pub fn pipe(&self, pipe: Pipe) -> PipeId {
        self.0.lock().add(pipe)
    }

    /// The pipe that is routed from one socket to another. Without one, they get a copy of the first pipe.
    pub fn pipe_between(&self, from: SocketAddr, to: SocketAddr) -> PipeId {
        self.0.lock().pipe_between((from, to))
    }

    /// Drops the packets from one node to another, whichever ports they use, or no longer.
    pub fn partition(&self, from: SocketAddr, to: SocketAddr, drop: bool) {
        let partitions = &mut self.0.lock().partitions;
        _ = if drop { partitions.insert((from, to)) } else { partitions.remove(&(from, to)) };
    }

    /// Whether a partition drops the packets between two nodes, in either direction.
    pub(super) fn separates(&self, a: SocketAddr, b: SocketAddr) -> bool {
        let partitions = &self.0.lock().partitions;
        partitions.contains(&(a, b)) || partitions.contains(&(b, a))
    }

    /// Leads packets from one socket to another through a pipe.
    pub fn route(&self, from: SocketAddr, to: SocketAddr, pipe: PipeId) {
        self.0.lock().routes.insert((from, to), pipe);
    }

    /// Changes a pipe; packets in it keep their times.
    pub fn change(&self, pipe: PipeId, change: impl FnOnce(&mut Pipe)) {
        change(&mut self.0.lock().pipes[pipe.0].pipe);
    }

    pub fn counts(&self, pipe: PipeId) -> Counts {
        self.0.lock().pipes[pipe.0].counts
    }

    /// The inbox of a new socket, which takes the place of any other at `address`.
    pub(super) fn bind(&self, address: SocketAddr) -> SharedInbox {
        let inbox = SharedInbox::default();
        self.0.lock().inboxes.insert(address, Arc::clone(&inbox));
        inbox
    }

    pub(super) fn inbox(&self, address: SocketAddr) -> SharedInbox {
        Arc::clone(&self.0.lock().inboxes[&address])
    }

    /// Chooses the address of a spare socket for the one at `owner`, which has this `inbox`.
    pub(super) fn add_spare(&self, owner: SocketAddr, inbox: &SharedInbox) -> Option<SocketAddr> {
        let mut state = self.0.lock();
        let address = state.spare_address(owner.ip())?;
        state.owners.insert(address, (owner, Arc::clone(inbox)));
        Some(address)
    }

    pub(super) fn is_bound(&self, address: SocketAddr) -> bool {
        self.0.lock().inboxes.get(&address).is_some_and(|inbox| !inbox.lock().gone)
    }

    /// From now on sockets take many packets in one send, as on Linux.
    pub fn enable_offload(&self) {
        self.0.lock().offload = true;
    }

    pub(super) fn has_offload(&self) -> bool {
        self.0.lock().offload
    }

    /// How many spare sockets are open.
    pub fn open_spares(&self) -> usize {
        self.0.lock().owners.len()
    }

    /// Forgets a spare socket that was dropped.
    pub(super) fn release(&self, address: SocketAddr) {
        let mut state = self.0.lock();
        if state.owners.remove(&address).is_some() {
            state.inboxes.remove(&address);
        }
    }

    /// The source and destination of the latest packet from the node at `from` to the node at `to`.
    pub fn flow(&self, from: SocketAddr, to: SocketAddr) -> (SocketAddr, SocketAddr) {
        self.0.lock().flows[&(from, to)]
    }

    /// Drops the packets with this source and destination, or no longer. Other ports of the nodes still work.
    pub fn drop_flow(&self, flow: (SocketAddr, SocketAddr), drop: bool) {
        let dropped = &mut self.0.lock().dropped;
        _ = if drop { dropped.insert(flow) } else { dropped.remove(&flow) };
    }

    /// Takes the socket at an address off the network: it neither sends nor receives any more.
    pub fn unplug(&self, address: SocketAddr) {
        let mut state = self.0.lock();
        state.inboxes_of(address).for_each(|inbox| inbox.lock().abandon());
        state.inboxes.remove(&address);
    }

    /// From now on the packets of the socket at an address are counted as [`late`](Self::late).
    pub fn close(&self, address: SocketAddr) {
        if let Some(inbox) = self.0.lock().inboxes.get(&address) {
            inbox.lock().closed = true;
        }
    }

    /// How many packets closed sockets have sent.
    pub fn late(&self) -> u64 {
        self.0.lock().late
    }

    /// From now on the packets of the socket at `address` come from `public`, and packets to `public`
    /// reach it, as behind an address translation that has forgotten what it had. Packets to the
    /// socket's own address still reach it if `forwarded`.
    pub fn rebind(&self, address: SocketAddr, public: SocketAddr, forwarded: bool) {
        let mut state = self.0.lock();
        if let Some(before) = state.seen_as.insert(address, public) {
            state.leads_to.insert(before, None);
        }
        state.leads_to.insert(public, Some(address));
        state.leads_to.insert(address, forwarded.then_some(address));
    }

    /// Undoes [`rebind`](Self::rebind): the public address is as good as unknown from now on.
    pub fn restore(&self, address: SocketAddr) {
        let mut state = self.0.lock();
        if let Some(public) = state.seen_as.remove(&address) {
            state.leads_to.insert(public, None);
        }
        state.leads_to.remove(&address);
    }

    /// The node at `address` neither sends nor receives while its process stalls.
    pub fn stall(&self, address: SocketAddr, stalls: Stalls) {
        let state = self.0.lock();
        state.inboxes[&address].lock().stalls = Some((stalls, state.begin));
    }

    /// The node at `address` neither sends nor receives for this long. What arrives waits in its socket.
    pub fn pause(&self, address: SocketAddr, length: Duration) {
        for inbox in self.0.lock().inboxes_of(address) {
            let paused_until = &mut inbox.lock().paused_until;
            *paused_until = (*paused_until).max(Some(after(length)));
        }
    }

    /// Runs a BBR flow through `pipe` for ever, and counts the bytes that arrive. Its acknowledgements take as long as the pipe's delay.
    pub async fn bbr_flow(self, pipe: PipeId, arrived: Arc<AtomicU64>) {
        let mut flow = bbr::Bbr::default();
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let mut state = self.0.lock();
            let (now, running) = (state.begin.elapsed(), &mut state.pipes[pipe.0]);
            flow.step(now, || Some(running.pass(now, bbr::PACKET)?.at + running.pipe.delay));
            arrived.store(flow.delivered * bbr::PACKET as u64, Ordering::Relaxed);
        }
    }

    /// Sends of the socket at `address` fail from now on, or no longer.
    pub fn fail_sends(&self, address: SocketAddr, fault: Option<SendFault>) {
        if let Some(inbox) = self.0.lock().inboxes.get(&address) {
            inbox.lock().set_fault(fault);
        }
    }

    /// Sends of the socket at `address` that have failed.
    pub fn failed_sends(&self, address: SocketAddr) -> u64 {
        self.0.lock().inboxes.get(&address).map_or(0, |inbox| inbox.lock().failed)
    }

    /// Keeps a trace of all packets from now on.
    pub fn record(&self) {
        self.0.lock().trace = Some(Vec::new());
    }

    pub fn trace(&self) -> Vec<Traced> {
        self.0.lock().trace.clone().unwrap_or_default()
    }

    pub(super) fn send(&self, from: SocketAddr, inbox: &SharedInbox, transmit: &Transmit<'_>) {
        let mut state = self.0.lock();
        // One that was unplugged, or whose place was taken.
        let (owner, inbox) =
            state.owners.get(&from).map_or((from, inbox), |(owner, inbox)| (*owner, inbox));
        if !state.inboxes.get(&owner).is_some_and(|own| Arc::ptr_eq(own, inbox)) {
            return;
        }
        let closed = inbox.lock().closed;
        state.late += u64::from(closed);
        let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for contents in transmit.contents.chunks(segment) {
            state.send(from, contents, transmit);
        }
    }
}

impl State {
    fn add(&mut self, pipe: Pipe) -> PipeId {
        let id = self.pipes.len();
        self.pipes.push(Running::new(pipe, self.seed.wrapping_add(id as u64)));
        PipeId(id)
    }

    fn pipe_between(&mut self, nodes: (SocketAddr, SocketAddr)) -> PipeId {
        self.routes.get(&nodes).copied().unwrap_or_else(|| {
            let id = self.add(self.pipes[0].pipe.clone());
            self.routes.insert(nodes, id);
            id
        })
    }

    /// Those of a node's listening socket and its spare ones.
    fn inboxes_of(&self, node: SocketAddr) -> impl Iterator<Item = &SharedInbox> {
        let spares = self.owners.iter().filter(move |(_, (owner, _))| *owner == node);
        spares.map(|(spare, _)| *spare).chain([node]).filter_map(|at| self.inboxes.get(&at))
    }

    /// The next unused port in the upper half.
    fn spare_address(&mut self, ip: IpAddr) -> Option<SocketAddr> {
        (0..0x8000).find_map(|_| {
            self.spares = self.spares.wrapping_add(1);
            let address = SocketAddr::new(ip, self.spares | 0x8000);
            (!self.inboxes.contains_key(&address)).then_some(address)
        })
    }

    fn send(&mut self, from: SocketAddr, contents: &[u8], transmit: &Transmit<'_>) {
        let (now, dialled) = (self.begin.elapsed(), transmit.destination);
        let to = self.leads_to.get(&dialled).copied().unwrap_or(Some(dialled));
        let owner = |at| self.owners.get(&at).map_or(at, |(owner, _)| *owner);
        let nodes = to.map(|to| (owner(from), owner(to)));
        let route = match nodes {
            Some(nodes) if self.pipe_per_pair => Some(self.pipe_between(nodes)),
            _ => nodes.and_then(|nodes| self.routes.get(&nodes).copied()),
        };
        self.flows.extend(nodes.map(|nodes| (nodes, (from, dialled))));
        let running = &mut self.pipes[route.unwrap_or(PipeId(0)).0];
        let passage = if self.dropped.contains(&(from, dialled)) {
            None
        } else if nodes.is_some_and(|nodes| self.partitions.contains(&nodes)) {
            running.discard(now, contents.len());
            None
        } else {
            running.pass(now, contents.len())
        };
        if let Some(trace) = &mut self.trace {
            let arrives = passage.as_ref().map(|passage| passage.at);
            let ports = (from.port(), dialled.port());
            trace.push(Traced { at: now, ports, len: contents.len(), arrives });
        }
        let Some(passage) = passage else { return };
        let Some(inbox) = to.and_then(|to| self.inboxes.get(&to)) else { return };
        let mut contents = contents.to_vec();
        if let Some(byte) = passage.flipped.and_then(|at| contents.get_mut(at)) {
            *byte ^= 1;
        }
        let from = self.seen_as.get(&from).copied().unwrap_or(from);
        let mut inbox = inbox.lock();
        for n in 0..=u64::from(passage.twice) {
            self.sent += 1;
            let packet = Packet { from, contents: contents.clone(), ecn: transmit.ecn };
            inbox.push(self.begin + passage.at + Duration::from_millis(n), self.sent, packet);
        }
    }
}
