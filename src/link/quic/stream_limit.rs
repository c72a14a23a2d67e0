//! Raises the limit of the peer's concurrent bidirectional streams as it needs them.
//!
//! quinn keeps a receive state for each permitted stream, uses them in turn, and never shrinks their indexes of chunks. With all
//! streams permitted at once, an occasional large call would raise a connection's memory for hours, by megabytes.

use std::any::Any;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::Instant;

/// A burst of more calls than this takes one more RTT, once in a connection's life.
const FIRST: u32 = 64;
const GROWTH: u32 = 4;

/// An ended stream counts against the limit for two RTTs and the ACK delays.
const ACK_DELAYS: Duration = Duration::from_millis(10);

/// The two directions of a stream, which are alive while it is open.
pub(super) type Halves = [Weak<dyn Any + Send + Sync>; 2];

#[derive(Default)]
pub(super) struct StreamLimit {
    present: u32,
    most: u32,
    /// So many streams may count against the limit unseen, because the peer keeps them after this node has dropped them.
    unseen: u32,
    /// The streams that may count against the limit, with the time of their arrival.
    streams: Vec<(Instant, Halves)>,
}

impl StreamLimit {
    /// The peer may have up to `most` streams from now on. Returns the limit to set.
    pub(super) fn allow(&mut self, most: u32, unseen: u32) -> u32 {
        (self.most, self.unseen, self.present) = (most, unseen, most.min(unseen + FIRST));
        self.present
    }

    pub(super) fn may_grow(&self) -> bool {
        self.present < self.most
    }

    /// The peer has opened a stream. Returns a new limit if half of the present one is in use. Requires [`may_grow`](Self::may_grow).
    pub(super) fn opened(&mut self, now: Instant, rtt: Duration, halves: Halves) -> Option<u32> {
        self.streams.retain(|(opened, halves)| {
            now < *opened + 2 * rtt + ACK_DELAYS
                || halves.iter().any(|half| half.strong_count() > 0)
        });
        self.streams.push((now, halves));
        let seen = self.present - self.unseen;
        if 2 * self.streams.len() <= seen as usize {
            return None;
        }
        self.present = self.most.min(self.unseen + GROWTH * seen);
        if !self.may_grow() {
            self.streams = Vec::new();
        }
        Some(self.present)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn grows_with_open_or_frequent_streams_only() {
        let ms = Duration::from_millis(1);
        for (gap, stay_open, limits) in
            [(10, false, &[][..]), (10, true, &[266, 500]), (0, false, &[266, 500])]
        {
            let (mut limit, mut open) = (StreamLimit::default(), Vec::new());
            assert_eq!(limit.allow(500, 10), 74);
            let (begin, mut raised) = (Instant::now(), Vec::new());
            for n in 0..200 {
                let half: Arc<dyn Any + Send + Sync> = Arc::new(());
                let halves = [(); 2].map(|()| Arc::downgrade(&half));
                if limit.may_grow() {
                    raised.extend(limit.opened(begin + n * gap * ms, ms, halves));
                }
                open.extend(stay_open.then_some(half));
            }
            assert_eq!(raised, limits);
        }
    }
}
