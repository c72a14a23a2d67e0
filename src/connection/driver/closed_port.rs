//! Treats a closed port as a hint: the peer is unreachable at once, but it may be starting, or its firewall may be reloading.
//!
//! A request that has no other choice gets a [`Grace`], which lasts as long as it would have waited for a silent peer. An open
//! connection takes no new calls or tells meanwhile, because those would be lost if its process is dead.
//!
//! | after a closed port | |
//! |---|---|
//! | `any`, hedges, and a quorum that others can complete | move on at once |
//! | a first dial through `connect` or `Endpoint` | fails at once, as in tonic |
//! | `fail_fast`, `all` and `broadcast` | fail with `PortClosed` after 1 s, or after 0.5 s on an open connection |
//! | a gRPC `Channel` to one node, and `Group::discover` | wait up to `dial_timeout` |
//! | an open connection | outlasts rejections of 2 s, and ends with `PortClosed` within 3 s; new calls and tells are held meanwhile |
//!
//! Where ICMP is filtered, or the peer has dialled from a spare port or from behind a NAT, the connection lasts until `idle_timeout`.

use std::time::Duration;

use tokio::time::Instant;

use super::Driver;
use crate::backend::{Backend, BackendLink};
use crate::error::AssociationError;
use crate::peer::status::Grace;

/// So long the failure detector takes to find a connection on a LAN silent.
const SILENT_AFTER: Duration = Duration::from_millis(500);

impl<B: Backend> Driver<B> {
    /// A dial begins. It has a grace of its own unless the peer was found unreachable lately. One that has just left may be restarting.
    pub(super) fn renew_grace(&mut self) {
        let status = self.peer.status();
        let may_be_there =
            status.unreachable.is_none() || status.is_outdated() || status.has_just_left;
        if self.active.is_none() && may_be_there {
            self.reachability.grace = Some(self.grace(Instant::now(), self.handshake_limit()));
        }
    }

    /// Makes the peer unreachable if the port of the active link is closed.
    pub(super) fn check_rejection(&mut self) {
        let is_known = self.peer.status().is_link_rejected();
        let Some(since) = self.rejected_since().filter(|_| !is_known) else { return };
        let was_silent = self.is_silent();
        let fail_fast = if was_silent { Duration::ZERO } else { SILENT_AFTER };
        self.reachability.grace = Some(self.grace(since, fail_fast));
        self.reachability.awaits_redial |= !was_silent;
        self.set_unreachable(AssociationError::PortClosed);
    }

    pub(super) fn rejected_since(&self) -> Option<Instant> {
        self.active.as_ref()?.link().rejected_since().map(Instant::from_std)
    }

    /// Call this whenever the peer's reachability has changed.
    pub(super) fn hold_tells_if_rejected(&self) {
        let is_rejected = self.peer.status().is_link_rejected();
        self.peer.lanes.iter().for_each(|lane| lane.set_paused(is_rejected));
    }

    /// Whether a call waits in its grace. The peer is then dialled at each tick, as a dial to a silent peer repeats its packets.
    pub(super) fn is_grace_awaited(&self) -> bool {
        self.peer.is_link_awaited() && self.peer.status().grace_end(|grace| grace.dial).is_some()
    }

    fn grace(&self, since: Instant, fail_fast: Duration) -> Grace {
        Grace { fail_fast: since + fail_fast, dial: since + self.node.config.dial_timeout }
    }
}
