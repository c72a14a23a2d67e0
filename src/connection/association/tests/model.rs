//! Tests two associations that are connected to each other. The connections are simulated, and the test chooses in
//! which order messages arrive.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::super::*;
use super::{instance, timing};

const LOW: usize = 0;
const HIGH: usize = 1;

/// A simulated connection.
struct Wire {
    /// Which node dialled it.
    dialler: usize,
    /// What each node calls it. `None`: the node does not know it yet, or has closed it.
    names: [Option<LinkId>; 2],
    dead: bool,
    /// The messages on their way to each node, in order.
    mail: [VecDeque<Mail>; 2],
}

#[derive(Debug, Clone)]
enum Mail {
    /// The first packet of a dial.
    Knock,
    Answer,
    Hello {
        instance: Instance,
        attempt: u64,
    },
    Accepted {
        instance: Instance,
        attempt: u64,
    },
    Closed(AssociationError),
}

/// One step of a random history.
#[derive(Debug, Clone)]
enum Step {
    /// Deliver the first message of the n-th mailbox that has one.
    Deliver(usize),
    Want(usize),
    Hurry(usize),
    /// Move the clock to the time of this node's timer, and fire it.
    Fire(usize),
    /// Break the n-th open connection. Both nodes will notice.
    Cut(usize),
    /// Restart a node, perhaps with its clock behind.
    Restart(usize, bool),
    Disconnect(usize),
    Release(usize),
    Renew(usize),
}

