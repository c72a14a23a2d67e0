//! Makes random schedules: which faults and messages happen in a run, and when. They depend only on the seed.

use std::fmt;
use std::time::Duration;

use kit::Random;

use cluster_quic::simulation::unstable::SendFault;

/// How long a small tell to a healthy peer may take, whatever happens to other peers.
pub(crate) const PROMPT: Duration = Duration::from_secs(3);

/// The time in milliseconds in which faults begin. They may end a little later, and all of them do end.
const SPAN: u64 = 6_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    Quic,
    InProcess,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    Loss(f64),
    Duplicates(f64),
    Reordering(f64),
    Corruption(f64),
    Delay(Duration),
    /// The bytes per second, and the length of the queue in bytes.
    Rate(f64, u64),
    /// Packets that are larger than this are lost.
    Mtu(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Action {
    Tell {
        from: usize,
        to: usize,
        count: u64,
        size: usize,
    },
    Gossip {
        from: usize,
        to: usize,
    },
    /// Calls `tell_when_ready` in the background, and gives up after `limit`.
    Wait {
        from: usize,
        to: usize,
        size: usize,
        limit: Duration,
    },
    /// Calls `flush` in the background, and checks its result.
    Flush {
        from: usize,
        to: usize,
    },
    Fault {
        from: usize,
        to: usize,
        fault: Fault,
    },
    /// Removes all faults from the pipe except a cut.
    Mend {
        from: usize,
        to: usize,
    },
    Cut {
        from: usize,
        to: usize,
        both: bool,
    },
    Heal {
        from: usize,
        to: usize,
        both: bool,
    },
    /// The node's packets come from another port. If `forwarded` is set, packets to its own port still reach it.
    Rebind {
        node: usize,
        port: u16,
        forwarded: bool,
    },
    Restore {
        node: usize,
    },
    FailSends {
        node: usize,
        fault: SendFault,
    },
    SendAgain {
        node: usize,
    },
    Disconnect {
        from: usize,
        to: usize,
    },
    /// Node `from` quarantines the present life of `to`, or the one before if `late` is set.
    Quarantine {
        from: usize,
        to: usize,
        late: bool,
    },
    Kill {
        node: usize,
    },
    Drain {
        node: usize,
        deadline: Duration,
    },
    /// Starts a new life of the node, at the same address.
    Start {
        node: usize,
    },
    /// Starts a visitor of the node: a process at a new address that never handles tells.
    Arrive {
        host: usize,
    },
    /// The node sends gossip to its visitors, dead or alive.
    GossipToVisitors {
        host: usize,
    },
    /// The node sends its visitors, dead or alive, as many tells as the budgets allow.
    FloodVisitors {
        host: usize,
    },
    /// Kills the node's visitors. No process comes back to their addresses.
    Leave {
        host: usize,
    },
    Check,
}

impl Action {
    /// Returns the nodes that a fault affects: one node, or two nodes whose connection it disturbs. Empty if the
    /// action is no fault.
    fn victims(&self) -> Vec<usize> {
        match *self {
            Self::Fault { from, to, .. }
            | Self::Cut { from, to, .. }
            | Self::Disconnect { from, to }
            | Self::Quarantine { from, to, .. } => vec![from, to],
            Self::Rebind { node, .. }
            | Self::FailSends { node, .. }
            | Self::Kill { node }
            | Self::Drain { node, .. } => vec![node],
            _ => Vec::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Step {
    pub(crate) at: Duration,
    pub(crate) action: Action,
}

/// The plan of a random run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Schedule {
    pub(crate) seed: u64,
    pub(crate) backend: Backend,
    pub(crate) nodes: usize,
    pub(crate) settings: Settings,
    pub(crate) steps: Vec<Step>,
}

/// The settings that all nodes have.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Settings {
    pub(crate) lanes: u8,
    pub(crate) stream_window: u64,
    pub(crate) lane_budget: usize,
    pub(crate) retention: Duration,
    pub(crate) delay: Duration,
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} nodes, {:?}, {:?}", self.nodes, self.backend, self.settings)?;
        for Step { at, action } in self.steps.iter().filter(|step| step.action != Action::Check) {
            writeln!(f, "  {:>7.3} s  {action:?}", at.as_secs_f64())?;
        }
        Ok(())
    }
}

