//! Lets the driver of an idle connection skip its ticks, which would cost a node with many peers more than the keep-alives do.
//!
//! Whatever needs a tick begins with a packet: a message in either direction, the keep-alive that finds a failure, or the handshake of a
//! peer that has found one.

use std::future::pending;

use super::Driver;
use crate::admission::limits::Limits;
use crate::backend::{Backend, BackendLink};
use crate::config::OnExpiry;
use crate::node_state::NodeState;
use crate::telemetry::event::Carrier;

/// A driver that waits for its connection's next packet instead of the next tick.
pub(super) struct Rest<L> {
    link: L,
    /// The number of the node's identity, with which the link was made.
    identity: u64,
}

impl<B: Backend> Driver<B> {
    /// After a tick that has found the peer unused. `None` if time alone may change something.
    pub(super) fn try_rest(&self) -> Option<Rest<B::Link>> {
        let (active, config) = (self.active.as_ref()?, &self.node.config);
        let identity = self.node.identities.number();
        // The next packet comes within `idle_timeout`.
        let unused_for = self.activity.at.elapsed() + config.idle_timeout;
        let has_deadlines = config.idle_release.is_some_and(|limit| unused_for >= limit)
            || config.on_expiry == OnExpiry::End;
        let is_idle = !has_deadlines
            && self.node.is_running()
            && self.peer.status().unreachable.is_none()
            && !active.health.is_busy()
            && active.link().is_current()
            && self.carrier.carrier == Carrier::Udp
            && !self.peer.has_pending()
            && !self.peer.inbound.owes_acknowledgement()
            && !self.peer.limits_in_use().is_some_and(Limits::awaits_peer);
        is_idle.then(|| Rest { link: active.link().clone(), identity })
    }
}

/// Waits until the driver has to tick again, if it rests.
pub(super) async fn ended(rest: Option<&Rest<impl BackendLink>>, node: &NodeState) {
    let Some(Rest { link, identity }) = rest else { return pending().await };
    tokio::select! {
        biased;
        () = link.activity() => {}
        () = node.identities.replaced(*identity) => {}
    }
}
