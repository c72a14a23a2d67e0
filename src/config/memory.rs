//! The size of the node's [account](crate::node_state::memory), and the numbers that follow from it.
//!
//! # Outside the account
//!
//! `docs/memory.md` lists the uncounted memory that an application controls. A tenth of the total, in which no holder has
//! a share, is left for these buffers of the transport:
//!
//! * The endpoint's receive buffer, up to 256 handshakes of 96 KiB, and packets that the node has not processed yet.
//! * The buffers of large messages that are kept for reuse: a 16th of the total, and at most 32 MiB.
//! * Raw gossip that waits for a full inbox beside a gossip topic: `gossip_budget` from each peer, or one larger message.
//! * A buffer of up to 160 KiB in each thread that sends messages of topics or actors.
//! * Up to 16 384 interceptors that have outlived their requests.
//!
//! A hostile peer can exceed its share. It can ignore its credit until it holds the total, leave gaps in its streams behind
//! which QUIC must buffer, and acknowledge tells that it has not received.
//!
//! Duplex streams that `send` equal items share one encoding, but tonic encodes a message for
//! each gRPC stream. Of a plain client that has crashed the node keeps about 1 kB, so that no tell is handled twice.

use super::{Config, Runtime};
use crate::error::ConfigError;
use crate::wire::flow::{INITIAL_WINDOW, MAX_EXTRA};

/// A connection, its tasks, quinn's tables of permitted streams, and incomplete large packets.
pub(crate) const CONNECTION_BYTES: u64 = 96 * 1024;

/// The least that can be set.
const MIN_TOTAL_BYTES: u64 = 256 << 20;

/// The default in a simulation, which must not depend on its host, and on a host that does not tell its memory.
const FIXED_TOTAL_BYTES: u64 = 4 << 30;

/// The totals that the settings allow, in bytes. The host's memory decides within this range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryRange {
    min: u64,
    max: u64,
}

impl MemoryRange {
    pub(super) const ANY: Self = Self { min: 0, max: u64::MAX };

    pub(super) fn exactly(bytes: u64) -> Self {
        Self { min: bytes, max: bytes }
    }

    pub(crate) fn clamp(self, bytes: u64) -> u64 {
        bytes.clamp(self.min, self.max)
    }

    pub(super) fn check(self) -> Result<(), ConfigError> {
        if self.max >= MIN_TOTAL_BYTES && self.min <= 1 << 50 {
            return Ok(());
        }
        Err(ConfigError::OutOfRange {
            field: "total_memory",
            value: format!("{} bytes", self.max),
            must: "256 MiB to 1 PiB".into(),
        })
    }
}

impl Config {
    /// The size of the account.
    pub(crate) fn total_memory(&self) -> u64 {
        let available = self.available_memory.filter(|_| self.runtime != Runtime::Simulated);
        self.memory_range.clamp(available.map_or(FIXED_TOTAL_BYTES, |bytes| bytes / 2))
    }

    /// Whether the total is that of the process, and so is not this node's alone.
    pub(crate) fn shares_total(&self) -> bool {
        let is_set = self.memory_range.min == self.memory_range.max;
        !is_set && self.available_memory.is_some() && self.runtime != Runtime::Simulated
    }

    /// How far the window of one stream may grow.
    pub(crate) fn max_window(&self) -> u64 {
        self.window_limit.min(self.total_memory() / 8).clamp(INITIAL_WINDOW, MAX_EXTRA)
    }

    /// What a peer can make the node hold however full the account is: its connection, and for each lane a window and a short read.
    fn peer_minimum(&self) -> u64 {
        CONNECTION_BYTES + (u64::from(self.tell_lanes) + 1) * (INITIAL_WINDOW + 6 * 1024)
    }

    /// The minimums of so many peers fit beside the overdrafts, and beside messages that have filled their part of `total`.
    fn peers_within(&self, total: u64) -> usize {
        let for_peers = total.saturating_sub(MIN_TOTAL_BYTES / 2) / 5 * 2;
        usize::try_from(for_peers / self.peer_minimum()).unwrap_or(usize::MAX)
    }

    /// The minimums of as many peers as may connect, or as fit into the total.
    pub(crate) fn peer_minimums(&self) -> u64 {
        self.max_peers.min(self.peers_within(self.total_memory())) as u64 * self.peer_minimum()
    }

    /// How many peers the node may know at a time: [`max_peers`](crate::ConfigBuilder::max_peers), or fewer if you have set a
    /// [`total_memory`](crate::ConfigBuilder::total_memory) that is too small for that many.
    pub fn peer_capacity(&self) -> usize {
        self.max_peers.min(self.peers_within(self.memory_range.max))
    }

    /// The total, and the minimums of those `peers` that it is too small for.
    pub(crate) fn total_with(&self, peers: usize) -> u64 {
        let total = self.total_memory();
        let excess = peers.min(self.peer_capacity()).saturating_sub(self.peers_within(total));
        total + excess as u64 * self.peer_minimum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_total_is_the_limit_and_bounds_the_peers() {
        for (mib, peers) in [(256, 178), (1024, 1248), (4096, 4096)] {
            let config = Config::builder("sys").total_memory(mib * MIB).build().unwrap();
            assert_eq!(config.peer_capacity(), peers);
            assert_eq!(config.total_with(usize::MAX), mib * MIB);
        }
    }

    #[test]
    fn a_default_total_refuses_no_peer() {
        let config = Config::builder("sys").runtime(Runtime::Simulated).max_peers(1 << 24);
        let config = config.build().unwrap();
        assert_eq!(config.peer_capacity(), 1 << 24);
        assert_eq!(config.total_with(2), FIXED_TOTAL_BYTES);
        assert!(config.total_with(usize::MAX) > 1 << 40);
    }

    #[test]
    fn an_impossible_total_names_the_range() {
        let error = |total| Config::builder("sys").total_memory(total).build().unwrap_err();
        let text = "total_memory is 1024 bytes, but must be 256 MiB to 1 PiB";
        assert_eq!(error(1024).to_string(), text);
        assert!(error(u64::MAX).to_string().contains("1 PiB"));
    }
}
