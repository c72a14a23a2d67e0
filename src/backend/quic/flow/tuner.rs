//! Decides how large a sending stream's window should be.
//!
//! The sender asks and the receiver grants, because the sender's congestion window already measures the bandwidth-delay
//! product. So a new stream on a warm connection has its full window after one RTT. And only the sender can return credit.

use super::budget::{Reservation, WindowBudget};
use crate::wire::flow::MAX_EXTRA;

/// A window grows when it is less than this multiple of the stream's part of the congestion window: one for the data in
/// flight, and one for the RTT in which a lost packet is repaired.
const NEEDED: u64 = 2;

/// It then grows to this multiple, because slow start nearly doubles the rate before the grant arrives.
const TARGET: u64 = 4;

/// The extra window of one stream, beyond the base.
#[derive(Debug, Default)]
pub(super) struct Tuner {
    /// What the receiver has granted.
    extra: u64,
    /// The same bytes in this node's budget, for the send buffer, or those that are requested.
    reserved: Option<Reservation>,
    /// There is one request at a time.
    requested: bool,
    /// The offset from which the window is checked again.
    check_at: u64,
    /// The most bytes that were written and not consumed, since the last call of `shrink`.
    peak: u64,
}

impl Tuner {
    pub(super) fn extra(&self) -> u64 {
        self.extra
    }

    pub(super) fn has_grown(&self) -> bool {
        self.reserved.is_some()
    }

    /// Notes a write up to `offset`. Returns whether to call [`grow`](Self::grow).
    pub(super) fn on_write(&mut self, base: u64, offset: u64, outstanding: u64) -> bool {
        self.peak = self.peak.max(outstanding);
        let window = base + self.extra;
        let due = !self.requested && outstanding > window / 2 && offset >= self.check_at;
        if due {
            self.check_at = offset + window / 4;
        }
        due
    }

    /// Returns the extra window to request, if the stream's part of the congestion window needs more.
    pub(super) fn grow(&mut self, base: u64, cwnd: u64, budget: &WindowBudget) -> Option<u64> {
        if self.requested || base + self.extra >= NEEDED * cwnd {
            return None;
        }
        let reserved = self.reserved.get_or_insert_with(|| budget.reservation());
        reserved.resize((TARGET * cwnd - base).min(MAX_EXTRA));
        let wanted = reserved.bytes();
        self.requested = wanted > self.extra;
        self.reserved.take_if(|_| wanted == 0);
        self.requested.then_some(wanted)
    }

    /// Returns the extra window that remains, if most of the window was unused since the last call.
    pub(super) fn shrink(&mut self, base: u64, outstanding: u64) -> Option<u64> {
        let peak = std::mem::replace(&mut self.peak, outstanding);
        if self.requested || self.extra == 0 || peak > (base + self.extra) / 4 {
            return None;
        }
        self.set((2 * peak).saturating_sub(base));
        (self.requested, self.check_at) = (true, 0);
        Some(self.extra)
    }

    pub(super) fn on_grant(&mut self, extra: u64) {
        self.requested = false;
        self.set(extra.min(self.reserved.as_ref().map_or(0, Reservation::bytes)));
    }

    fn set(&mut self, extra: u64) {
        self.extra = extra;
        self.reserved.take_if(|reserved| {
            reserved.resize(extra);
            extra == 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_follows_the_congestion_window_and_shrinks_when_idle() {
        let (mut tuner, budget) = (Tuner::default(), WindowBudget::new(1 << 20));
        assert!(!tuner.on_write(100, 50, 50) && tuner.on_write(100, 100, 100));
        assert_eq!(tuner.grow(100, 50, &budget), None, "the base is enough");
        assert_eq!(tuner.grow(100, 500, &budget), Some(1900));
        assert_eq!((tuner.extra(), tuner.grow(100, 900, &budget)), (0, None), "not granted yet");
        tuner.on_grant(u64::MAX);
        assert_eq!(tuner.extra(), 1900, "no more than was requested");
        tuner.on_write(100, 2000, 2000);
        assert_eq!(tuner.shrink(100, 0), None, "it was in use");
        assert_eq!(tuner.shrink(100, 0), Some(0));
        assert!(!tuner.has_grown());
    }
}
