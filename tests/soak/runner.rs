//! Applies a schedule to a world.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use kit::Random;
use tokio::time::sleep;

use crate::MEMBERS;
use crate::engine::Lease;
use crate::journal::{Clock, Entry, Journal, Life, RUNNER, Reader, Seconds, View};
use crate::schedule::{Fault, Schedule, Step};

/// How long the next fault waits for one cluster. The checks allow less.
const GIVE_UP: Seconds = 30.0;

#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) minutes: u64,
    /// `None` for SWIM.
    pub(crate) lease: Option<Lease>,
}

impl Plan {
    pub(crate) fn from_env(minutes: u64) -> Self {
        let number = |name, default| std::env::var(name).map_or(default, |n| n.parse().unwrap());
        let plan = Self {
            seed: number("CLUSTER_QUIC_SEED", 1),
            minutes: number("CLUSTER_QUIC_MINUTES", minutes),
            lease: None,
        };
        println!("seed {}, {} min", plan.seed, plan.minutes);
        plan
    }

    /// A short run has half of the default lease, so that a removal fits into it.
    pub(crate) fn with_atomr(self) -> Self {
        Self { lease: Some(Lease(if self.is_short() { 10.0 } else { 20.0 })), ..self }
    }

    fn is_short(self) -> bool {
        self.minutes < 5
    }

    /// When the rolling restart is due. With a `Cluster` it takes longer, because each member waits for heartbeats.
    fn end(self) -> Seconds {
        self.minutes as f64 * 60.0 - if self.lease.is_some() { 15.0 } else { 0.0 }
    }

    /// A long run begins without faults: what a connection leaks shows only while the connection lasts.
    fn calm(self) -> Duration {
        Duration::from_secs(if self.minutes < 10 { 2 } else { (self.minutes * 15).max(360) })
    }
}

/// The source and destination of packets.
pub(crate) type Flow = [SocketAddr; 2];

pub(crate) trait World {
    /// See [`Life::pace`].
    const PACE: u32;
    /// See [`Life::nodes`].
    const NODES: usize;

    fn clock(&self) -> Clock;

    /// The schedule's other faults are left out.
    fn supports(&self, fault: Fault) -> bool;

    /// Returns once the member runs.
    fn start(&mut self, life: Life, new_ip: bool);

    async fn stop(&mut self, member: usize, kill: bool);

    /// Begins a fault that neither starts nor stops a member. An outage gets the flows to drop.
    fn apply(&mut self, fault: Fault, flows: &[Flow]);

    fn lift(&mut self, fault: Fault);
}

/// A member's present process, and what its journal last said.
struct Watched {
    incarnation: u64,
    reader: Reader,
    view: View,
    is_removed: bool,
}

struct Runner<'a, W> {
    world: W,
    folder: &'a Path,
    journal: Journal,
    random: Random,
    lease: Option<Lease>,
    lives: u64,
    members: [Option<Watched>; MEMBERS],
}

/// A fault that has begun.
struct Active {
    fault: Fault,
    began: Seconds,
    applied: Seconds,
}

pub(crate) async fn run(world: impl World, plan: Plan, folder: &Path) {
    let journal = Journal::create(folder, RUNNER, world.clock());
    let (random, members) = (Random::new(!plan.seed), Default::default());
    let mut runner =
        Runner { world, folder, journal, random, lease: plan.lease, lives: 0, members };
    let start = runner.begin(Fault::Start).await;
    runner.end(start);
    runner.settle().await;

    let began = runner.journal.now();
    sleep(plan.calm()).await;
    runner.journal.write(Entry::Calm { began });

    let mut schedule = Schedule::new(plan.seed);
    let removals = plan.lease.into_iter().flat_map(|lease| schedule.beyond_lease(lease));
    for step in removals.take(if plan.is_short() { 1 } else { usize::MAX }) {
        runner.step(step).await;
    }
    while runner.journal.now() < plan.end() {
        runner.step(schedule.next()).await;
    }
    for step in schedule.rolling_restart() {
        runner.step(step).await;
    }
    for member in 0..MEMBERS {
        let stop = runner.begin(Fault::Stop(member)).await;
        runner.end(stop);
    }
}

