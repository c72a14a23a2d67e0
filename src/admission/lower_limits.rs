//! [`LowerLimits`]: the limits in a peer's hello, where they are lower than this node's.
//!
//! What exceeds them waits here, because at the peer it would take the QUIC streams that other tiers need.

use std::sync::Once;

use super::permits::{Permit, Pool, Sizes};
use super::streams::{stream_permits, streams_from_peer};
use crate::config::Config;
use crate::node_state::decisions::log_decision;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::control::Greeting;

/// Those of one connection.
pub(crate) struct LowerLimits {
    /// For the calls that got their first permit before the hello. They keep that one, and with it their order.
    calls: Option<Pool>,
    pub(crate) streams: Option<Pool>,
    /// The limits on calls that suit both nodes.
    call_permits: Sizes,
    resized: Once,
}

impl LowerLimits {
    pub(crate) fn new(config: &Config, hello: &Greeting) -> Self {
        let own = config.concurrency();
        let theirs = hello.concurrency().unwrap_or(own);
        let call_permits = Sizes::of_calls(
            theirs.max_calls.min(own.max_calls),
            theirs.spare_calls.min(own.spare_calls),
        );
        let own_permits = Sizes::of_calls(own.max_calls, own.spare_calls);
        let streams = streams_from_peer(theirs.max_streams);
        Self {
            calls: (call_permits != own_permits).then(|| Pool::new(call_permits)),
            streams: (streams < own.max_streams).then(|| Pool::new(stream_permits(streams))),
            call_permits,
            resized: Once::new(),
        }
    }

    /// The peer's limit on calls, if it is lower. `permits` gets the limits that suit both nodes, so that later calls wait there.
    pub(crate) fn calls(&self, permits: &Pool) -> Option<&Pool> {
        self.resized.call_once(|| permits.resize(self.call_permits));
        self.calls.as_ref()
    }
}

/// Waits for a permit of one of these limits of `peer`.
pub(crate) async fn permit(limit: &Pool, peer: &Address, tier: Tier) -> Permit {
    let log_wait = || {
        log_decision!(
            %peer,
            state = limit.describe(tier, None),
            "an outgoing call or stream waits for the peer's lower limit"
        );
    };
    limit.acquire_or_report(tier, log_wait).await
}
