//! Computes how much memory a node of a given configuration can use at most.
//!
//! # Outside the limit
//!
//! `docs/memory.md` lists the uncounted memory that an application controls. Neither `memory_limit` nor `total_memory`
//! counts these buffers of the transport either:
//!
//! * Once a peer's responses exceed its share of the pool, that method starts no further handler for the peer. The responses of the
//!   handlers that are already running wait uncounted.
//! * Under `total_memory`: packets and new streams that the node has not processed yet, and the buffers of
//!   [some older or differently configured peers](crate::config::memory_plan).
//! * A node that serves a gossip topic keeps reading gossip even if its inbox for raw gossip (`on_gossip`) is full. It
//!   buffers the raw gossip meanwhile: up to `gossip_budget` from each peer, or one message if that is larger.
//! * Each thread that sends messages of topics keeps a buffer of up to 160 KiB for encoding them.
//! * A typed message for a peer on 0.1.1 is converted to that release's encoding, in a copy of up to twice its size.
//! * An interceptor may keep running after its request has ended, and its memory is not counted. Once 16 384 interceptors
//!   have outlived their requests, new requests wait.
//! * A node that serves feeds holds up to 18 encoded batches of items for each subscribing peer. A batch has at most 60 kB
//!   plus one item.
//! * Up to three replaced connections per peer stay open until their calls and byte streams end. Each keeps its QUIC buffers
//!   and one partly received gossip message.
//! * Packets are received in batches of up to 64 KiB, and one unread packet keeps its whole batch in memory. So a stalled
//!   lane can hold ten times its window. The unread packets of a waiting handshake keep their batches in memory too.
//! * quinn keeps a receive state for each stream that a peer may open, and reuses that state for later streams. With default
//!   settings, a busy peer may open about 1 400 streams. Each state has an index of buffered packets, with 56 bytes per
//!   packet. When a stream ends, its index stays allocated, at the size that the stream's longest burst of packets needed.
//!
//! A hostile peer can exceed the limit in two more ways:
//!
//! * A peer can leave gaps in its streams, so that QUIC must buffer the data behind them. That takes up to 8/7 of the sum of
//!   all windows granted to the peer, in addition to the limit.
//! * A peer can acknowledge large tells before it has received them. Each lane may then hold two more tells, of up to 16 MiB
//!   each.

use crate::backend::quic::lane::READ_BATCH;
use crate::backend::quic::{INCOMING_BUFFERS, UNADMITTED_WINDOW};
use crate::config::Config;
use crate::connection::accept::admission::MAX_HANDSHAKES;
use crate::node_state::buffers::MAX_KEPT;
use crate::node_state::memory::{PEER_RESERVE_BYTES, default_pool_bytes};
use crate::peer::limits::{BUDGETS, bidi_streams};
use crate::peer::permits::Sizes;
use crate::wire::frame::{CHUNK, MAX_FRAME};
use crate::wire::lane::{MAX_STREAMS, MAX_TELL_LANES};

const KIB: u64 = 1024;

