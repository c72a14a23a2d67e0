//! No member with a lease is removed or loses its entities, and no two are the oldest, in any short sequence of partitions, restarts and shutdowns.

use stateright::Property;

use super::*;
use crate::cluster::entities::placement::KindId;
use crate::cluster::membership::protocol::message::Paxos;

/// Heartbeats until a silent member has lost its vote, until it has lost its entities, and until it is removed.
const LENGTHS: [u8; 3] = [6, 8, 26];

struct Faults {
    size: usize,
    /// Each is a bit for each host, which says on which side it is.
    partitions: Vec<u8>,
    depth: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    hosts: Hosts,
    faults: u8,
    restarts: u64,
    violation: Option<&'static str>,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Partition {
        sides: u8,
        heartbeats: u8,
    },
    /// A member restarts or shuts down. If there are `sides`, a partition begins when the first voter has accepted the next view.
    Replace {
        host: usize,
        says_farewell: bool,
        sides: u8,
    },
}

fn connects(sides: u8, packet: &Packet) -> bool {
    (sides >> packet.from) & 1 == (sides >> packet.to) & 1
}

impl State {
    fn beat(&mut self, passes: impl FnMut(&Packet) -> bool) {
        self.hosts.beat(passes);
        let Hosts { now, processes, .. } = &self.hosts;
        // Leases end between ticks.
        let holds = |end: Option<Time>| end.is_some_and(|end| *now < end);
        let oldest = Vec::from_iter(processes.iter().filter(|it| holds(it.oldest_until())));
        let is_within_limit = 2 * self.restarts as usize <= processes.len();
        if let [a, b, ..] = oldest[..]
            && (is_within_limit || a.shares_cluster(b.position()))
        {
            self.violation = Some("two are the oldest");
        }
        for member in processes.iter().filter(|it| it.is_in_view() && holds(it.lease_end)) {
            let views = processes.iter().filter_map(|it| it.view.as_deref());
            let mut later = views.filter(|view| member.is_behind(Some(view.position())));
            if later.any(|view| view.member(member.own.id).is_none()) {
                self.violation = Some("a member with a lease is removed");
            }
        }
        for host in processes.iter().filter(|it| it.is_host(it.own.id) && holds(it.hosts_until())) {
            let views = processes.iter().filter_map(|it| it.view.as_deref());
            let mut later = views.filter(|view| host.is_behind(Some(view.position())));
            if later.any(|view| {
                view.member(host.own.id).is_none_or(|member| member.host_since.is_none())
            }) {
                self.violation = Some("a host with a lease loses its entities");
            }
        }
    }
}

impl Model for Faults {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut hosts = Hosts::formed(self.size);
        for host in 0..self.size {
            let packets = hosts.act(host, |process, now| process.offer(now, [KindId(1)].into()));
            hosts.flood(packets, &mut |_| true);
        }
        vec![State { hosts, faults: 0, restarts: 0, violation: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for &sides in self.partitions.iter().filter(|_| state.faults < self.depth) {
            actions.extend(LENGTHS.map(|heartbeats| Action::Partition { sides, heartbeats }));
            // The oldest, and the youngest.
            for host in [0, self.size - 1] {
                actions.push(Action::Replace { host, says_farewell: false, sides });
                actions.extend((sides == 0).then_some(Action::Replace {
                    host,
                    says_farewell: true,
                    sides,
                }));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = State { faults: state.faults + 1, ..state.clone() };
        match action {
            Action::Partition { sides, heartbeats } => {
                (0..heartbeats).for_each(|_| state.beat(|packet| connects(sides, packet)));
            }
            Action::Replace { host, says_farewell, sides } => {
                let hosts = &mut state.hosts;
                let farewells = hosts.act(host, |process, now| process.end(now, Removal::ShutDown));
                hosts.flood(farewells, &mut |_| says_farewell);
                state.restarts += 1;
                hosts.processes[host] = Hosts::process(hosts.now, record(host, state.restarts));
                let mut is_broken = false;
                for _ in 0..LENGTHS[0] {
                    state.beat(|packet| {
                        let passes = !is_broken || connects(sides, packet);
                        is_broken |= matches!(packet.message.body, Body::Paxos(Paxos::Accept(..)));
                        passes
                    });
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("safe", |_, it: &State| {
                it.violation.is_none() && !it.hosts.has_forked
            }),
            Property::sometimes(
                "a member loses its entities, and stays a member",
                |_, it: &State| {
                    let mut members =
                        it.hosts.processes.iter().flat_map(|process| process.members());
                    members
                        .any(|member| !member.offer.kinds.is_empty() && member.host_since.is_none())
                },
            ),
            Property::sometimes(
                "a lease expires, and another member is the oldest",
                |_, it: &State| {
                    let [first, rest @ ..] = &it.hosts.processes[..] else { return false };
                    matches!(first.stage, Stage::Ended { removal: Removal::LeaseExpired, .. })
                        && rest.iter().any(|process| process.oldest_until().is_some())
                },
            ),
        ]
    }
}

#[test]
fn three_members_keep_their_leases() {
    check(Faults { size: 3, partitions: vec![0, 0b001, 0b010, 0b100], depth: 3 });
}

#[test]
fn four_members_keep_their_leases() {
    check(Faults { size: 4, partitions: vec![0, 0b0001, 0b1000, 0b0011, 0b1001], depth: 3 });
}
