//! The sender's side of a connection's credit, with which any stream may go beyond its own window without a round trip.
//!
//! The receiver reserves memory only for credit that is unspent or in flight. Bytes that have arrived are charged as such, and the
//! credit is renewed while the peer's share has room. So a stalled stream does not use up the connection's credit, as it does in HTTP/2.

use std::collections::BTreeSet;

use crate::wire::flow::Message;

/// The unspent credit should cover so many congestion windows: one for the RTT in which it is renewed, and two for slow start.
const CWNDS_AHEAD: u64 = 3;

/// A stream with credit may have at least so many unread bytes.
pub(super) const MIN_WINDOW: u64 = 256 * 1024;

/// The most unspent credit in bytes, so that the peer's numbers cannot overflow the counters. A sender ignores any more and never
/// settles it, so more is neither requested nor given.
pub(super) const MAX_CREDIT: u64 = u32::MAX as u64;

/// Scarce credit wakes one blocked stream for so many bytes.
const BYTES_PER_WAKE_UP: u64 = 1024;

/// The counters are bytes since the connection began.
#[derive(Debug, Default)]
pub(super) struct Credit {
    /// The largest window that the peer accepts. 0 if it gives no credit.
    pub(super) max_window: u64,
    limit: u64,
    spent: u64,
    /// The spent bytes that are no longer in flight, and how many of them the peer knows of.
    settled: u64,
    reported: u64,
    /// The value of `spent` at which to ask for more.
    renew_at: u64,
    /// Its value at the last recall.
    recalled_at: u64,
    /// Requests that are about to be sent, or wait for their response.
    requests: u32,
    /// Whether the peer gave less than was last requested.
    pub(super) is_scarce: bool,
    /// The streams that wait for credit.
    blocked: BTreeSet<u64>,
}

impl Credit {
    pub(super) fn unspent(&self) -> u64 {
        self.limit.saturating_sub(self.spent)
    }

    /// If not, a stream has to request a window of its own.
    pub(super) fn is_ample(&self) -> bool {
        self.max_window > 0 && !self.is_scarce
    }

    /// Returns whether to send a [request](Self::request).
    pub(super) fn spend(&mut self, bytes: u64) -> bool {
        self.spent += bytes;
        let is_due = bytes > 0 && self.spent >= self.renew_at;
        is_due && self.begin_request()
    }

    /// The peer has received so many spent bytes, or their stream was reset.
    pub(super) fn settle(&mut self, bytes: u64) {
        self.settled += bytes;
        debug_assert!(self.settled <= self.spent, "only spent credit is settled");
    }

    /// Returns whether to send a request.
    pub(super) fn on_blocked(&mut self, stream: u64) -> bool {
        self.blocked.insert(stream);
        self.is_ample() && self.requests == 0 && self.begin_request()
    }

    /// The stream has written, or has ended.
    pub(super) fn unblock(&mut self, stream: u64) {
        self.blocked.remove(&stream);
    }

    /// A further request after a refusal, unless one is in flight.
    pub(super) fn retry(&mut self, cwnd: u64) -> Option<Message> {
        (self.is_scarce && self.requests == 0 && self.begin_request()).then(|| self.request(cwnd))
    }

    fn begin_request(&mut self) -> bool {
        self.requests += 1;
        self.renew_at = u64::MAX;
        true
    }

    /// How much unspent credit the path needs.
    fn target(&self, cwnd: u64) -> u64 {
        cwnd.saturating_mul(CWNDS_AHEAD).min(self.max_window).max(2 * MIN_WINDOW)
    }

    pub(super) fn request(&mut self, cwnd: u64) -> Message {
        let target = self.target(cwnd);
        self.renew_at = self.spent + target / 4;
        self.reported = self.settled;
        let wanted = self.spent + MAX_CREDIT.min(target + self.blocked.len() as u64 * MIN_WINDOW);
        Message::CreditRequest { settled: self.settled, wanted }
    }

    /// Returns the streams to wake, and whether to send a request. Those streams may leave credit for others, which only a further
    /// response would wake.
    pub(super) fn on_response(&mut self, wanted: u64, limit: u64) -> (Vec<u64>, bool) {
        self.requests = self.requests.saturating_sub(1);
        self.limit = self.limit.max(limit.min(self.spent + MAX_CREDIT));
        self.is_scarce = limit < wanted;
        let count =
            if self.is_scarce { self.unspent().div_ceil(BYTES_PER_WAKE_UP) } else { u64::MAX };
        let woken = (0..count).map_while(|_| self.blocked.pop_first()).collect();
        let has_more = count > 0 && !self.blocked.is_empty();
        (woken, has_more && self.requests == 0 && self.begin_request())
    }

    /// Keeps only as much credit as was spent since the last recall.
    pub(super) fn on_recall(&mut self) -> Option<Message> {
        let report = self.keep_only(self.spent - self.recalled_at);
        self.recalled_at = self.spent;
        report
    }

    /// Call this regularly while the credit is [in use](Self::is_in_use).
    pub(super) fn tick(&mut self, cwnd: u64) -> Option<Message> {
        if !self.blocked.is_empty() {
            return self.retry(cwnd);
        }
        self.is_scarce = false;
        self.keep_only(self.target(cwnd))
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.reported < self.spent || self.requests > 0 || self.is_scarce
    }

    /// Gives up the unspent credit beyond `bytes`, and reports what the peer need not reserve any more.
    fn keep_only(&mut self, bytes: u64) -> Option<Message> {
        let surplus = self.unspent().saturating_sub(bytes);
        self.spent += surplus;
        self.settled += surplus;
        let is_news = std::mem::replace(&mut self.reported, self.settled) < self.settled;
        is_news.then_some(Message::CreditRequest { settled: self.settled, wanted: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn credit_is_renewed_early_and_returned_when_idle() {
        let mut credit = Credit { max_window: 64 * MIB, ..Credit::default() };
        assert!(credit.on_blocked(0) && !credit.on_blocked(4));
        let wanted = 12 * MIB + 2 * MIN_WINDOW;
        assert_eq!(credit.request(4 * MIB), Message::CreditRequest { settled: 0, wanted });
        assert_eq!(credit.on_response(wanted, wanted), (vec![0, 4], false));
        assert!(!credit.spend(2 * MIB) && credit.spend(MIB));
        credit.settle(3 * MIB);
        credit.on_recall();
        assert_eq!(credit.unspent(), 3 * MIB, "it was in use");
        assert_eq!(credit.on_recall(), Some(Message::CreditRequest { settled: wanted, wanted: 0 }));
    }

    #[test]
    fn a_refused_request_is_repeated_only_while_a_stream_waits() {
        let mut credit = Credit { max_window: MIB, ..Credit::default() };
        credit.on_response(MIB, 0);
        assert!(!credit.on_blocked(0));
        assert!(credit.tick(0).is_some());
        credit.on_response(MIB, 0);
        credit.unblock(0);
        assert_eq!(credit.tick(0), None);
        assert!(credit.is_ample() && !credit.is_in_use());
    }

    #[test]
    fn scarce_credit_wakes_only_the_streams_that_it_can_serve() {
        let mut credit = Credit { max_window: MIB, ..Credit::default() };
        (0..5).for_each(|stream| _ = credit.on_blocked(stream));
        assert_eq!(credit.on_response(MIB, 0), (vec![], false));
        assert_eq!(credit.on_response(MIB, 2000), (vec![0, 1], true));
        assert_eq!(
            credit.on_response(MIB, 2000),
            (vec![2, 3], true),
            "the first two wrote nothing"
        );
        assert_eq!(credit.on_response(MIB, 2000), (vec![4], false));
    }
}
