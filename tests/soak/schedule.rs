//! The faults, and the order in which a seed draws them.

use std::time::Duration;

use kit::Random;
use serde::{Deserialize, Serialize};

use crate::engine::Lease;
use crate::{MEMBERS, surge};

/// The members that fall back to TCP, on real hosts. The others have only UDP.
pub(crate) const WITH_TCP: [usize; 2] = [1, 2];

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// The members start, one after the other.
    Start,
    /// The member shuts down at the end of the run.
    Stop(usize),
    Restart {
        member: usize,
        kill: bool,
        new_ip: bool,
    },
    /// The process is stopped, as by SIGSTOP.
    Pause(usize),
    /// The process gets another IP address while it runs.
    NewIp(usize),
    /// The member gets another certificate and key.
    Renewal(usize),
    /// The UDP 4-tuple that two members use is dropped: from `from` to `to`, or both ways.
    FlowOutage {
        from: usize,
        to: usize,
        both_ways: bool,
    },
    /// All UDP between the [`WITH_TCP`] members is dropped.
    UdpOutage {
        both_ways: bool,
    },
    /// These members, which may be the same, are cut off from the others.
    Partition([usize; 2]),
    Loss {
        percent: u64,
    },
    BusyCores,
    DnsOutage,
    /// `from` makes more calls than a method of `to` can serve.
    Overload {
        from: usize,
        to: usize,
    },
    /// Short-lived clients on the host of `from` call `to`, more of them than it has slots for.
    Clients {
        from: usize,
        to: usize,
    },
}

impl Fault {
    /// Whether it keeps a running `member` from the majority.
    pub(crate) fn isolates(self, member: usize) -> bool {
        match self {
            Self::Pause(paused) => paused == member,
            Self::Partition(side) => side.contains(&member),
            _ => false,
        }
    }

