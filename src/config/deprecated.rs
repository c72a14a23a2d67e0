//! Settings that only older programs use.

use std::time::Duration;

use super::ConfigBuilder;

impl ConfigBuilder {
    /// How long a tell's acknowledgement is delayed, so that it can be sent together with others. Default 1 ms, at most 100 ms.
    #[deprecated(since = "0.1.1", note = "leave it at the default")]
    pub fn ack_delay(mut self, ack_delay: Duration) -> Self {
        self.0.ack_delay = ack_delay;
        self
    }

    /// Has no effect: the send window always fits [`tell_lanes`](Self::tell_lanes) and the peer's
    /// [`stream_window`](Self::stream_window).
    #[deprecated(since = "0.1.1", note = "remove the call: each lane has a send window of its own")]
    pub fn send_window(self, _bytes: u64) -> Self {
        self
    }
}
