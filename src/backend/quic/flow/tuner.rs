//! Decides how large a sending stream's window should be.
//!
//! The sender decides, because its congestion window already measures the bandwidth-delay product. So a new stream on a warm
//! connection has its full window at once if there is credit, and otherwise after one RTT.

use crate::wire::flow::MAX_EXTRA;

/// A window grows when it is less than this multiple of the stream's part of the congestion window: one for the data in
/// flight, and one for the RTT in which a lost packet is repaired.
const NEEDED: u64 = 2;

/// It then grows to this multiple, because slow start nearly doubles the rate before the grant arrives.
const TARGET: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Tuner {
    /// The window that the path needs. 0 until the stream has needed more than it had.
    target: u64,
    /// The window that the application has chosen, whatever the path needs.
    pub(super) read_ahead: Option<u64>,
    /// What the receiver has granted beyond the base.
    extra: u64,
    /// The extra window of the request in flight.
    requested: Option<u64>,
    /// The offset at which the window was last checked.
    checked_at: u64,
    /// The most bytes that were written and not consumed, since the last call of `shrink`.
    peak: u64,
}

impl Tuner {
    pub(super) fn target(&self) -> u64 {
        self.target
    }

    pub(super) fn lift(&mut self) {
        self.target = MAX_EXTRA;
        self.read_ahead = None;
    }

    pub(super) fn extra(&self) -> u64 {
        self.extra
    }

    pub(super) fn has_grown(&self) -> bool {
        self.target > 0 || self.extra > 0
    }

    /// Notes a write up to `offset`. Returns whether to call [`grow`](Self::grow).
    pub(super) fn on_write(&mut self, window: u64, offset: u64, outstanding: u64) -> bool {
        self.peak = self.peak.max(outstanding);
        let is_due = outstanding > window / 2 && offset >= self.checked_at + window / 4;
        if is_due {
            self.checked_at = offset;
        }
        is_due
    }

    /// Sets a new target of at most `max`, if `window` is too small for the stream's part of the congestion window. Returns
    /// whether it is.
    pub(super) fn grow(&mut self, window: u64, cwnd: u64, max: u64) -> bool {
        let max = self.read_ahead.map_or(max, |bytes| bytes.min(max));
        let is_too_small = window < (NEEDED * cwnd).min(max);
        if is_too_small {
            self.target = (TARGET * cwnd).min(max);
        }
        is_too_small
    }

    /// Returns the extra window to request, if the target needs more.
    pub(super) fn request(&mut self, base: u64) -> Option<u64> {
        let wanted = self.target.saturating_sub(base);
        (self.requested.is_none() && wanted > self.extra).then(|| *self.requested.insert(wanted))
    }

    /// Lowers the target if most of it was unused since the last call. Returns the extra window that remains, if that is less.
    pub(super) fn shrink(&mut self, base: u64, outstanding: u64) -> Option<u64> {
        let peak = std::mem::replace(&mut self.peak, outstanding);
        let extra = (2 * peak).saturating_sub(base);
        if peak <= self.target / 4 {
            self.target = if extra > 0 { 2 * peak } else { 0 };
        }
        if self.requested.is_some() || self.extra == 0 || peak > base.saturating_add(self.extra) / 4
        {
            return None;
        }
        self.extra = extra;
        self.requested = Some(extra);
        self.requested
    }

    pub(super) fn on_grant(&mut self, extra: u64) {
        if let Some(requested) = self.requested.take() {
            self.extra = extra.min(requested);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_follows_the_congestion_window_and_shrinks_when_idle() {
        let mut tuner = Tuner::default();
        assert!(!tuner.on_write(100, 50, 50) && tuner.on_write(100, 100, 100));
        assert!(!tuner.grow(100, 50, u64::MAX), "the base is enough");
        assert!(tuner.grow(100, 500, u64::MAX));
        assert_eq!(tuner.request(100), Some(1900));
        assert_eq!((tuner.extra(), tuner.request(100)), (0, None), "not granted yet");
        tuner.on_grant(u64::MAX);
        assert_eq!(tuner.extra(), 1900, "no more than was requested");
        tuner.on_write(2000, 2000, 2000);
        assert_eq!(tuner.shrink(100, 0), None, "it was in use");
        assert_eq!(tuner.shrink(100, 0), Some(0));
        assert!(!tuner.has_grown());
    }
}
