//! Divides `total_memory` into a fixed part, a guaranteed minimum for each peer, and pools that all peers share.
//!
//! A total of 1 GiB is divided like this:
//!
//! * 49 MiB for the node and its handshakes.
//! * 559 MiB for the peers' minimums, which cover windows of 16 KiB, messages up to 4 KiB and the `gossip_budget`.
//! * 60 MiB in a pool for the growth of windows.
//! * 150 MiB in [a pool](crate::node_state::memory) for messages over 4 KiB, and for incoming calls and byte streams. Half of the
//!   minimums of absent peers adds to it.
//! * 144 MiB in reserves, for which messages wait while that pool is exhausted. Each kind of message has its own reserve of
//!   one frame of the largest size, so that no kind can block another.
//! * 62 MiB for the send queues, which take twice `node_budget`.
//!
//! The plan does not cover these peers:
//!
//! * **Peers with more `tell_lanes` than this node:** 40 KiB for each additional lane.
//! * **Peers on 0.1.0:** the byte streams of such a peer, and QUIC's buffers for each stream of its connection. Those
//!   buffers take up to 2.5 times the stream's flow control window. With such a peer, the windows stay at 16 KiB unless you
//!   set `stream_window`.
//!
//! If more than half of the absent peers connect while the pool is full, and all flood the node, it can exceed the total until messages
//! are freed. A hostile member can keep about 25 MiB buffered within QUIC's connection window, and can occupy the reserves for gossip
//! and nested calls.
//!
//! Only the first 2 KiB of each lane are exempt from `node_budget`, instead of the first 64 KiB.
//!
//! | if memory runs out for | then |
//! |---|---|
//! | handshakes | dials wait |
//! | the peers' minimums | further peers are refused |
//! | flow control windows | each stream moves 16 KiB per RTT |
//! | messages over 4 KiB, and items over 16 KiB | their senders wait, but gossip and nested calls always get through |
//! | responses that a peer does not read | the method starts no handler for that peer. That concerns all peers only if the unread responses exhaust the pool |
//! | incoming calls (8 to 40 KiB each) and byte streams (48 KiB each) | new ones fail with `TooMany`; nested calls and Raft's calls are the last to fail |
//! | send queues | `tell` returns `SendError::Full` |

use super::{Config, MIN_BUDGET};
use crate::error::ConfigError;
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::frame::MAX_FRAME;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// A peer's minimum covers messages and reads of up to this many bytes. Longer ones draw on a pool.
pub(crate) const SMALL_MESSAGE: usize = 4 * 1024;

/// How many bytes a tell lane may queue without drawing on `node_budget`.
pub(crate) const LANE_EXEMPTION: usize = 2 * 1024;

/// How many classes of messages have a reserve of one largest frame.
pub(crate) const RESERVES: usize = 9;

/// The node's tasks, quinn's receive batches, and handshakes.
pub(crate) const ENDPOINT: u64 = 49 * MIB;

/// What does not depend on the peers. Send queues count twice, because their blocks may be half empty.
const FIXED: u64 = ENDPOINT + (RESERVES * MAX_FRAME) as u64 + 2 * MIN_BUDGET;

/// A connection, its tasks, and quinn's tables of permitted streams.
const CONNECTION: u64 = 136 * KIB;

/// The unused part of a receive buffer's blocks.
const BUFFER_SLACK: u64 = 16 * KIB;

const MAX_GOSSIP_BUDGET: usize = 32 * 1024;

/// The peers' minimums take at most this share of what is not fixed, in percent.
const PEERS_SHARE: u64 = 70;

/// Smaller pools would refuse the calls of a single peer.
const MIN_TOTAL: u64 = 256 * MIB;

/// All sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryPlan {
    total: u64,
    per_peer: u64,
    /// How many peers fit.
    pub(crate) peers: usize,
    /// The size of the pool when all peers are there.
    pool: u64,
}

