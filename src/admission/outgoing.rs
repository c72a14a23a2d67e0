//! [`OutgoingCall`]: what a call waits for on the node that makes it.

use std::sync::Arc;

use tokio::time::Instant;

use super::calls::{CallLimits, CallsOfName};
use super::held::Held;
use super::permits::Permit;
use crate::error::{CallError, Limit};
use crate::node_state::decisions::log_decision;
use crate::wire::bidi::Tier;
use crate::wire::call::Priority;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

/// A call that this node makes.
pub(crate) struct OutgoingCall {
    /// Set from its admission until it is sent.
    pub(crate) request: Option<Held>,
    pub(crate) tier: Tier,
    pub(crate) deadline: Instant,
    pub(crate) priority: Option<Priority>,
    /// The limit behind a `TooMany` now.
    pub(crate) limit: Limit,
}

impl OutgoingCall {
    /// Waits for a permit, and for capacity if the request is large. Fails if the call is shed.
    pub(crate) async fn admit(
        &mut self,
        limits: &CallLimits,
        of_name: &Arc<CallsOfName>,
        request: Message,
    ) -> Result<Permit, CallError> {
        let large_since = (request.len() > CHUNK).then(Instant::now);
        let tier = self.tier;
        let log_wait = move || {
            log_decision!(
                peer = %limits.peer,
                method = &*of_name.name,
                state = limits.permits.describe(tier, Some(of_name.id)),
                "holding back an outgoing call"
            );
        };
        let permit =
            limits.permits.admit(tier, of_name.id, self.deadline, self.priority, log_wait).await;
        let permit = permit.ok_or(CallError::TooMany)?;
        if permit.is_spare() {
            self.tier = Tier::Spare;
        }
        self.limit = Limit::LargeRequests;
        let link_wait = large_since.map(|since| permit.queue_for_link(since, self.deadline));
        self.request = Some(limits.hold(self.tier, request, of_name, &permit).await);
        if link_wait.is_some_and(|wait| !wait.may_send()) {
            return Err(CallError::TooMany);
        }
        Ok(permit)
    }

    /// The peer cannot queue a call for which it has no memory. An excess call then waits here, and is sent again.
    pub(crate) fn copy_if_excess(&self, permit: &Permit) -> Option<Box<Message>> {
        let request = self.request.as_ref().filter(|_| permit.is_excess)?;
        Some(Box::new(request.message.clone()))
    }

    /// The peer has refused the `request` for lack of memory. Gives its `permit` up, and waits for another in its own `tier`.
    pub(crate) async fn admit_again(
        &mut self,
        limits: &CallLimits,
        of_name: &Arc<CallsOfName>,
        permit: Permit,
        tier: Tier,
        request: Box<Message>,
    ) -> Result<Permit, CallError> {
        permit.apply_brake();
        log_decision!(
            peer = %limits.peer,
            method = &*of_name.name,
            state = limits.permits.describe(tier, Some(of_name.id)),
            "an outgoing call waits again, because the peer has no memory for it"
        );
        drop(permit);
        // A call that has borrowed a spare permit would otherwise pass the brake.
        self.tier = tier;
        limits.permits.release_of_excess().await;
        self.admit(limits, of_name, *request).await
    }
}
