//! [`TestNetwork`]: lets a cluster on the in-process network begin at once, because tests there often run on the real clock.
//!
//! Elsewhere a joiner has to wait for a cluster to show itself. Here the network knows whether there is one.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::protocol::Membership;
use crate::config::seeded::Machines;
use crate::node_state::NodeState;
use crate::util::standby::time::sleep_until;
use crate::util::tasks::after;

/// A node ticks so often until it is a member, but only for its first seconds.
const QUICK_TICK: Duration = Duration::from_millis(5);
const QUICK_FOR: Duration = Duration::from_secs(2);

pub(super) struct TestNetwork {
    /// `None` on any other network. A simulation keeps the times of production.
    machines: Option<Arc<Machines>>,
    /// Set while this process is in a view.
    counted: Option<Arc<()>>,
    quick_until: Instant,
}

impl TestNetwork {
    pub(super) fn of(node: &NodeState) -> Self {
        let machines = node.config.machines.clone().filter(|_| node.config.hosts.is_none());
        Self { machines, counted: None, quick_until: after(QUICK_FOR) }
    }

    /// Whether it is certain that no cluster exists.
    pub(super) fn has_no_member(&self) -> bool {
        self.machines.as_ref().is_some_and(|machines| Arc::strong_count(&machines.members) == 1)
    }

    /// Call this after each step of the membership.
    pub(super) fn follow(&mut self, membership: &Membership) {
        let machines = self.machines.as_ref().filter(|_| membership.is_in_view());
        self.counted = machines.map(|machines| Arc::clone(&machines.members));
    }

    /// Returns when a tick is due before the next heartbeat.
    pub(super) fn quick_tick(&self, membership: &Membership) -> impl Future<Output = ()> + use<> {
        let is_quick = membership.lease_end.is_none()
            && self.machines.is_some()
            && Instant::now() < self.quick_until;
        async move { if is_quick { sleep_until(after(QUICK_TICK)).await } else { pending().await } }
    }
}
