//! What each member sends. It knows nothing of the faults: each task repeats its operations, whatever became of the last.

pub(crate) mod actors;
pub(crate) mod calls;
pub(crate) mod entities;
pub(crate) mod groups;
mod streams;
mod tells;
mod typed_streams;

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::atomr::{Entities, RemoteActors};
use cluster_quic::group::Group;
use kit::Random;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::MEMBERS;
use crate::journal::Seconds;
use crate::member::Context;
use crate::slow_topic;

/// All members begin nothing new for a while, which shows the usage without messages in flight.
const LULL: Seconds = 2.0;
const LULL_EVERY: Seconds = 15.0;

/// The state of one task.
struct Worker {
    cx: Arc<Context>,
    random: Random,
}

impl Worker {
    /// Waits for `low` to `high` milliseconds, times the pace, and then for the end of a lull.
    async fn rest(&mut self, low: u64, high: u64) {
        sleep(self.random.millis(low, high) * self.cx.life.pace).await;
        let into = self.cx.journal.now() % LULL_EVERY - (LULL_EVERY - LULL);
        if into > 0.0 {
            sleep(Duration::from_secs_f64(LULL - into)).await;
        }
    }

    /// Draws another member.
    fn other(&mut self) -> usize {
        (self.cx.life.member + 1 + self.random.below(MEMBERS - 1)) % MEMBERS
    }
}

pub(crate) fn start(
    cx: &Arc<Context>,
    members: Group,
    replicas: Group,
    atomr: Option<(&RemoteActors, &Entities<entities::Message>)>,
) -> JoinSet<()> {
    let (mut tasks, mut seeds) = (JoinSet::new(), Random::new(cx.life.seed));
    let mut worker = || Worker { cx: Arc::clone(cx), random: Random::new(seeds.next()) };
    // Declarations also reach the node itself.
    for to in 0..MEMBERS {
        tasks.spawn(tells::tell_and_flush(worker(), to));
        tasks.spawn(calls::one_by_one(worker(), to));
        tasks.spawn(streams::subscribe(worker(), to));
        if to != cx.life.member {
            tasks.spawn(streams::echo(worker(), to));
            tasks.spawn(streams::lasting(worker(), to));
            tasks.spawn(tells::await_gossip(worker(), to));
        }
    }
    if cx.life.member == slow_topic::PAIR.0 {
        tasks.spawn(slow_topic::send(Arc::clone(cx)));
    }
    tasks.spawn(tells::broadcast(worker()));
    tasks.spawn(tells::gossip(worker()));
    tasks.spawn(calls::intercepted(worker()));
    tasks.spawn(calls::hedged(worker()));
    tasks.spawn(calls::cancelled(worker()));
    tasks.spawn(calls::cancelled_large(worker()));
    tasks.spawn(calls::buffered(worker()));
    tasks.spawn(streams::upload(worker()));
    tasks.spawn(typed_streams::run(worker()));
    tasks.spawn(calls::together(worker()));
    tasks.spawn(groups::run(worker(), members, replicas));
    // Several, so that asks go on while one waits for an absent member.
    for (actors, _) in atomr.into_iter().cycle().take(3) {
        tasks.spawn(actors::ask(worker(), actors.clone()));
    }
    if let Some((_, accounts)) = atomr {
        tasks.spawn(entities::ask(worker(), accounts.clone()));
    }
    tasks
}
