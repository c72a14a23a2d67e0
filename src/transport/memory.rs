//! Computes how much memory a node of a given configuration can use at most.

use crate::backend::quic::lane::READ_BATCH;
use crate::backend::quic::{INCOMING_BUFFERS, UNADMITTED_WINDOW};
use crate::config::Config;
use crate::config::memory::CONNECTION_BYTES;
use crate::connection::accept::admission::MAX_HANDSHAKES;
use crate::node_state::buffers::MAX_KEPT;
use crate::wire::frame::{CHUNK, MAX_FRAME, PIECE};
use crate::wire::lane::{MAX_STREAMS, MAX_TELL_LANES};

const KIB: u64 = 1024;

/// Tasks, maps, TLS configuration and allocator overhead: of a node, and of a handshake.
const NODE: u64 = 4 * 1024 * KIB;
const HANDSHAKE: u64 = 96 * KIB;

/// How much of its stack a thread uses in a handler that blocks.
const HANDLER_THREAD: u64 = 32 * KIB;

/// A connection's incomplete large packets, and quinn's larger buffers for a batch and for datagrams.
const LARGE_PACKETS: u64 = 160 * KIB;

/// quinn's receive buffer with the packets that are joined from it: so many batches of so many packets, and at least the last.
const BATCHES: u64 = 32;
const PACKETS: u64 = 64;
const MIN_RECEIVE_BUFFER: u64 = 5 * 1024 * KIB;

impl Config {
    /// The most memory in bytes that a node of this configuration can hold with `peers` peers.
    ///
    /// If you have set [`total_memory`](crate::ConfigBuilder::total_memory), the result is that total. Otherwise it is the default
    /// total on this host, or the worst case of tells and gossip if the budgets and `stream_window` keep that lower. A default total
    /// refuses no peer, so the result grows by about 300 KiB for each peer that the total is too small for.
    ///
    /// This is an upper bound, not an estimate. `docs/memory.md` lists the memory that it does not cover.
    pub fn memory_limit(&self, peers: usize) -> u64 {
        let of_lanes = self.of_lanes(peers.min(self.max_peers) as u64);
        self.memory_range.clamp(of_lanes.min(self.total_with(peers)))
    }

    /// The worst case without a total: each peer floods all lanes, every handler blocks, and the queues to all peers are full.
    fn of_lanes(&self, peers: u64) -> u64 {
        let node = NODE
            + (BATCHES * PACKETS * u64::from(self.max_udp_payload)).max(MIN_RECEIVE_BUFFER)
            + MAX_HANDSHAKES as u64
                * (CONNECTION_BYTES + HANDSHAKE + buffered(UNADMITTED_WINDOW.into()))
            + INCOMING_BUFFERS
            + MAX_KEPT as u64;
        peers.saturating_mul(self.for_peer()).saturating_add(node + self.outbound(peers))
    }

    /// The queues to all peers, counted twice because QUIC may hold copies of small chunks.
    fn outbound(&self, peers: u64) -> u64 {
        let lanes = peers * u64::from(self.tell_lanes);
        let shared = peers.saturating_mul(self.peer_budget as u64).min(self.node_budget as u64);
        2 * lanes.saturating_mul(self.lane_budget as u64).min(lanes * CHUNK as u64 + shared)
    }

    fn for_peer(&self) -> u64 {
        // The tells that a busy handler has, read together; and a frame that is still incomplete.
        let run = READ_BATCH as u64 * u64::from(self.max_udp_payload);
        let lane = run + grown(self.stream_window) + HANDLER_THREAD;
        let gossip = self.gossip_budget as u64 + grown(MAX_FRAME as u64);
        // A peer can acknowledge tells that are still in QUIC's buffers. The queues' budgets no longer count
        // them.
        let sending =
            (u64::from(self.tell_lanes) + 2) * buffered(self.max_window() + 2 * PIECE as u64);
        CONNECTION_BYTES
            + LARGE_PACKETS
            + sending
            + u64::from(MAX_STREAMS) * (buffered(self.max_window()) + 32 * KIB)
            + u64::from(MAX_TELL_LANES) * lane
            + grown(self.large_budget as u64)
            + gossip
    }
}

/// How much memory quinn may hold for a window. For received data: quinn copies it as soon as packets take more
/// than 1.5 times the memory of their content. For data to send: it may lie in blocks of twice its size.
fn buffered(window: u64) -> u64 {
    window * 5 / 2
}

/// The largest size of a growing buffer, because the old one exists until the new one is filled.
fn grown(bytes: u64) -> u64 {
    bytes + bytes / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Runtime;

    const MIB: u64 = 1024 * KIB;

    #[test]
    fn the_total_is_the_limit() {
        let config = Config::builder("sys").runtime(Runtime::Simulated);
        assert_eq!(config.clone().build().unwrap().memory_limit(50), 4096 * MIB);
        assert_eq!(
            config.total_memory(256 * MIB).build().unwrap().memory_limit(usize::MAX),
            256 * MIB
        );
    }

    #[test]
    fn every_setting_changes_the_limit() {
        let base = || {
            let base = Config::builder("sys")
                .runtime(Runtime::Simulated)
                .stream_window(64 * KIB)
                .lane_budget(1 << 20);
            base.peer_budget(24 << 20).node_budget(20 << 20).gossip_budget(1 << 16)
        };
        let limit = |builder: crate::ConfigBuilder| builder.build().unwrap().memory_limit(2);
        let lowest = limit(base());
        assert!(limit(base().stream_window(128 * KIB)) > lowest);
        assert!(limit(base().lane_budget(2 << 20)) > lowest);
        assert!(limit(base().tell_lanes(4)) < lowest);
        assert!(limit(base().large_budget(48 << 20)) < lowest);
        assert!(limit(base().gossip_budget(1 << 20)) > lowest);
        assert!(limit(base().max_udp_payload(1500)) < lowest);
        // 2 peers x 8 lanes x 1 MiB are less than the node's budget, so that does not matter here.
        assert_eq!(limit(base().node_budget(100 << 20)), lowest);
        assert!(limit(base().node_budget(100 << 20).lane_budget(8 << 20)) > lowest);
    }

    #[test]
    fn no_number_of_peers_overflows() {
        let config =
            Config::builder("sys").node_budget(1 << 50).peer_budget(1 << 50).max_peers(1 << 24);
        assert!(config.build().unwrap().memory_limit(1 << 24) > 1 << 40);
    }
}
