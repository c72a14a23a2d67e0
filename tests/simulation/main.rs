//! Tests clusters under faults, in simulated time. Some use real QUIC and TLS over a network in memory, others the
//! in-process backend. Each test compares the statistics of the senders with what the receivers have recorded.
//!
//! ```text
//! cargo test --all-features --test simulation                                    everything, 1 000 random schedules
//! cargo test --all-features --test simulation row_05 -- --nocapture              one kind of fault, with its figures
//! CLUSTER_QUIC_SEED=7 cargo test --all-features --test simulation random         one seed again
//! CLUSTER_QUIC_SEEDS=100000 cargo test --all-features --test simulation random   a long run
//! CLUSTER_QUIC_MINUTES=1800 cargo test --all-features --test simulation row_25   a long life of one cluster
//! ```
//!
//! The same seed gives the same run: the clock is simulated, each runtime has one thread on which sinks run too
//! (`Runtime::Simulated`), and all random numbers come from the seed. A test that fails prints its seed and its
//! schedule. Seeds run on two threads, each with a network of its own.
//!
//! * `ledger` has the checks: that no tell is lost silently, doubled or out of order.
//! * `rows` has tests for single faults. A table there numbers them.
//! * `schedule` makes random mixtures of faults, and `runner` runs them.
//! * `published` and `repeat` test the simulator itself, and `turmoil` runs nodes under another one.
//! * `atomr` has the membership and the actors of atomr clusters.
//! * `visitors` are peers that die and never come back.
//!
//! A run that hangs ends the whole process after a minute, and prints its seed.
//!
//! A *life* of a node is one process: a node that is killed and started again at its address has a second life.

mod atomr;
mod batches;
mod churn;
mod cluster;
mod crash;
mod entity_example;
mod example;
mod flow;
mod groups;
mod heard;
mod ledger;
mod life;
mod mixed;
mod overload;
mod published;
mod repeat;
mod requests;
mod rows;
mod runner;
mod schedule;
mod shedding;
mod sink;
mod status;
mod turmoil;
mod visitors;

use cluster_quic::Runtime;
use kit::seeds;

use runner::Outcome;
use schedule::Schedule;

/// Runs the schedules of `count` seeds, and prints the sum of their results.
fn random(test: &str, count: u64, runtime: Runtime) {
    let outcomes = seeds::over_seeds(
        test,
        count,
        |seed| runner::run(&Schedule::of(seed), runtime),
        |seed| Schedule::of(seed).to_string(),
    );
    let mut sum = Outcome::default();
    outcomes.iter().for_each(|outcome| sum.add(outcome));
    println!("{test}: {sum:#?}");
    // In a few schedules nothing arrives, because all receivers are killed or cut off.
    let first = seeds::chosen(count).start;
    let silent = (first..).zip(&outcomes).filter(|(_, outcome)| outcome.delivered == 0);
    let silent: Vec<_> = silent.map(|(seed, _)| (seed, Schedule::of(seed).to_string())).collect();
    assert!(silent.len() <= outcomes.len() / 100, "nothing arrived: {silent:#?}");
}

#[test]
fn random_schedules() {
    random("random_schedules", 1_000, Runtime::Simulated);
}

/// Here sinks run on threads of their own, as in a real node. So the same seed does not give exactly the same run.
#[test]
fn random_schedules_with_threads() {
    random("random_schedules_with_threads", 100, Runtime::Current);
}

/// A program may end its runtime first and use its nodes afterwards, when no task can be spawned any more.
#[test]
fn random_schedules_whose_runtime_ends_before_the_nodes() {
    let describe = |seed| Schedule::of(seed).to_string();
    let test = "random_schedules_whose_runtime_ends_before_the_nodes";
    seeds::over_seeds(test, 50, |seed| runner::cut_short(&Schedule::of(seed)), describe);
}

#[test]
fn a_seed_repeats_itself() {
    let run = |seed| {
        let schedule = Schedule::of(seed);
        let [one, two] = [runner::transcript(&schedule), runner::transcript(&schedule)];
        for (n, (one, two)) in one.packets.iter().zip(&two.packets).enumerate() {
            assert_eq!(one, two, "seed {seed}, packet {n}");
        }
        assert_eq!(one, two, "seed {seed}");
        (one.packets.len(), one.records.iter().map(Vec::len).sum::<usize>())
    };
    let describe = |seed| Schedule::of(seed).to_string();
    let runs = seeds::over_seeds("a_seed_repeats_itself", 40, run, describe);
    let packets: usize = runs.iter().map(|(packets, _)| packets).sum();
    let tells: usize = runs.iter().map(|(_, tells)| tells).sum();
    println!("each seed twice: the same {packets} packets and {tells} tells");
}
