//! Gossip engines over this transport: members join, leave and are killed, and all others agree on it. And atomr's
//! actors, which send to each other over it.

mod actors;
mod atomr;
mod backlog;
mod busy;
mod chitchat;
mod clocks;
mod cluster;
mod foca;
mod large;
mod partitions;
mod process;
mod seeds;
mod stalls;
#[allow(dead_code)] // It has more than these tests use.
mod upgrade;

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Longer than anything takes, even on a busy machine. A test that waits longer has failed.
const LIMIT: Duration = Duration::from_secs(60);

/// Waits until `condition` is true. If it never is, the test fails and prints `state`.
async fn until<S: Debug>(
    what: &str,
    condition: impl Fn() -> bool,
    state: impl Fn() -> S,
) -> Duration {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < LIMIT, "not within {LIMIT:?}: {what}; instead {:#?}", state());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    begin.elapsed()
}