    /// Whether it concerns the traffic between `a` and `b`.
    pub(crate) fn affects(self, (a, b): (usize, usize)) -> bool {
        match self {
            Self::Stop(member)
            | Self::Restart { member, .. }
            | Self::Pause(member)
            | Self::NewIp(member)
            | Self::Renewal(member) => member == a || member == b,
            Self::FlowOutage { from, to, .. }
            | Self::Overload { from, to }
            | Self::Clients { from, to } => (from, to) == (a, b) || (from, to) == (b, a),
            Self::UdpOutage { .. } => a != b && WITH_TCP.contains(&a) && WITH_TCP.contains(&b),
            Self::Partition(side) => side.contains(&a) != side.contains(&b),
            Self::Start | Self::Loss { .. } | Self::BusyCores | Self::DnsOutage => true,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    pub(crate) fault: Fault,
    pub(crate) lasts: Duration,
    /// Begins before the fault, and ends after it.
    pub(crate) beside: Option<Fault>,
    /// The least time until the next step.
    pub(crate) rest: Duration,
}

/// Draws steps in rounds, each of which has every kind of fault. The first round has only short ones, to fit a minute.
pub(crate) struct Schedule {
    random: Random,
    round: Vec<Step>,
    rounds: u32,
}

impl Schedule {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), round: Vec::new(), rounds: 0 }
    }

    pub(crate) fn next(&mut self) -> Step {
        if self.round.is_empty() {
            self.draw_round();
        }
        self.round.swap_remove(self.random.below(self.round.len()))
    }

    /// Faults that last until the majority has removed their members. The first cuts off the oldest member.
    pub(crate) fn beyond_lease(&mut self, lease: Lease) -> [Step; 4] {
        let random = &mut self.random;
        let lasts = Duration::from_secs_f64(lease.removal() + lease.heartbeats(1));
        let crash = Fault::Restart { member: mortal(random), kill: true, new_ip: false };
        let two = Fault::Partition(random.pair(MEMBERS).into());
        [Fault::Partition([0, 0]), pause(random), two, crash].map(|fault| Step {
            fault,
            lasts,
            beside: None,
            rest: Duration::ZERO,
        })
    }

    /// The end of every run: each member in turn comes back with a new IP address, and one is killed for that.
    pub(crate) fn rolling_restart(&mut self) -> [Step; MEMBERS] {
        let (first, killed) = self.random.pair(MEMBERS);
        std::array::from_fn(|n| {
            let member = (first + n) % MEMBERS;
            let fault = Fault::Restart { member, kill: member == killed, new_ip: true };
            Step { fault, lasts: Duration::ZERO, beside: None, rest: Duration::ZERO }
        })
    }

    fn draw_round(&mut self) {
        self.rounds += 1;
        self.add(pause, 600, 3000);
        self.add(flow_outage, 600, 3000);
        self.add(partition, 300, 7500);
        self.add(restart, 0, 2000);
        self.add(|random| Fault::NewIp(random.below(MEMBERS)), 0, 0);
        self.add(renewal, 0, 0);
        self.add(loss, 2000, 6000);
        self.add(|_| Fault::BusyCores, 2000, 6000);
        let surge = (surge::LASTS + Duration::from_secs(1)).as_millis() as u64;
        self.add(overload, surge, surge);
        self.add(clients, surge, surge);
        // A process that starts during the outage can resolve no name.
        let fault = Fault::Restart { member: mortal(&mut self.random), kill: true, new_ip: false };
        let (lasts, rest) = (Duration::ZERO, self.random.millis(1000, 6000));
        self.round.push(Step { fault, lasts, beside: Some(Fault::DnsOutage), rest });
        self.add(
            |random| Fault::Restart { member: mortal(random), kill: true, new_ip: false },
            4000,
            4000,
        );
        if self.rounds == 1 {
            return;
        }
        for _ in 0..2 {
            self.add(pause, 600, 1500);
            self.add(flow_outage, 600, 3000);
        }
        self.add(pause, 3000, 9000);
        self.add(flow_outage, 11_000, 20_000);
        self.add(partition, 7500, 25_000);
        self.add(|random| Fault::UdpOutage { both_ways: random.chance(0.5) }, 1000, 25_000);
        match self.rounds % 3 {
            0 => self.add(partition, 25_000, 90_000),
            1 => self.add(pause, 10_000, 20_000),
            _ => self.add(restart, 2000, 20_000),
        }
    }

    /// Adds a fault that lasts for `low` to `high` milliseconds.
    fn add(&mut self, draw: fn(&mut Random) -> Fault, low: u64, high: u64) {
        let random = &mut self.random;
        let (fault, lasts) = (draw(random), random.millis(low, high));
        let others = [Fault::BusyCores, loss(random), renewal(random)];
        let beside = random.pick(&others);
        let differs = std::mem::discriminant(&beside) != std::mem::discriminant(&fault);
        let beside =
            (self.rounds > 1 && high <= 20_000 && differs && random.chance(0.3)).then_some(beside);
        self.round.push(Step { fault, lasts, beside, rest: random.millis(2000, 4000) });
    }
}

/// Member 0 lives until the rolling restart, so that its usage shows what all faults leave behind. Only a lease can end it earlier.
fn mortal(random: &mut Random) -> usize {
    1 + random.below(MEMBERS - 1)
}

fn restart(random: &mut Random) -> Fault {
    Fault::Restart { member: mortal(random), kill: random.chance(0.5), new_ip: random.chance(0.5) }
}

fn pause(random: &mut Random) -> Fault {
    Fault::Pause(random.below(MEMBERS))
}

fn renewal(random: &mut Random) -> Fault {
    Fault::Renewal(random.below(MEMBERS))
}

fn flow_outage(random: &mut Random) -> Fault {
    let (from, to) = random.pair(MEMBERS);
    Fault::FlowOutage { from, to, both_ways: random.chance(0.7) }
}

fn partition(random: &mut Random) -> Fault {
    let (a, b) = random.pair(MEMBERS);
    Fault::Partition([a, random.pick(&[a, b])])
}

fn overload(random: &mut Random) -> Fault {
    let (from, to) = random.pair(MEMBERS);
    Fault::Overload { from, to }
}

fn clients(random: &mut Random) -> Fault {
    let (from, to) = random.pair(MEMBERS);
    Fault::Clients { from, to }
}

fn loss(random: &mut Random) -> Fault {
    Fault::Loss { percent: random.between(1, 5) }
}
