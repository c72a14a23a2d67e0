//! Gives the benchmarks access to private code. This module is no part of the API: it may change at any time.
//!
//! `benches/micro.rs` measures single steps of sending and receiving. `benches/throughput` compares the library with
//! bare quinn, and takes the parts of a node's endpoint from here so that both have the same settings.
//!
//! The benchmarks cannot include the private files by path, because that would measure a copy which is compiled
//! differently. A cargo feature would be just as public as this module, and would appear in the list of features.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

pub use crate::backend::quic::{Parts, open_socket, parts, use_quic_flow_control};
use crate::config::ConfigBuilder;
use crate::peer::Peer;
use crate::peer::outbound::{Budget, Next, PeerBudget, TellLane};
use crate::wire::frame::{self, FrameDecoder, RemoteTellRef, TellDecoder, next_frame};
use crate::wire::lane::TargetHash;

/// Appends the tell's frame to `buf`.
pub fn encode(tell: &RemoteTellRef<'_>, buf: &mut BytesMut) {
    frame::encode_tell(tell, tell.encoded_len() as u32, buf);
}

/// Lets large packets begin at this rate in bytes per second, for tests in builds that are too slow for the usual one.
pub fn large_packets_from(config: ConfigBuilder, rate: f64) -> ConfigBuilder {
    config.large_packets_from(rate)
}

/// Gives each call a stream of its own.
pub fn without_call_batches(config: ConfigBuilder) -> ConfigBuilder {
    config.without_call_batches()
}

/// Gives peers no credit, so that each of their streams has to request a window, as when memory is short.
pub fn without_credit(config: ConfigBuilder) -> ConfigBuilder {
    config.without_credit()
}

/// How many batches of calls were sent to `peer`.
pub fn batches_sent(peer: &Peer) -> u64 {
    peer.core.batches.count()
}

/// The lane that a target path takes while that lane is idle.
pub fn lane_of(target_path: &str, lanes: u8) -> u8 {
    TargetHash::of(target_path.as_bytes()).preferred_lane(lanes)
}

/// The lane that a tell to this target would take now.
pub fn present_lane(peer: &Peer, target_path: &str) -> u8 {
    peer.core
        .lanes
        .route(&RemoteTellRef { target_path, manifest: "", payload: &[], sender_path: None })
        .lane
}

/// The receiving side of a stream: splits chunks into frames, and decodes them.
#[derive(Debug, Default)]
pub struct Cutter(FrameDecoder);

impl Cutter {
    /// Takes the stream's next chunks. Returns how many tells they completed, and the bytes of their payloads.
    pub fn take(&mut self, chunks: &mut Vec<Bytes>) -> (u64, usize) {
        let Ok(Some(run)) = self.0.push_all(chunks) else { return (0, 0) };
        let (mut tells, mut bytes) = (0, 0);
        let mut decoder = TellDecoder::default();
        for piece in &run.pieces {
            let mut rest = &piece[..];
            while let Some(frame) = next_frame(&mut rest) {
                if let Ok(tell) = decoder.decode(frame) {
                    tells += 1;
                    bytes += tell.payload.len();
                }
            }
        }
        (tells, bytes)
    }
}

/// The outbound queue of one lane, with a writer attached.
#[derive(Debug)]
pub struct Queue {
    lane: TellLane,
    epoch: u64,
}

impl Default for Queue {
    fn default() -> Self {
        let lane = TellLane::new(
            32 << 20,
            Arc::new(PeerBudget::new(1 << 30, &Arc::new(Budget::new(1 << 30)))),
        );
        let epoch = lane.attach(None).epoch;
        Self { lane, epoch }
    }
}

impl Queue {
    /// Queues a tell. Returns `false` if there is no room.
    pub fn push(&self, tell: &RemoteTellRef<'_>) -> bool {
        self.lane.push(tell, tell.encoded_len()).is_ok()
    }

    /// Takes everything that is queued, as the writer does. Returns the number of bytes.
    pub fn take(&self) -> usize {
        let mut taken = 0;
        while let Next::Chunk { bytes, .. } = self.lane.take(self.epoch) {
            taken += bytes.len();
        }
        taken
    }

    /// Acknowledges everything that was taken.
    pub fn acknowledge(&self) -> bool {
        let stats = self.lane.stats();
        self.lane.ack(stats.accepted_frames - stats.queued_frames).is_ok()
    }
}