impl<W: World> Runner<'_, W> {
    async fn step(&mut self, Step { fault, lasts, beside, rest }: Step) {
        if !self.world.supports(fault) {
            return;
        }
        let beside = match beside {
            Some(beside) if self.world.supports(beside) => Some(self.begin(beside).await),
            _ => None,
        };
        let active = self.begin(fault).await;
        sleep(lasts).await;
        self.end(active);
        sleep(rest).await;
        if let Some(beside) = beside {
            self.end(beside);
        }
        self.settle().await;
    }

    async fn begin(&mut self, fault: Fault) -> Active {
        let began = self.journal.now();
        match fault {
            Fault::Start => (0..MEMBERS).for_each(|member| self.start(member, false)),
            Fault::Stop(member) => self.world.stop(member, false).await,
            Fault::Restart { member, kill, .. } => self.world.stop(member, kill).await,
            Fault::FlowOutage { from, to, both_ways } => {
                let ends = self.view(to).remotes[from].zip(self.view(from).remotes[to]);
                let flows = ends.into_iter().flat_map(|(from, to)| [[from, to], [to, from]]);
                let flows: Vec<_> = flows.take(if both_ways { 2 } else { 1 }).collect();
                self.world.apply(fault, &flows);
            }
            _ => self.world.apply(fault, &[]),
        }
        Active { fault, began, applied: self.journal.now() }
    }

    fn end(&mut self, Active { fault, began, applied }: Active) {
        match fault {
            Fault::Start | Fault::Stop(_) => {}
            Fault::Restart { member, new_ip, .. } => self.start(member, new_ip),
            _ => self.world.lift(fault),
        }
        self.journal.write(Entry::Fault { fault, began, applied });
    }

    fn start(&mut self, member: usize, new_ip: bool) {
        self.lives += 1;
        let (incarnation, seed) = (self.lives, self.random.next());
        let stock_buffers = self.random.chance(0.5);
        self.world.start(
            Life {
                member,
                incarnation,
                seed,
                stock_buffers,
                pace: W::PACE,
                nodes: W::NODES,
                lease: self.lease,
            },
            new_ip,
        );
        let reader = Reader::open(self.folder, incarnation).unwrap();
        self.members[member] =
            Some(Watched { incarnation, reader, view: View::default(), is_removed: false });
    }

    fn view(&mut self, member: usize) -> &View {
        &self.read(member).view
    }

    fn read(&mut self, member: usize) -> &Watched {
        let watched = self.members[member].as_mut().unwrap();
        while let Some((_, entry)) = watched.reader.next_with(&["{\"View\"", "{\"Removed\""]) {
            match entry {
                Entry::View(view) => watched.view = view,
                Entry::Removed(_) => watched.is_removed = true,
                _ => {}
            }
        }
        watched
    }

    fn is_one_cluster(&mut self) -> bool {
        let all = self.members.each_ref().map(|member| member.as_ref().map(|m| m.incarnation));
        (0..MEMBERS).all(|member| {
            let view = self.view(member);
            view.members == all
                && !view.has_unreachable
                && view.remotes.iter().flatten().count() == MEMBERS - 1
        })
    }

    /// Waits until each member lists all, and is connected to the others. Restarts the removed ones, as a supervisor would.
    async fn settle(&mut self) {
        let give_up = self.journal.now() + GIVE_UP;
        loop {
            for member in 0..MEMBERS {
                if self.read(member).is_removed {
                    let fault = Fault::Restart { member, kill: false, new_ip: false };
                    let restart = self.begin(fault).await;
                    self.end(restart);
                }
            }
            if self.is_one_cluster() || self.journal.now() >= give_up {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}
