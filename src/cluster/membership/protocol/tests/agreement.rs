//! Two members never install different views with one number, in whatever order the messages of competing rounds arrive or get lost.

use stateright::Property;

use super::*;
use crate::cluster::membership::protocol::message::Paxos;

/// The oldest and the youngest member each want to admit another joiner, while one member ends.
struct CompetingProposers {
    size: usize,
    /// Whether a response can be late. Otherwise it arrives at once or never.
    has_late_responses: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct State {
    hosts: Hosts,
    /// A digest of each process, because hashing takes most of the time.
    digests: Vec<u64>,
    in_flight: BTreeMap<u64, Packet>,
    /// The proposers that have not begun.
    waiting: Vec<usize>,
    ended: Option<usize>,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.in_flight.keys().for_each(|digest| digest.hash(state));
        (&self.digests, &self.waiting, self.ended, &self.hosts.chosen, self.hosts.has_forked)
            .hash(state);
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    /// `has_noticed`: whether it knows by then that the ended member has ended.
    Begin {
        proposer: usize,
        has_noticed: bool,
    },
    /// Goes on with a quorum of promises, as at the next tick.
    Propose(usize),
    Deliver {
        packet: u64,
        is_answered: bool,
    },
    End {
        host: usize,
        says_farewell: bool,
    },
}

impl Model for CompetingProposers {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let (mut hosts, waiting) = (Hosts::formed(self.size), vec![0, self.size - 1]);
        for &proposer in &waiting {
            hosts.act(proposer, |process, now| {
                let joiner = record(self.size + proposer, 0);
                process.candidates.insert(joiner.address.clone(), (joiner, now, u64::MAX));
            });
        }
        let digests = hosts.processes.iter().map(digest).collect();
        vec![State { hosts, digests, in_flight: BTreeMap::new(), waiting, ended: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for &proposer in &state.waiting {
            actions.push(Action::Begin { proposer, has_noticed: false });
            actions.extend(state.ended.map(|_| Action::Begin { proposer, has_noticed: true }));
        }
        let running = (0..self.size).filter(|host| state.ended != Some(*host));
        actions.extend(
            running.filter(|it| state.hosts.processes[*it].round.is_some()).map(Action::Propose),
        );
        for &packet in state.in_flight.keys() {
            actions.push(Action::Deliver { packet, is_answered: true });
            if !self.has_late_responses {
                actions.push(Action::Deliver { packet, is_answered: false });
            }
        }
        // A proposer, or a mere acceptor.
        for host in (0..2).filter(|_| state.ended.is_none()) {
            actions.extend([false, true].map(|says_farewell| Action::End { host, says_farewell }));
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        let State { hosts, in_flight, waiting, ended, .. } = &mut state;
        let sent = match action {
            Action::Begin { proposer, has_noticed } => {
                waiting.retain(|it| *it != proposer);
                hosts.act(proposer, |process, now| {
                    if let Some(host) = ended.filter(|_| has_noticed) {
                        let Record { id, address, .. } = record(host, 1);
                        process.note_restart(
                            now,
                            Sender { address: &address, ip: None, id, position: None },
                            now,
                        );
                    }
                    process.begin_round(now);
                })
            }
            Action::Propose(host) => hosts.act(host, |process, now| _ = process.propose(now)),
            Action::Deliver { packet, is_answered } => {
                let responses = hosts.deliver(in_flight.remove(&packet)?);
                match (self.has_late_responses, is_answered) {
                    (true, _) => responses,
                    (false, true) => responses
                        .into_iter()
                        .flat_map(|it| match *ended == Some(it.to) {
                            true => Vec::new(),
                            false => hosts.deliver(it),
                        })
                        .collect(),
                    (false, false) => Vec::new(),
                }
            }
            Action::End { host, says_farewell } => {
                *ended = Some(host);
                waiting.retain(|it| *it != host);
                let sent = hosts.act(host, |process, now| process.end(now, Removal::ShutDown));
                // Only a proposer that has yet to begin makes use of it.
                sent.into_iter().filter(|it| says_farewell && waiting.contains(&it.to)).collect()
            }
        };
        // A chosen view that never arrives is the hard case, and a refusal only ends a round sooner.
        let matters = |packet: &Packet| match &packet.message.body {
            Body::Paxos(step) => !matches!(step, Paxos::Refusal(_)),
            body => matches!(body, Body::Farewell(_)),
        };
        in_flight.extend(sent.into_iter().filter(matters).map(|packet| (digest(&packet), packet)));
        in_flight.retain(|_, packet| {
            let receiver = &hosts.processes[packet.to];
            !receiver.has_ended() && receiver.position() <= packet.message.position
        });
        for (host, process) in state.hosts.processes.iter().enumerate() {
            if !Arc::ptr_eq(process, &before.hosts.processes[host]) {
                state.digests[host] = digest(process);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn has_admitted(state: &State, host: usize) -> bool {
            state.hosts.processes.iter().any(|process| process.lists(&address(host)))
        }
        vec![
            Property::always("one view for each number", |_, state: &State| {
                !state.hosts.has_forked
            }),
            Property::sometimes("the oldest wins", |it: &Self, state| has_admitted(state, it.size)),
            Property::sometimes("the youngest wins", |it: &Self, state| {
                has_admitted(state, 2 * it.size - 1)
            }),
        ]
    }
}

#[test]
fn two_members_agree() {
    check(CompetingProposers { size: 2, has_late_responses: true });
}

#[test]
fn three_members_agree() {
    check(CompetingProposers { size: 3, has_late_responses: true });
}

#[test]
fn four_members_agree() {
    check(CompetingProposers { size: 4, has_late_responses: false });
}

/// The models end only one member, and then any two quorums share another.
#[test]
fn farewells_pass_on_a_view_that_may_have_been_chosen() {
    let mut hosts =
        CompetingProposers { size: 5, has_late_responses: true }.init_states().remove(0).hosts;
    let mut among_three = |it: &Packet| it.to < 3 && matches!(it.message.body, Body::Paxos(_));
    let prepares = hosts.act(0, Membership::begin_round);
    hosts.flood(prepares, &mut among_three);
    let accepts = hosts.act(0, |process, now| _ = process.propose(now));
    hosts.flood(accepts, &mut among_three);
    for host in [1, 2] {
        let farewells = hosts.act(host, |process, now| process.end(now, Removal::ShutDown));
        hosts.flood(farewells, &mut |packet| packet.to > 2);
    }
    let prepares = hosts.act(4, Membership::begin_round);
    hosts.flood(prepares, &mut |packet| packet.to > 2);
    let accepts = hosts.act(4, |process, now| _ = process.propose(now));
    hosts.flood(accepts, &mut |packet| packet.to > 2);
    assert!(hosts.processes[4].lists(&address(5)) && !hosts.has_forked);
}
