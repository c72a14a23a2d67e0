//! Tests for each fault that the transport must withstand. Most rows have a test with their number, as in
//! `cargo test --all-features --test simulation row_13`. Nodes have the default settings unless a test says otherwise.
//!
//! | row | fault | what happens |
//! |---|---|---|
//! | 1 | packets lost | the connection survives up to 10 % loss |
//! | 2 | packets lost in the handshake | connecting takes seconds longer |
//! | 3 | packets reordered, duplicated, damaged | nothing lost or duplicated |
//! | 4 | silence, short or long | only a long silence ends the connection |
//! | 5 | one-way partition | both sides end the connection |
//! | 6 | a flapping link | dials back off, no task leaks |
//! | 7 | MTU black hole | packets shrink; the connection stays |
//! | 8 | a peer's port changes | the connection survives a change of the dialler's port; after a change of the acceptor's, the nodes reconnect |
//! | 9 | socket send errors | the connection stays |
//! | 10 | the receiver is killed | the sender notices its restart |
//! | 11 | the sender is killed or stopped | no partial tell is delivered |
//! | 12 | both nodes dial at once | one connection remains |
//! | 13 | a disconnect after any packet | nothing lost or duplicated |
//! | 14 | shutdown | ends in time, reports exact losses |
//! | 15 | a handler blocks or panics | only its lane waits; a failed tell is reported |
//! | 16 | 50 peers flood a node | memory stays in its limit |
//! | 17 | 256 peers join and leave | their memory and tasks are freed |
//! | 18 | 10 000 spoofed sources | the node responds with at most three times their bytes |
//! | 19 | members that stall or lie | disconnected; other connections stay |
//! | 20 | invalid bytes | an error, no crash |
//! | 21 | wrong certificates | refused with the reason |
//! | 22 | a member claims another member's address, or connects with an old incarnation while a newer one is alive | refused |
//! | 23 | certificates change under load | nothing lost or duplicated |
//! | 24 | another cluster or wire version, or an older release | refused on both sides |
//! | 25 | all of it at random | the counts are exact; a store over Raft is linearizable |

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