impl Schedule {
    /// Makes the schedule of a seed. Every fifth seed uses the in-process backend.
    pub(crate) fn of(seed: u64) -> Self {
        let backend = if seed % 5 == 4 { Backend::InProcess } else { Backend::Quic };
        let mut random = Random::new(seed);
        // Choose small clusters more often: they run faster, and most faults concern only two nodes.
        let nodes = random.pick(&[2, 2, 2, 3, 3, 4, 5]);
        let settings = Settings {
            lanes: random.between(1, 4) as u8,
            stream_window: random.pick(&[16 << 10, 64 << 10, 1 << 20]),
            lane_budget: random.pick(&[64 << 10, 256 << 10, 32 << 20]),
            retention: Duration::from_secs(random.pick(&[2, 60, 60])),
            delay: random.millis(0, 30),
        };
        let draft = Draft { random, steps: Vec::new(), nodes, mortal: true };
        Self { seed, backend, nodes, settings, steps: draft.steps(backend) }
    }

    /// Makes one part of a long run in which no node dies.
    pub(crate) fn part(seed: u64, nodes: usize) -> Self {
        let settings = Settings {
            lanes: 4,
            stream_window: 64 << 10,
            lane_budget: 256 << 10,
            retention: Duration::from_secs(60),
            delay: Duration::from_millis(5),
        };
        let random = Random::new(seed);
        let draft = Draft { random, steps: Vec::new(), nodes, mortal: false };
        let backend = Backend::Quic;
        Self { seed, backend, nodes, settings, steps: draft.steps(backend) }
    }

    fn victims(&self) -> impl Iterator<Item = Vec<usize>> {
        self.steps.iter().map(|step| step.action.victims()).filter(|victims| !victims.is_empty())
    }

    pub(crate) fn faults(&self) -> usize {
        self.victims().count()
    }

    /// Whether each fault affects at least one node other than these two.
    pub(crate) fn is_healthy(&self, a: usize, b: usize) -> bool {
        self.victims().all(|victims| victims.iter().any(|n| ![a, b].contains(n)))
    }
}

struct Draft {
    random: Random,
    steps: Vec<Step>,
    nodes: usize,
    /// Whether nodes die.
    mortal: bool,
}

impl Draft {
    fn steps(mut self, backend: Backend) -> Vec<Step> {
        self.traffic();
        let faults = self.random.between(2, 7);
        for n in 0..faults {
            match backend {
                Backend::Quic => self.fault(n),
                Backend::InProcess => self.in_process_fault(),
            }
        }
        for _ in 0..self.random.between(5, 15) {
            let at = self.random.millis(0, SPAN + 3_000);
            self.add(at, Action::Check);
        }
        // The sort is stable, so steps at the same time keep the order in which they were drawn.
        self.steps.sort_by_key(|step| step.at);
        self.steps
    }

    fn add(&mut self, at: Duration, action: Action) {
        self.steps.push(Step { at, action });
    }

    fn traffic(&mut self) {
        for _ in 0..self.random.between(8, 24) {
            let (from, to) = self.random.pair(self.nodes);
            let at = self.random.millis(0, SPAN);
            let count = self.random.between(1, 40);
            // Most tells share a packet with others. Some need several packets.
            let size = match self.random.below(10) {
                0 => self.random.between(2_000, 20_000) as usize,
                1..=3 => self.random.between(200, 1_500) as usize,
                _ => 32,
            };
            self.add(at, Action::Tell { from, to, count, size });
            if self.random.chance(0.3) {
                self.add(at, Action::Gossip { from, to });
            }
            if self.random.chance(0.3) {
                let (from, to) = self.random.pair(self.nodes);
                let size = self.random.between(32, 10_000) as usize;
                let limit = self.random.pick(&[Duration::from_millis(10), PROMPT, PROMPT]);
                self.add(at, Action::Wait { from, to, size, limit });
            }
            if self.random.chance(0.2) {
                self.add(at, Action::Flush { from, to });
            }
        }
    }

    /// Draws when a fault begins and when it ends.
    fn span(&mut self, longest: u64) -> (Duration, Duration) {
        let begin = self.random.millis(0, SPAN);
        (begin, begin + self.random.millis(20, longest))
    }

