//! The small decisions of admission, as functions of numbers. Time is an argument.

use std::fmt;
use std::time::Duration;

/// A waiting call is shed at most so long before its deadline, and two round trips.
const REFUSAL_MARGIN: Duration = Duration::from_millis(100);

/// For so long after a large request has failed, the next ones wait until the peer asks for them. That costs a round trip.
const EXPECT_CONTINUE_FOR: Duration = Duration::from_secs(10);

/// How long before its deadline a waiting call with so much time `left` is shed, so that the refusal still reaches its caller.
pub(super) fn refusal_lead(left: Duration, rtt: Duration) -> Duration {
    (2 * rtt + (left / 16).min(REFUSAL_MARGIN)).min(left)
}

/// Whether a large request waits until the peer asks for it, if the last one has failed so long ago.
pub(super) fn expects_continue(since_failure: Duration) -> bool {
    since_failure < EXPECT_CONTINUE_FOR
}

/// Responses and unsent items can fill the account beyond every share. A peer with few streams has not caused that, so it may
/// still open some. One whose own items are unsent stops earlier, and so leaves room for the others.
pub(super) struct StreamException {
    max_held_bytes: u64,
    max_used_bytes: u64,
    /// Unlike a holder's share, this includes what connections take.
    used_bytes: u64,
}

impl StreamException {
    /// The node uses `used_bytes` of `total_bytes`, and has `unsent_bytes` of items for the peer.
    pub(super) fn new(total_bytes: u64, used_bytes: u64, unsent_bytes: u64) -> Self {
        let used_percent = if unsent_bytes > total_bytes / 4 { 85 } else { 90 };
        let max_used_bytes = total_bytes / 100 * used_percent;
        Self { max_held_bytes: total_bytes / 64, max_used_bytes, used_bytes }
    }

    /// Whether the peer's streams may exceed their share, if they hold `held_bytes`.
    pub(super) fn applies(&self, held_bytes: u64) -> bool {
        held_bytes < self.max_held_bytes && self.used_bytes < self.max_used_bytes
    }
}

impl fmt::Display for StreamException {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { max_held_bytes, max_used_bytes, used_bytes } = self;
        write!(
            f,
            "streams that hold less than {max_held_bytes} pass while its use with connections, {used_bytes}, is below {max_used_bytes}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn a_refusal_leaves_two_round_trips_and_a_margin_before_the_deadline() {
        assert_eq!(refusal_lead(MS(10_000), MS(30)), MS(160));
        assert_eq!(refusal_lead(MS(160), MS(30)), MS(70));
    }

    #[test]
    fn a_call_with_less_time_than_that_is_shed_at_once() {
        assert_eq!(refusal_lead(MS(50), MS(30)), MS(50));
    }

    #[test]
    fn large_requests_ask_first_for_ten_seconds_after_a_failure() {
        assert!(expects_continue(MS(9_999)));
        assert!(!expects_continue(MS(10_000)));
    }

    #[test]
    fn a_peer_with_few_streams_may_exceed_its_share_below_nine_tenths_of_the_total() {
        assert!(StreamException::new(6400, 5759, 0).applies(99));
        assert!(!StreamException::new(6400, 5759, 0).applies(100));
        assert!(!StreamException::new(6400, 5760, 0).applies(0));
    }

    #[test]
    fn a_peer_with_many_unsent_items_stops_earlier() {
        assert!(StreamException::new(6400, 5440, 1600).applies(0));
        assert!(!StreamException::new(6400, 5440, 1601).applies(0));
    }
}
