//! The soak test: five members use every way to send, while a seeded schedule applies faults. The same workload and
//! checks run in two worlds: processes in network namespaces, and a simulated network with a paused clock. The members run SWIM. On
//! hosts, a second test runs `atomr::Cluster` in its place.
//!
//! ```text
//! CLUSTER_QUIC_SEED=7 CLUSTER_QUIC_MINUTES=30 cargo test --all-features --test soak on_hosts -- --exact --nocapture
//! CLUSTER_QUIC_SEED=7 CLUSTER_QUIC_MINUTES=30 cargo test --all-features --test soak on_hosts_with_atomr -- --nocapture
//! CLUSTER_QUIC_SEED=7 CLUSTER_QUIC_MINUTES=120 cargo test --all-features --test soak simulated -- --nocapture
//! ```
//!
//! The last member has no batches of calls. With `CLUSTER_QUIC_NO_BATCHES=1`, none has.
//!
//! Members only write down what happens, in the [`journal`]. [`check`] judges it after the run. A failed run keeps the
//! journal's folder, which on hosts also has each process's log (`RUST_LOG`).
#![cfg(target_os = "linux")]

mod check;
mod engine;
mod grpc;
mod handlers;
mod journal;
mod kept;
mod member;
mod on_hosts;
mod operation;
mod payload;
mod process;
mod report;
mod runner;
mod schedule;
mod simulated;
mod slow_topic;
mod surge;
mod workload;
#[allow(dead_code, reason = "shared with other programs")]
use std::sync::{Mutex, PoisonError};

use kit::{Folder, seeds};
use runner::Plan;

const MEMBERS: usize = 5;

#[global_allocator]
static HEAP: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// The simulation measures this process's heap, so the tests take turns.
static TURN: Mutex<()> = Mutex::new(());

#[test]
fn on_hosts() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    run_on_hosts(Plan::from_env(1));
}

#[test]
fn on_hosts_with_atomr() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    run_on_hosts(Plan::from_env(1).with_atomr());
}

fn run_on_hosts(plan: Plan) {
    let folder = Folder::new();
    let Some(world) = on_hosts::Hosts::new(&folder) else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(runner::run(world, plan, &folder));
    report::conclude(plan, folder);
}

#[test]
fn simulated() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let (plan, folder) = (Plan::from_env(2), Folder::new());
    seeds::simulate(async || {
        runner::run(simulated::Simulation::new(plan.seed, &folder), plan, &folder).await;
    });
    report::conclude(plan, folder);
}
