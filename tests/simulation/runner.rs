//! Runs a schedule, and returns its results.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::Runtime;
use cluster_quic::raw::MAX_FRAME;
use cluster_quic::simulation::unstable::{Pipe, Traced};
use kit::seeds::simulate;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::{CheckedCluster, Net, socket_address};
use crate::ledger::REASONS;
use crate::life::Life;
use crate::schedule::{Action, Backend, Fault, PROMPT, Schedule, Step};
use crate::sink::Record;

/// The budget of each peer and of the node. It is the smallest that a configuration allows, so that it can be used
/// up.
const BUDGET: usize = MAX_FRAME + (64 << 10);

/// How long tells may stay pending after the last fault has ended. This allows for the idle timeout and a few
/// dials.
const QUIET: Duration = Duration::from_secs(10);

/// The results of a run.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) accepted: u64,
    pub(crate) delivered: u64,
    /// The lost tells for each of [`REASONS`].
    pub(crate) lost: [u64; 4],
    pub(crate) gossip: u64,
    pub(crate) refused: u64,
    pub(crate) resent: u64,
    pub(crate) associations: u64,
    pub(crate) lives: u64,
    pub(crate) checks: u64,
    pub(crate) faults: u64,
    /// How long the run took in simulated time.
    pub(crate) took: Duration,
    pub(crate) settled_in: Duration,
}

impl Outcome {
    pub(crate) fn add(&mut self, other: &Self) {
        self.accepted += other.accepted;
        self.delivered += other.delivered;
        self.lost.iter_mut().zip(other.lost).for_each(|(sum, lost)| *sum += lost);
        self.gossip += other.gossip;
        self.refused += other.refused;
        self.resent += other.resent;
        self.associations += other.associations;
        self.lives += other.lives;
        self.checks += other.checks;
        self.faults += other.faults;
        self.took += other.took;
        self.settled_in = self.settled_in.max(other.settled_in);
    }
}

/// Everything that must be equal in two runs of the same seed.
#[derive(Debug, PartialEq)]
pub(crate) struct Transcript {
    pub(crate) packets: Vec<Traced>,
    pub(crate) records: Vec<Vec<Record>>,
    pub(crate) outcome: Outcome,
}

pub(crate) fn run(schedule: &Schedule, runtime: Runtime) -> Outcome {
    simulate(async || {
        let mut world = world(schedule, runtime);
        follow(&mut world, schedule).await
    })
}

/// Ends the runtime in the middle of the schedule, while nodes are still running. No task can be spawned any more.
pub(crate) fn cut_short(schedule: &Schedule) {
    let steps = &schedule.steps[..schedule.steps.len() / 2];
    let world = simulate(async || {
        let mut world = world(schedule, Runtime::Simulated);
        perform(&mut world, schedule, steps).await;
        world
    });
    world.check_without_runtime();
}

pub(crate) fn transcript(schedule: &Schedule) -> Transcript {
    simulate(async || {
        let mut world = world(schedule, Runtime::Simulated);
        if let Net::Quic(simulation) = &world.net {
            simulation.network().record();
        }
        let outcome = follow(&mut world, schedule).await;
        let packets = match &world.net {
            Net::Quic(simulation) => simulation.network().trace(),
            Net::InProcess(_) => Vec::new(),
        };
        let lives = world.nodes.iter().flat_map(|node| node.lives());
        let records = |life: &Life| {
            life.sink.records().into_iter().map(|(_, record)| record).collect::<Vec<_>>()
        };
        let records = lives.map(records).collect();
        Transcript { packets, records, outcome }
    })
}

pub(crate) fn world(schedule: &Schedule, runtime: Runtime) -> CheckedCluster {
    let settings = schedule.settings;
    let ms = Duration::from_millis;
    let adapt = move |config: cluster_quic::ConfigBuilder| {
        config
            .runtime(runtime)
            .tell_lanes(settings.lanes)
            .stream_window(settings.stream_window)
            .lane_budget(settings.lane_budget)
            .peer_budget(BUDGET)
            .node_budget(BUDGET)
            .retention(settings.retention)
            .dial_timeout(ms(1_000))
            .idle_timeout(ms(2_000))
            .keep_alive(ms(500))
            .backoff_min(ms(20))
            .backoff_max(ms(500))
    };
    let (seed, size) = (schedule.seed, schedule.nodes);
    let mut world = match schedule.backend {
        Backend::Quic => {
            let pipe = Pipe { delay: settings.delay, ..Pipe::default() };
            CheckedCluster::quic(seed, size, pipe, adapt)
        }
        Backend::InProcess => CheckedCluster::in_process(size, adapt),
    };
    world.retention = settings.retention;
    world
}

/// Runs the schedule, waits until nothing is pending, and checks everything.
pub(crate) async fn follow(world: &mut CheckedCluster, schedule: &Schedule) -> Outcome {
    let begin = Instant::now();
    perform(world, schedule, &schedule.steps).await;
    while world.promises.join_next().await.is_some() {}
    for n in 0..world.size() {
        world.drained(n).await;
        if world.nodes[n].life.is_none() {
            world.start(n);
        }
    }
    let settled_in = world.quiet(QUIET).await;
    world.gossip_arrives(QUIET).await;
    world.visitors_forgotten(QUIET).await;
    world.check();
    outcome(world, schedule, begin, settled_in)
}