impl MemoryPlan {
    /// Makes the plan, and lowers the windows and budgets of `config` to fit it.
    pub(super) fn fit(config: &mut Config, total: u64) -> Result<Self, ConfigError> {
        let tunes = config.window_budget > 0;
        if tunes {
            config.stream_window = INITIAL_WINDOW;
        }
        config.gossip_budget = config.gossip_budget.min(MAX_GOSSIP_BUDGET);
        let per_peer = per_peer(config);
        let least = MIN_TOTAL.max(FIXED + (100 * per_peer).div_ceil(PEERS_SHARE));
        if !(least..=1 << 50).contains(&total) {
            return Err(ConfigError::OutOfRange {
                field: "total_memory",
                value: format!("{total} bytes"),
                must: format!("{} MiB to 1 PiB with these settings", least.div_ceil(MIB)),
            });
        }
        let peers = ((total - FIXED) * PEERS_SHARE / 100 / per_peer).min(config.max_peers as u64);
        let eighth = (total - FIXED - peers * per_peer) / 8;
        // Two eighths, with a third of them for slack.
        config.window_budget = if tunes { 2 * eighth * 2 / 3 } else { 0 };
        let queues = MIN_BUDGET + eighth / 2;
        config.node_budget = queues.min(config.node_budget as u64) as usize;
        config.peer_budget = (queues / 2).clamp(MIN_BUDGET, config.peer_budget as u64) as usize;
        Ok(Self { total, per_peer, peers: peers as usize, pool: 5 * eighth })
    }

    /// The size of the pool for messages longer than [`SMALL_MESSAGE`], and for incoming calls and byte streams. It has half of the
    /// minimums of absent peers. The other half is for peers that connect while the pool is full. If more than half of the absent ones do
    /// that, and all flood the node, they can exceed the total until messages are freed.
    pub(crate) fn pool(&self, peers: u64) -> u64 {
        self.pool + self.absent(peers) / 2
    }

    /// The total, less what is kept for absent peers.
    pub(crate) fn limit(&self, peers: usize) -> u64 {
        self.total - self.absent(peers as u64) / 2
    }

    fn absent(&self, peers: u64) -> u64 {
        (self.peers as u64).saturating_sub(peers) * self.per_peer
    }
}

fn per_peer(config: &Config) -> u64 {
    let lanes = u64::from(config.tell_lanes);
    // A window, one read and an incomplete frame, for the tell lanes and gossip.
    let receiving = (lanes + 1) * (config.stream_window + BUFFER_SLACK + 2 * SMALL_MESSAGE as u64);
    CONNECTION + receiving + lanes * 2 * LANE_EXEMPTION as u64 + config.gossip_budget as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_parts_fit_the_total(mib in 256..20_000_u64, lanes in 1..=16_u8, peers in 1..9000_usize) {
            let config = Config::builder("sys").total_memory(mib * MIB).tell_lanes(lanes);
            let config = config.max_peers(peers).build().unwrap();
            config.check().unwrap();
            let plan = config.memory.unwrap();
            let parts = ENDPOINT + (RESERVES * MAX_FRAME + 2 * config.node_budget) as u64
                + config.window_budget * 3 / 2;
            for peers in [1, plan.peers] {
                prop_assert!(parts + plan.pool(peers as u64) + peers as u64 * plan.per_peer <= config.memory_limit(peers));
            }
            prop_assert_eq!(config.memory_limit(usize::MAX), mib * MIB);
        }
    }

    #[test]
    fn an_impossible_total_names_the_least() {
        let config = Config::builder("sys").total_memory(1024);
        assert_eq!(
            config.clone().build().unwrap_err().to_string(),
            "total_memory is 1024 bytes, but must be 256 MiB to 1 PiB with these settings"
        );
        let wide = |total| config.clone().stream_window(8 * MIB).total_memory(total).build();
        assert!(wide(328 * MIB).unwrap_err().to_string().contains("329 MiB"));
        assert_eq!(wide(329 * MIB).unwrap().peer_capacity(), 1);
        assert!(wide(u64::MAX).is_err());
    }
}