struct Model {
    now: Instant,
    nodes: [AssociationMachine; 2],
    instances: [Instance; 2],
    /// All connections, the oldest first.
    wires: Vec<Wire>,
    accepted: [u64; 2],
    active: [Option<usize>; 2],
    activations: usize,
    dials: usize,
    /// How often an active link ended without being replaced.
    breaks: usize,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self {
            now: Instant::now(),
            nodes: [
                AssociationMachine::new(true, timing(), seed),
                AssociationMachine::new(false, timing(), !seed),
            ],
            instances: [instance(10_000); 2],
            wires: Vec::new(),
            accepted: [0; 2],
            active: [None; 2],
            activations: 0,
            dials: 0,
            breaks: 0,
        }
    }

    fn feed(&mut self, side: usize, input: Input) {
        let outputs = self.nodes[side].handle(self.now, input);
        for output in outputs {
            self.perform(side, output);
        }
    }

    fn perform(&mut self, side: usize, output: Output) {
        match output {
            Output::Dial { link } => {
                self.dials += 1;
                let mut mail = [VecDeque::new(), VecDeque::new()];
                mail[1 - side].push_back(Mail::Knock);
                let mut names = [None; 2];
                names[side] = Some(link);
                self.wires.push(Wire { dialler: side, names, dead: false, mail });
            }
            Output::Activate { link, .. } => {
                assert_eq!(self.active[side], None, "activated over an active link");
                let n = self.named(side, link).expect("activates a link that it has");
                self.active[side] = Some(n);
                self.activations += 1;
                if self.wires[n].dialler != side {
                    let attempt = self.nodes[side].attempt();
                    let accepted = Mail::Accepted { instance: self.instances[side], attempt };
                    self.wires[n].mail[1 - side].push_back(accepted);
                }
            }
            Output::Deactivate { link, reason } => {
                if reason != AssociationError::Superseded {
                    self.breaks += 1;
                }
                let n = self.active[side].take().expect("deactivates an active link");
                assert_eq!(self.wires[n].names[side], Some(link));
                self.close(side, link, reason);
            }
            Output::Close { link, reason } => self.close(side, link, reason),
            Output::ReportDialFailed { .. } | Output::ReportRefused { .. } => {}
        }
    }

    fn close(&mut self, side: usize, link: LinkId, reason: AssociationError) {
        let Some(n) = self.named(side, link) else { return };
        let wire = &mut self.wires[n];
        wire.dead = true;
        // As on a real connection: this node reads no more, the peer reads what was sent before.
        wire.mail[side].clear();
        wire.names[side] = None;
        wire.mail[1 - side].push_back(Mail::Closed(reason));
    }

    fn named(&self, side: usize, link: LinkId) -> Option<usize> {
        self.wires.iter().position(|wire| wire.names[side] == Some(link))
    }

    /// Delivers messages in the given order, and then all that are left.
    fn deliver_all(&mut self, order: Vec<usize>) {
        for n in order {
            self.step(&Step::Deliver(n));
        }
        while let Some(&(n, side)) = self.mailboxes().first() {
            self.deliver(n, side);
        }
    }

    fn mailboxes(&self) -> Vec<(usize, usize)> {
        let all = (0..self.wires.len()).flat_map(|n| [(n, LOW), (n, HIGH)]);
        all.filter(|&(n, side)| !self.wires[n].mail[side].is_empty()).collect()
    }

    fn deliver(&mut self, n: usize, side: usize) {
        let wire = &mut self.wires[n];
        let Some(mail) = wire.mail[side].pop_front() else { return };
        match mail {
            Mail::Knock => wire.mail[1 - side].push_back(Mail::Answer),
            Mail::Answer => {
                let Some(link) = wire.names[side] else { return };
                self.feed(side, Input::HandshakeDone { link });
                let attempt = self.nodes[side].attempt();
                let hello = Mail::Hello { instance: self.instances[side], attempt };
                self.wires[n].mail[1 - side].push_back(hello);
            }
            Mail::Hello { instance, attempt } => {
                self.accepted[side] += 1;
                let link = LinkId::Incoming(self.accepted[side]);
                self.wires[n].names[side] = Some(link);
                self.feed(side, Input::Incoming { link, instance, attempt });
            }
            Mail::Accepted { instance, attempt } => {
                if let Some(link) = wire.names[side] {
                    self.feed(side, Input::Accepted { link, instance, attempt });
                }
            }
            Mail::Closed(reason) => {
                let Some(link) = wire.names[side] else { return };
                let dialling = wire.dialler == side && self.active[side] != Some(n);
                self.feed(
                    side,
                    if dialling {
                        Input::DialFailed { link, error: reason }
                    } else {
                        Input::Lost { link, reason }
                    },
                );
                self.wires[n].names[side] = None;
            }
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Deliver(n) => {
                let boxes = self.mailboxes();
                if let Some(&(n, side)) = boxes.get(n % boxes.len().max(1)) {
                    self.deliver(n, side);
                }
            }
            Step::Want(side) => self.feed(side, Input::Wanted),
            Step::Hurry(side) => self.feed(side, Input::Hurry),
            Step::Fire(side) => self.fire(side),
            Step::Cut(n) => {
                let living: Vec<_> =
                    (0..self.wires.len()).filter(|n| !self.wires[*n].dead).collect();
                if let Some(n) = living.get(n % living.len().max(1)) {
                    self.cut(*n);
                }
            }
            Step::Restart(side, behind) => self.restart(side, behind),
            Step::Disconnect(side) => self.feed(side, Input::Disconnect),
            Step::Release(side) => self.feed(side, Input::Release),
            Step::Renew(side) => self.feed(side, Input::Renew { fresh: false }),
        }
    }

    fn fire(&mut self, side: usize) {
        if let Some(at) = self.nodes[side].wake_at() {
            self.now = self.now.max(at);
            self.feed(side, Input::Timer { pending: true });
        }
    }

    fn cut(&mut self, n: usize) {
        let wire = &mut self.wires[n];
        wire.dead = true;
        for side in [LOW, HIGH] {
            wire.mail[side].clear();
            wire.mail[side].push_back(Mail::Closed(AssociationError::TimedOut));
        }
    }

    fn restart(&mut self, side: usize, behind: bool) {
        for wire in &mut self.wires {
            wire.dead = true;
            wire.names[side] = None;
            wire.mail[side].clear();
            wire.mail[1 - side].clear();
            wire.mail[1 - side].push_back(Mail::Closed(AssociationError::Reset));
        }
        self.active[side] = None;
        // No number comes twice, because there are fewer than 100 steps.
        let step = if behind { -99 } else { 101 };
        self.instances[side] =
            instance(self.instances[side].incarnation.0.saturating_add_signed(step));
        self.nodes[side] = AssociationMachine::new(side == LOW, timing(), self.wires.len() as u64);
    }

    /// Delivers all messages and fires all timers until both nodes use the same connection.
    fn settle(&mut self) {
        for _ in 0..200 {
            self.deliver_all(Vec::new());
            if self.active[LOW].is_some() && self.active[LOW] == self.active[HIGH] {
                return;
            }
            for side in [LOW, HIGH] {
                self.feed(side, Input::Wanted);
                self.fire(side);
            }
        }
        panic!("no association: {:?}", self.nodes);
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let side = || 0..2_usize;
    let step = prop_oneof![
        12 => (0..8_usize).prop_map(Step::Deliver),
        3 => side().prop_map(Step::Want),
        1 => side().prop_map(Step::Hurry),
        3 => side().prop_map(Step::Fire),
        2 => (0..4_usize).prop_map(Step::Cut),
        1 => (side(), any::<bool>()).prop_map(|(side, behind)| Step::Restart(side, behind)),
        1 => side().prop_map(Step::Disconnect),
        1 => side().prop_map(Step::Release),
        1 => side().prop_map(Step::Renew),
    ];
    proptest::collection::vec(step, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// After any history, both nodes end up using the same connection, and no other one is open.
    #[test]
    fn any_history_ends_in_one_association(seed: u64, history in steps()) {
        let mut model = Model::new(seed);
        for step in &history {
            model.step(step);
        }
        model.settle();
        let active = model.active[LOW].unwrap();
        prop_assert_eq!(model.nodes[LOW].active(), model.wires[active].names[LOW]);
        prop_assert_eq!(model.nodes[HIGH].active(), model.wires[active].names[HIGH]);
        let living = model.wires.iter().filter(|wire| !wire.dead).count();
        prop_assert_eq!(living, 1, "one connection is open");
    }

    /// One node or both replace an open connection. In whatever order messages arrive, a new connection takes its
    /// place without a break.
    #[test]
    fn a_renewal_does_not_break_the_connection(
        seed: u64,
        sides in prop_oneof![Just(vec![LOW]), Just(vec![HIGH]), Just(vec![LOW, HIGH])],
        order in proptest::collection::vec(0..8_usize, 0..20),
    ) {
        let mut model = Model::new(seed);
        model.step(&Step::Want(LOW));
        model.settle();
        let old = model.active[LOW];
        for side in sides {
            model.step(&Step::Renew(side));
        }
        model.deliver_all(order);
        prop_assert!(model.active[LOW].is_some());
        prop_assert_eq!(model.active[LOW], model.active[HIGH]);
        prop_assert_ne!(model.active[LOW], old);
        prop_assert_eq!(model.breaks, 0);
    }

    /// Both nodes dial at the same time. In whatever order the hellos arrive, neither node has to dial again.
    #[test]
    fn simultaneous_dials_need_no_third_dial(seed: u64, order in proptest::collection::vec(0..8_usize, 0..20)) {
        let mut model = Model::new(seed);
        model.step(&Step::Want(LOW));
        model.step(&Step::Want(HIGH));
        model.deliver_all(order);
        prop_assert!(model.active[LOW].is_some());
        prop_assert_eq!(model.active[LOW], model.active[HIGH]);
        prop_assert_eq!(model.dials, 2);
        prop_assert_eq!(model.activations, 2, "one activation each");
    }
}