async fn perform(world: &mut CheckedCluster, schedule: &Schedule, steps: &[Step]) {
    let begin = Instant::now();
    for step in steps {
        sleep_until(begin + step.at).await;
        act(world, schedule, step.action).await;
    }
}

async fn act(world: &mut CheckedCluster, schedule: &Schedule, action: Action) {
    match action {
        Action::Tell { from, to, count, size } => drop(world.tell(from, to, count, size)),
        Action::Gossip { from, to } => world.gossip(from, to),
        Action::Wait { from, to, size, limit } => {
            let waits = world.tell_when_ready(from, to, size, limit);
            let is_prompt = limit == PROMPT && schedule.is_healthy(from, to);
            if let Some(record) = waits.filter(|_| is_prompt) {
                let arrives = arrives(world, to, record);
                world.promises.spawn(arrives);
            }
        }
        Action::Flush { from, to } => flush(world, from, to),
        Action::Fault { from, to, fault } => {
            world.change(from, to, |pipe| match fault {
                Fault::Loss(loss) => pipe.loss = loss,
                Fault::Duplicates(chance) => pipe.duplicate = chance,
                Fault::Reordering(chance) => pipe.reorder = chance,
                Fault::Corruption(chance) => pipe.corrupt = chance,
                Fault::Delay(delay) => pipe.delay = delay,
                Fault::Rate(rate, queue) => (pipe.rate, pipe.queue) = (Some(rate), queue),
                Fault::Mtu(mtu) => pipe.mtu = mtu,
            });
        }
        Action::Mend { from, to } => {
            let whole = world.pipe.clone();
            world.change(from, to, |pipe| *pipe = whole);
        }
        Action::Cut { from, to, both } => {
            world.cut(from, to, true);
            if both {
                world.cut(to, from, true);
            }
        }
        Action::Heal { from, to, both } => {
            world.cut(from, to, false);
            if both {
                world.cut(to, from, false);
            }
        }
        Action::Rebind { node, port, forwarded } => {
            let public = ([127, 0, 0, 1], port).into();
            world.network().rebind(socket_address(node), public, forwarded);
        }
        Action::Restore { node } => world.network().restore(socket_address(node)),
        Action::FailSends { node, fault } => {
            world.network().fail_sends(socket_address(node), Some(fault));
        }
        Action::SendAgain { node } => world.network().fail_sends(socket_address(node), None),
        Action::Disconnect { from, to } => {
            if let Some(life) = &world.nodes[from].life {
                life.peer(to).disconnect();
            }
        }
        Action::Quarantine { from, to, late } => world.quarantine(from, to, late),
        Action::Kill { node } => world.kill(node),
        Action::Drain { node, deadline } => world.drain(node, deadline),
        Action::Start { node } => {
            world.drained(node).await;
            if world.nodes[node].life.is_none() {
                world.start(node);
            }
        }
        Action::Arrive { host } => world.arrive(host),
        Action::GossipToVisitors { host } => world.gossip_to_visitors(host),
        Action::FloodVisitors { host } => world.flood_visitors(host),
        Action::Leave { host } => world.leave(host),
        Action::Check => world.check(),
    }
}

/// Calls `flush` in the background. When it succeeds, all tells sent until now must have arrived at some life of
/// the receiver, except those that were lost before.
fn flush(world: &CheckedCluster, from: usize, to: usize) {
    let Some(life) = &world.nodes[from].life else { return };
    let peer = life.peer(to).clone();
    let tells = peer.stats().tells();
    let expected = tells.accepted_frames - tells.lost_in_all().frames;
    let who = format!("{from} (life {}) -> {to}", life.incarnation);
    let (number, incarnation) = (from as u64, life.incarnation);
    let sinks = Arc::clone(&world.nodes[to].sinks);
    tokio::spawn(async move {
        if peer.flush().await.is_ok() {
            let sinks = sinks.lock().unwrap();
            let arrived: u64 = sinks.iter().map(|sink| sink.count(number, incarnation)).sum();
            assert!(arrived >= expected, "{who}: flushed with {arrived} of {expected} there");
        }
    });
}

/// Panics if the tell does not arrive in time. Only for tells between two healthy nodes.
fn arrives(world: &CheckedCluster, to: usize, record: Record) -> impl Future<Output = ()> + use<> {
    let sink = Arc::clone(&world.nodes[to].life().sink);
    async move {
        let arrival = async {
            while !sink.has(record) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let arrived = timeout(PROMPT, arrival).await;
        assert!(arrived.is_ok(), "{record:?} has not arrived at {to} after {PROMPT:?}");
    }
}

fn outcome(
    world: &CheckedCluster,
    schedule: &Schedule,
    begin: Instant,
    settled_in: Duration,
) -> Outcome {
    let mut outcome = Outcome {
        delivered: world.delivered(),
        lost: REASONS.map(|reason| world.lost(reason)),
        gossip: world.gossip_delays().len() as u64,
        checks: world.checks,
        faults: schedule.faults() as u64,
        took: begin.elapsed(),
        settled_in,
        ..Outcome::default()
    };
    for life in world.nodes.iter().flat_map(|node| node.lives()) {
        outcome.lives += 1;
        for to in (0..world.size()).filter(|to| *to != life.number) {
            let stats = life.stats(to);
            outcome.accepted += stats.tells().accepted_frames;
            outcome.resent += stats.tells().resent_frames;
            outcome.associations += stats.associations;
            outcome.refused += life.sent[to].refused;
        }
    }
    outcome
}