/// Tasks, maps, TLS configuration and allocator overhead: of a node, of an association, of a handshake.
const NODE: u64 = 4 * 1024 * KIB;
const ASSOCIATION: u64 = 96 * KIB;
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
    /// This assumes the worst case: each peer floods the node on the maximum number of lanes, every handler blocks for ever,
    /// and the queues to all peers are full. It does not include the process's base memory, or what the application keeps, such
    /// as gossip in its inbox or tells in its sink.
    ///
    /// ```text
    /// node       4 MiB + max(5 MiB, 2048 x max_udp_payload) + 256 handshakes x (96 + 96 + 2.5 x 64) KiB + 8 MiB
    ///            + 32 MiB of buffers that are kept for reuse
    ///            + 256 MiB for windows that grow, unless stream_window is set
    ///            + 1.5 x min(pool, peers x the part of large_budget beyond 32 MiB),
    ///            with pool = max(2 GiB, 4 x large_budget)
    /// to peers   2 x min(lanes x lane_budget, lanes x 64 KiB + min(node_budget, peers x peer_budget)),
    ///            with lanes = peers x tell_lanes
    /// each peer  gossip_budget
    ///            + (tell_lanes + 2) x 2.5 x (stream_window + 160 KiB)       in QUIC's buffers, to be sent
    ///            + 18 streams x (2.5 x stream_window + 32 KiB)              in QUIC's buffers, received
    ///            + 16 lanes   x (32 x max_udp_payload with the handler + 1.5 x stream_window being gathered
    ///                            + 32 KiB of a thread)
    ///            + 1.5 x min(large_budget, 32 MiB) + 1.5 x 16 MiB of gossip being gathered + 256 KiB
    /// ```
    ///
    /// This is an upper bound, not an estimate: an idle connection takes far less. `docs/memory.md` gives that figure, and
    /// lists the memory that the bound does not cover.
    ///
    /// With [`total_memory`](crate::ConfigBuilder::total_memory), the result is that total, minus half of the per-peer minimum for each
    /// peer slot beyond `peers`. The assumptions of `total_memory` apply. The result then includes the calls and byte streams
    /// that peers start.
    pub fn memory_limit(&self, peers: usize) -> u64 {
        if let Some(plan) = &self.memory {
            return plan.limit(peers);
        }
        let peers = peers as u64;
        let node = NODE
            + (BATCHES * PACKETS * u64::from(self.max_udp_payload)).max(MIN_RECEIVE_BUFFER)
            + MAX_HANDSHAKES as u64
                * (ASSOCIATION + HANDSHAKE + buffered(UNADMITTED_WINDOW.into()))
            + INCOMING_BUFFERS
            + MAX_KEPT as u64;
        let beyond_reserve = self.large_budget.saturating_sub(PEER_RESERVE_BYTES) as u64;
        let pool = grown(default_pool_bytes(self).min(peers.saturating_mul(beyond_reserve)));
        node + pool
            + self.window_budget
            + self.outbound(peers)
            + peers.saturating_mul(self.for_peer())
    }

    /// The most memory in bytes that calls and byte streams to and from `peers` peers can take, in addition to
    /// [`memory_limit`](Self::memory_limit). A node needs none of this memory if it makes no calls, opens no streams, and has
    /// no handlers for either.
    ///
    /// ```text
    /// node       1.5 x max(2 GiB, 4 x large_budget) for the pool of large messages
    /// each peer  2 x (8/7 x permits x (2.5 x stream_window + 2 x 64 KiB)
    ///                 + 3 x 2.5 x 16 MiB)
    ///            + writers x 2.5 x (stream_window + 160 KiB)
    ///            + 2 x max_streams x 2.5 x stream_window
    /// with       permits = about 2.3 x max_calls + 4.5 x max_streams + 80; writers = about 3.5 x max_streams + 32
    /// ```
    ///
    /// The leading factor of 2 stands for the requests that this node starts and those that the peer starts. The terms cover,
    /// in order: QUIC's receive buffers and small messages in both directions, the reserves for large messages, each
    /// stream's send buffer, and streams that are still being read after their connection has ended.
    ///
    /// The result does not include what your callers and handlers keep, such as the request of a waiting [`Call`](crate::Call),
    /// or a response that this node receives. Nor does it include the responses of running handlers that find no memory.
    ///
    /// With [`total_memory`](crate::ConfigBuilder::total_memory), `memory_limit` already covers the calls and streams that
    /// peers start, so the leading factor is 1 and the pool is left out.
    pub fn memory_limit_of_calls(&self, peers: usize) -> u64 {
        let small = buffered(self.stream_window) + 2 * CHUNK as u64;
        let large = MAX_FRAME as u64 + grown(MAX_FRAME as u64);
        // The QUIC backend permits an eighth more streams.
        let permitted = bidi_streams(self);
        let permitted = u64::from(permitted + permitted / 7);
        let streams = u64::from(self.max_streams);
        let writers: u32 =
            [1, 2].map(|n| Sizes::of_streams(n * self.max_streams).total()).iter().sum();
        let sending = u64::from(writers) * buffered(self.lane_in_quic());
        let left = 2 * streams * buffered(self.stream_window);
        let (directions, pool) =
            if self.memory.is_some() { (1, 0) } else { (2, grown(default_pool_bytes(self))) };
        (peers as u64)
            .saturating_mul(
                directions * (permitted * small + BUDGETS as u64 * large) + sending + left,
            )
            .saturating_add(pool)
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
        let sending = (u64::from(self.tell_lanes) + 2) * buffered(self.lane_in_quic());
        ASSOCIATION
            + LARGE_PACKETS
            + sending
            + u64::from(MAX_STREAMS) * (buffered(self.stream_window) + 32 * KIB)
            + u64::from(MAX_TELL_LANES) * lane
            + grown(self.large_budget.min(PEER_RESERVE_BYTES) as u64)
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

    const MIB: u64 = 1024 * KIB;

    #[test]
    fn the_limit_of_the_default_settings() {
        let config = Config::builder("sys").build().unwrap();
        let limit = |peers| config.memory_limit(peers);
        assert_eq!(limit(0) / MIB, 400);
        assert_eq!(config.for_peer() / MIB, 104);
        // The capacity of eight lanes counts twice. With more than four peers the node's budget is the limit.
        let peer = config.for_peer() + MIB;
        assert_eq!(limit(3) - limit(0), 3 * (config.for_peer() + (512 + 336) * MIB));
        assert_eq!(limit(50) - limit(0), 50 * peer + (2048 + 3072) * MIB);
    }

    #[test]
    fn the_limit_of_calls_follows_their_number() {
        let limit = |calls| {
            let config = Config::builder("sys").max_calls(calls).build().unwrap();
            config.memory_limit_of_calls(2) / MIB
        };
        assert_eq!([limit(1), limit(256)], [3072 + 4054, 3072 + 5998]);
    }

    #[test]
    fn every_setting_changes_the_limit() {
        let base = || {
            let base = Config::builder("sys").stream_window(64 * KIB).lane_budget(1 << 20);
            base.peer_budget(24 << 20).node_budget(20 << 20).gossip_budget(1 << 16)
        };
        let limit = |builder: crate::ConfigBuilder| builder.build().unwrap().memory_limit(2);
        let lowest = limit(base());
        assert!(limit(base().stream_window(128 * KIB)) > lowest);
        assert!(limit(base().lane_budget(2 << 20)) > lowest);
        assert!(limit(base().tell_lanes(4)) < lowest);
        assert!(limit(base().large_budget(48 << 20)) < lowest);
        assert!(limit(base().large_budget(2 << 30)) > 6 << 30);
        assert!(limit(base().gossip_budget(1 << 20)) > lowest);
        assert!(limit(base().max_udp_payload(1500)) < lowest);
        // 2 peers x 8 lanes x 1 MiB are less than the node's budget, so that does not matter here.
        assert_eq!(limit(base().node_budget(100 << 20)), lowest);
        assert!(limit(base().node_budget(100 << 20).lane_budget(8 << 20)) > lowest);
    }

    #[test]
    fn a_total_covers_the_endpoint() {
        let handshakes = MAX_HANDSHAKES as u64 * HANDSHAKE + INCOMING_BUFFERS;
        assert!(
            NODE + BATCHES * PACKETS * 6500 + handshakes <= crate::config::memory_plan::ENDPOINT
        );
    }

    #[test]
    fn no_number_of_peers_overflows() {
        let config = Config::builder("sys").node_budget(1 << 50).peer_budget(1 << 50);
        assert!(config.build().unwrap().memory_limit(1 << 24) > 1 << 40);
    }
}
