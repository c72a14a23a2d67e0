//! What ends gives everything back, whatever handles the application still holds.
//!
//! A seed draws a faulty `phase`, whose `streams` follow a `script` and keep or drop their `halves`. The `cluster` runs it. With
//! the kept handles still alive, the nodes must then be idle, run a program as fast as new nodes, and shut down cleanly.

mod cluster;
mod halves;
mod phase;
pub(crate) mod script;
mod streams;

use std::time::Duration;

use cluster_quic::simulation::unstable::open_halves;
use kit::seeds::{over_seeds, simulate};
use tokio::time::sleep;

use self::cluster::Cluster;
pub(crate) use self::halves::Kept;
use self::phase::Phase;
pub(crate) use self::streams::Scripted;
use crate::application::Application;
use crate::compare::Allowance;
use crate::library::Library;
use crate::program::{NodeId, Program};
use crate::{SECOND, generate};

/// Long enough for every deadline of a phase to pass, and for a dead connection to time out.
const SETTLING_TIME: Duration = Duration::from_secs(120);
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(30);
/// A shutdown with nothing in flight needs only a few RTTs.
const QUICK_SHUTDOWN: Duration = Duration::from_secs(1);

/// An idle connection keeps flow-control credit for so many of the sender's congestion windows.
const IDLE_CREDIT_CWNDS: u64 = 3;

/// The nodes of a phase, each with its peer.
const PAIRS: [(NodeId, NodeId); 2] = [(0, 1), (1, 0)];

#[test]
fn generated_faults_leave_nothing_behind() {
    let describe = |seed| format!("{}{}", Phase::draw(seed), generate::short_program(seed));
    over_seeds("generated_faults", 50, check_seed, describe);
}

/// In process, a handler keeps its sender, and its caller crashes with an unread item.
#[test]
fn a_kept_sender_holds_nothing_that_a_crashed_reader_has_left() {
    check_seed(2279);
}

fn check_seed(seed: u64) {
    let violations = check(&Phase::draw(seed), &generate::short_program(seed));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Returns all violations, because together they show the cause better than the first one.
fn check(phase: &Phase, program: &Program) -> Vec<String> {
    let allowance = Allowance::of(program);
    simulate(async || {
        let mut cluster = Cluster::start(program, phase);
        let mut violations = check_large_responses(&cluster).await;
        sleep(SETTLING_TIME).await;
        let idle = PAIRS.map(|pair| Usage::of(&cluster, pair));

        cluster.run_phase().await;
        sleep(SETTLING_TIME).await;
        for (pair, idle) in PAIRS.into_iter().zip(idle) {
            violations.extend(check_idle(&cluster, pair, idle));
        }
        violations.extend(check_large_responses(&cluster).await);

        let application = Application::new(program);
        let library = Library::on(cluster.nodes.clone(), &application, allowance.within()).await;
        let timings = application.run(library, 3 * allowance.within()).await;
        if let Err(error) = timings.and_then(|timings| allowance.judge(program, timings)) {
            violations.push(format!("the fresh program: {error}"));
        }
        // The last tells are handled, but may not be acknowledged yet.
        sleep(SECOND).await;
        violations.extend(check_shutdown(&cluster).await);
        violations
    })
}

/// What a node holds, and what it holds for its peer.
#[derive(Debug, Clone, Copy)]
struct Usage {
    memory_bytes: u64,
    permits: u64,
    open_halves: usize,
}

impl Usage {
    fn of(cluster: &Cluster<'_>, (node, peer): (NodeId, NodeId)) -> Self {
        let peer = cluster.peer(node, peer);
        Self {
            memory_bytes: cluster.nodes[node].used_memory(),
            permits: peer.stats().calls.in_flight,
            open_halves: open_halves(&peer),
        }
    }
}

fn check_idle(cluster: &Cluster<'_>, pair: (NodeId, NodeId), idle: Usage) -> Vec<String> {
    let (node, peer) = pair;
    let Usage { memory_bytes, permits, open_halves } = Usage::of(cluster, pair);
    let unread = |node: NodeId| cluster.kept[node].unread_bytes() as u64;
    let link = cluster.peer(peer, node).stats().link.unwrap_or_default();
    let credit_bytes = IDLE_CREDIT_CWNDS * link.congestion_window;
    // In process, both nodes share an item's buffer, and with it the sender's charge.
    let unread_bytes = unread(node) + if cluster.is_in_process() { unread(peer) } else { 0 };
    let mut violations = Vec::new();
    if memory_bytes > idle.memory_bytes + credit_bytes + unread_bytes {
        violations.push(format!(
            "node {node} uses {memory_bytes} B: {} B when idle, and up to {credit_bytes} B of credit and {unread_bytes} B unread",
            idle.memory_bytes
        ));
    }
    if permits > 0 {
        violations.push(format!("node {node} holds {permits} permits"));
    }
    if open_halves > idle.open_halves {
        let idle = idle.open_halves;
        violations.push(format!("node {node} has {open_halves} open halves, and {idle} when idle"));
    }
    violations
}

async fn check_large_responses(cluster: &Cluster<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for (from, to) in PAIRS {
        if let Err(error) = cluster.probe(from, to).await {
            violations.push(format!("node {from} gets no large response: {error}"));
        }
    }
    violations
}

async fn check_shutdown(cluster: &Cluster<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for (id, node) in cluster.nodes.iter().enumerate() {
        let report = node.shutdown(SHUTDOWN_DEADLINE).await;
        if !report.is_clean() || report.took > QUICK_SHUTDOWN {
            violations.push(format!("node {id} shuts down with {report:?}"));
        }
    }
    violations
}
