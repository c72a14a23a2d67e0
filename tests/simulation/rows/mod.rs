//! Tests for each fault that the transport must withstand, numbered as in the table in `docs/reliability.md`.
//! Nodes have the default settings unless a test says otherwise.

mod calls;
mod claims;
mod cuts;
mod damage;
mod death;
mod dials;
mod drain;
mod flapping;
mod foreign;
mod later;
mod mix;
mod partitions;
mod path;
mod rebinding;
mod refused;
mod sends;
mod silence;
mod strangers;
mod streams;

use std::time::Duration;

use cluster_quic::ConfigBuilder;
use cluster_quic::simulation::unstable::Pipe;
use kit::percentile;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::CheckedCluster;

pub(crate) const MS: fn(u64) -> Duration = Duration::from_millis;
pub(crate) const SECS: fn(u64) -> Duration = Duration::from_secs;

/// The default idle timeout.
pub(crate) const IDLE: Duration = SECS_10;
const SECS_10: Duration = Duration::from_secs(10);

pub(crate) fn defaults(config: ConfigBuilder) -> ConfigBuilder {
    config
}

/// Two nodes with default settings.
pub(crate) fn pair(seed: u64, pipe: Pipe) -> CheckedCluster {
    CheckedCluster::quic(seed, 2, pipe, defaults)
}

/// Lets both nodes send each other `count` tells, in ten parts spread over `time`. Node 0 also sends gossip, in a
/// hundred parts, and the ledger is checked with each.
pub(crate) async fn talk(world: &mut CheckedCluster, count: u64, time: Duration) {
    let begin = Instant::now();
    for part in 0..100 {
        sleep_until(begin + time / 100 * part).await;
        if part % 10 == 0 {
            assert_eq!(world.tell(0, 1, count / 10, 100), count / 10);
            assert_eq!(world.tell(1, 0, count / 10, 100), count / 10);
        }
        world.gossip(0, 1);
        world.check();
    }
}

/// Describes how long gossip took.
pub(crate) fn percentiles(delays: Vec<Duration>) -> String {
    let at = |percent| percentile(delays.iter().copied(), percent);
    format!("gossip p50 {:?}, p99 {:?} of {}", at(50.0), at(99.0), delays.len())
}

/// Waits until both nodes are connected, and returns how long that took.
pub(crate) async fn associated(world: &mut CheckedCluster) -> Duration {
    world.tell(0, 1, 1, 100);
    let both = |world: &CheckedCluster| world.is_connected(0, 1) && world.is_connected(1, 0);
    let took = world.until("an association", SECS(30), both).await;
    // Let the greeting finish, so that it does not disturb the test.
    sleep(MS(500)).await;
    world.check();
    took
}
