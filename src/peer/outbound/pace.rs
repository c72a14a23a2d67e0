//! How far the peer's handlers have got with a lane, and how quickly they advance.

use std::time::Duration;

use tokio::time::Instant;

/// Lanes whose tells have waited about equally long, in steps of this time, are compared by their bytes.
const WAIT_STEP: Duration = Duration::from_millis(50);

/// Orders lanes by how long a further tell is likely to wait. Time comes first, because a stuck lane may hold only one small tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    waited_steps: u128,
    bytes: usize,
    /// Whether a sender waits for the lane, or a lost tell may still be in its handler.
    is_taken: bool,
}

impl Load {
    pub(super) const IDLE: Self = Self { waited_steps: 0, bytes: 0, is_taken: false };
}

/// All numbers are sequence numbers of the lane.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Writers have taken the tells before this.
    pub(super) written: u64,
    /// At most those before this have reached the peer. A new connection tells.
    pub(super) reached: u64,
    /// Whether the writer must wait for a [move](super::moves).
    pub(super) is_held: bool,
    /// The peer has acknowledged those before this, or they went to an earlier process of it.
    pub(super) confirmed: u64,
    /// The tells before this number were pending at this time, and the last of them still is.
    round: Option<(u64, Instant)>,
}

impl Pace {
    /// No handler has a tell before the returned number, or will get one. Tells before `settled` are acknowledged or lost, but a lost
    /// one may have reached the peer.
    pub(super) fn handled(&self, settled: u64) -> u64 {
        if self.confirmed < self.written { self.confirmed } else { settled }
    }

    /// Like [`handled`](Self::handled), but does not wait for lost tells that the peer says it never got.
    pub(super) fn finished(&self, settled: u64) -> u64 {
        if self.confirmed < self.reached { self.confirmed } else { settled }
    }

    /// The lane has settled tells, or was empty and has got one.
    pub(super) fn update(&mut self, settled: u64, next: u64) {
        let settled = self.finished(settled);
        let unfinished = self.round.filter(|(end, _)| settled < *end);
        self.round = unfinished.or_else(|| (settled < next).then(|| (next, Instant::now())));
    }

    pub(super) fn load(&self, bytes: usize, has_waiting_sender: bool) -> Load {
        let waited = self.round.map_or(Duration::ZERO, |(_, since)| since.elapsed());
        let waited = if self.is_held { Duration::MAX } else { waited };
        let is_taken = bytes == 0 && (has_waiting_sender || self.confirmed < self.reached);
        Load { waited_steps: waited.as_millis() / WAIT_STEP.as_millis(), bytes, is_taken }
    }
}
