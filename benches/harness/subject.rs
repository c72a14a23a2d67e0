//! The transports under test, and the tells that they send.

use std::ops::Range;
use std::pin::Pin;

use anyhow::{Result, anyhow};
use cluster_quic::Peer;
use cluster_quic::raw::RemoteTellRef;

pub const MANIFEST: &str = "bench";

pub type Sending<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// The sending end of a connection of a transport under test.
///
/// A baseline implements it in the benchmark that uses it, so that no other one compiles its dependencies.
pub trait Subject: Send + 'static {
    /// Sends all of `load`, as fast as backpressure permits.
    fn send_tells(&mut self, load: Load) -> Sending<'_>;
}

impl Subject for Peer {
    fn send_tells(&mut self, load: Load) -> Sending<'_> {
        Box::pin(async move {
            let paths: Vec<_> =
                (load.sender.into()..).take(load.targets).map(target_path).collect();
            let (mut payload, mut left) = (vec![0x5a; load.payload], load.tells);
            for stamp in stamps(load.sender) {
                payload[..8].copy_from_slice(&stamp.to_le_bytes());
                for path in &paths {
                    if left == 0 {
                        return Ok(());
                    }
                    left -= 1;
                    let sent = self.tell_when_ready(tell(path, &payload)).await;
                    sent.map_err(|error| anyhow!("{error}"))?;
                }
            }
            Ok(())
        })
    }
}

/// The tells of one sender. The payloads for each target begin with consecutive [`stamps`].
#[derive(Debug, Clone, Copy)]
pub struct Load {
    pub tells: u64,
    /// The bytes of each tell; at least 8.
    pub payload: usize,
    /// The number of targets, which get tells in turn. The baselines have no lanes, and always use one target.
    pub targets: usize,
    /// The number of the sender, and of its first target.
    pub sender: u8,
}

impl Load {
    /// Tells to one target, until the process ends.
    pub fn endless(sender: u8, payload: usize) -> Self {
        Self { tells: u64::MAX, payload, targets: 1, sender }
    }

    /// The stamps of all tells, if there is one target.
    pub fn stamps(self) -> Range<u64> {
        let first = stamps(self.sender).start;
        first..first.saturating_add(self.tells)
    }
}

/// The numbers with which a sender's payloads begin: the sender in the top byte, and a sequence number.
pub fn stamps(sender: u8) -> Range<u64> {
    u64::from(sender) << 56..u64::MAX
}

/// A target's path. A receiver reads the target's number off its end.
pub fn target_path(target: usize) -> String {
    format!("/user/target-{target:02}")
}

#[inline]
pub fn tell<'a>(target_path: &'a str, payload: &'a [u8]) -> RemoteTellRef<'a> {
    RemoteTellRef { target_path, manifest: MANIFEST, payload, sender_path: None }
}