    fn fault(&mut self, n: u64) {
        match self.random.below(15) {
            0..=4 => self.pipe_fault(),
            5 => self.cut(),
            6 => {
                let node = self.random.below(self.nodes);
                let (begin, end) = self.span(4_000);
                let forwarded = self.random.chance(0.7);
                let port = 20_000 + n as u16 * 10 + node as u16;
                self.add(begin, Action::Rebind { node, port, forwarded });
                self.add(end, Action::Restore { node });
            }
            7 => {
                let node = self.random.below(self.nodes);
                let (begin, end) = self.span(3_000);
                let faults = [SendFault::NoBuffers, SendFault::NotPermitted, SendFault::Full];
                let fault = self.random.pick(&faults);
                self.add(begin, Action::FailSends { node, fault });
                self.add(end, Action::SendAgain { node });
            }
            9..=11 if self.mortal => self.death(),
            12 if self.mortal => self.downing(),
            13 | 14 if self.mortal => self.visit(),
            _ => self.disconnect(),
        }
    }

    fn in_process_fault(&mut self) {
        match self.random.below(6) {
            0 | 1 => self.cut(),
            2 => self.disconnect(),
            3 => self.downing(),
            4 => self.visit(),
            _ => self.death(),
        }
    }

    fn pipe_fault(&mut self) {
        let (from, to) = self.random.pair(self.nodes);
        let (begin, end) = self.span(5_000);
        let unit = self.random.unit();
        let fault = match self.random.below(7) {
            0 => Fault::Loss(unit * 0.4),
            1 => Fault::Duplicates(unit * 0.1),
            2 => Fault::Reordering(unit * 0.5),
            3 => Fault::Corruption(unit * 0.05),
            4 => Fault::Delay(self.random.millis(1, 200)),
            5 => Fault::Rate(20_000.0 + unit * 500_000.0, self.random.between(5_000, 100_000)),
            _ => Fault::Mtu(self.random.between(1_200, 1_400) as usize),
        };
        self.add(begin, Action::Fault { from, to, fault });
        if self.random.chance(0.5) {
            self.add(begin, Action::Fault { from: to, to: from, fault });
            self.add(end, Action::Mend { from: to, to: from });
        }
        self.add(end, Action::Mend { from, to });
    }

    fn cut(&mut self) {
        let (from, to) = self.random.pair(self.nodes);
        let (begin, end) = self.span(4_000);
        let both = self.random.chance(0.5);
        self.add(begin, Action::Cut { from, to, both });
        self.add(end, Action::Heal { from, to, both });
    }

    fn disconnect(&mut self) {
        let (from, to) = self.random.pair(self.nodes);
        let at = self.random.millis(0, SPAN);
        self.add(at, Action::Disconnect { from, to });
    }

    /// A node dies and comes back, and another node quarantines its old life: either before it dies, or only after
    /// the new life has begun.
    fn downing(&mut self) {
        let (from, to) = self.random.pair(self.nodes);
        let (begin, end) = self.span(3_000);
        let again = end + self.random.millis(0, 1_000);
        let late = self.random.chance(0.5);
        let at = if late { again + self.random.millis(0, 1_000) } else { begin };
        self.add(at, Action::Quarantine { from, to, late });
        self.add(end, Action::Kill { node: to });
        self.add(again, Action::Start { node: to });
    }

    /// A visitor comes and dies. The node may go on sending to it for a while.
    fn visit(&mut self) {
        let host = self.random.below(self.nodes);
        let (begin, end) = self.span(2_000);
        self.add(begin, Action::Arrive { host });
        self.add(end, Action::Leave { host });
        for _ in 0..self.random.between(0, 3) {
            let at = begin + self.random.millis(0, 4_000);
            self.add(at, Action::GossipToVisitors { host });
        }
        if self.random.chance(0.3) {
            let at = begin + self.random.millis(0, 4_000);
            self.add(at, Action::FloodVisitors { host });
        }
    }

    fn death(&mut self) {
        let node = self.random.below(self.nodes);
        let (begin, end) = self.span(3_000);
        if self.random.chance(0.3) {
            let deadline = self.random.millis(0, 3_000);
            self.add(begin, Action::Drain { node, deadline });
            self.add(end, Action::Start { node });
        } else {
            self.add(begin, Action::Kill { node });
            self.add(end, Action::Start { node });
        }
    }
}
