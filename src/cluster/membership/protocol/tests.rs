//! Runs the protocol without a transport: under a model checker in `agreement` and `leases`, and for the test `vectors`.

use std::hash::{DefaultHasher, Hash, Hasher};

use stateright::{Checker, Model};

use super::*;
use crate::wire::address::Incarnation;

mod agreement;
mod leases;
mod vectors;

const HEARTBEAT: Duration = Duration::from_secs(1);

fn address(host: usize) -> Address {
    Address::new("sys", format!("h{host}"), 1).unwrap()
}

fn host(address: &Address) -> usize {
    address.host()[1..].parse().unwrap()
}

/// The process of `host` after so many `restarts`.
fn record(host: usize, restarts: u64) -> Record {
    let (id, incarnation) = (ProcessId(10 * restarts + host as u64), Incarnation(restarts));
    Record { id, address: address(host), incarnation, roles: Vec::new(), lease: Lease::DEFAULT }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Packet {
    from: usize,
    to: usize,
    message: Arc<Message>,
}

/// One process on each host, all of which are seeds.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Hosts {
    now: Time,
    processes: Vec<Arc<Membership>>,
    /// A digest of the view that was first installed at each position.
    chosen: BTreeMap<(ProcessId, u64), u64>,
    /// Whether two processes have installed different views at one position.
    has_forked: bool,
}

impl Hosts {
    /// A cluster in which all are up.
    fn formed(size: usize) -> Self {
        let now = Duration::from_hours(1);
        let processes = (0..size).map(|host| Self::process(now, record(host, 0))).collect();
        let mut hosts = Self { now, processes, chosen: BTreeMap::new(), has_forked: false };
        for _ in 0..15 {
            hosts.beat(|_| true);
        }
        assert!(
            hosts.processes.iter().all(|it| it.lease_end.is_some() && it.members().len() == size)
        );
        hosts
    }

    fn process(now: Time, record: Record) -> Arc<Membership> {
        Arc::new(Membership::new(now, record, Voters::new(Arc::new(KeepMajorityOrOldest))))
    }

    /// Lets the process on `host` act, and returns what it sends to the hosts.
    fn act(&mut self, from: usize, action: impl FnOnce(&mut Membership, Time)) -> Vec<Packet> {
        let size = self.processes.len();
        let process = Arc::make_mut(&mut self.processes[from]);
        let before = process.position();
        action(process, self.now);
        if let Some(view) = process.view.as_deref().filter(|it| Some(it.position()) != before) {
            let first = self.chosen.entry((view.cluster, view.number)).or_insert(digest(view));
            self.has_forked |= *first != digest(view);
        }
        let mut packets = Vec::new();
        for (receivers, message) in process.outbox.drain(..) {
            let (receivers, message) = (receivers.iter().map(host), Arc::new(message));
            let packet = |to| Packet { from, to, message: Arc::clone(&message) };
            packets.extend(receivers.filter(|to| *to < size).map(packet));
        }
        packets
    }

    fn deliver(&mut self, Packet { from, to, message }: Packet) -> Vec<Packet> {
        let from = self.processes[from].own.address.clone();
        self.act(to, |process, now| {
            process.receive(now, &from, None, Arc::unwrap_or_clone(message))
        })
    }

    /// Delivers `packets` and all that follows from them, as far as each `passes`.
    fn flood(&mut self, packets: Vec<Packet>, passes: &mut impl FnMut(&Packet) -> bool) {
        let mut queue = std::collections::VecDeque::from(packets);
        while let Some(packet) = queue.pop_front() {
            if passes(&packet) {
                queue.extend(self.deliver(packet));
            }
        }
    }

    /// One heartbeat interval, in which each process ticks.
    fn beat(&mut self, mut passes: impl FnMut(&Packet) -> bool) {
        self.now += HEARTBEAT;
        for host in 0..self.processes.len() {
            let others = (0..self.processes.len()).filter(|other| *other != host).map(address);
            let packets = self.act(host, |process, now| {
                let mut census = Census { is_seed: true, ..Census::default() };
                if process.stage == Stage::Outside {
                    census.running.extend(others);
                    census.running.iter().for_each(|seed| process.probe(now, seed));
                }
                process.tick(now, &census);
            });
            self.flood(packets, &mut passes);
        }
    }
}

/// Visits all states of `model`.
fn check<M>(model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Send + Sync + Clone + PartialEq + std::fmt::Debug,
    M::Action: Clone + PartialEq + std::fmt::Debug,
{
    let checker = model.checker().spawn_dfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}
