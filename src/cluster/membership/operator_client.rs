//! The operator's end: sends a [`Request`] to a member, and waits for its [`Report`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::timeout;

use super::content::Content;
use super::operator::{DOWN, Denial, ENTITIES, FOUND, MEMBERS, Request};
use super::report::Report;
use crate::error::CallError;
use crate::messaging::gossip::membership::MembershipReceiver;
use crate::payload::cbor;
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::typed::MethodError;
use crate::wire::address::Address;

/// Gossip may be lost, so a request for the status is repeated after this time.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Why a node has not responded to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoReport {
    /// Its interceptor has refused the call.
    #[error(
        "the node's interceptor must allow this client the call `{method}`, but has refused it: {reason}"
    )]
    Refused {
        /// The name of the call.
        method: &'static str,
        /// The interceptor's text.
        reason: String,
    },
    /// Its `ClusterBuilder::admit` has.
    #[error("the node's `ClusterBuilder::admit` refuses this client")]
    NotAdmitted,
    /// It has no membership.
    #[error("the node does not respond: it runs no `atomr::Cluster`, or is no member any more")]
    Silent,
    /// The call has failed in another way, and may have had its effect.
    #[error("{0}")]
    Failed(CallError),
}

/// Sends `request` from `client`, which must have no `Cluster`, to the node at `to`.
///
/// # Errors
/// [`NoReport`], at the latest after `limit`.
pub async fn operate(
    client: &ClusterTransport,
    to: &Address,
    request: &Request,
    limit: Duration,
) -> Result<Report, NoReport> {
    let call = match request {
        Request::Status => {
            return timeout(limit, status(client, to)).await.ok().flatten().ok_or(NoReport::Silent);
        }
        Request::Members => MEMBERS.call(client, to, &()),
        Request::Entities(entity) => ENTITIES.call(client, to, entity),
        Request::Down(member) => DOWN.call(client, to, member),
        Request::Found => FOUND.call(client, to, &()),
    };
    call.within(limit).await.map_err(|error| match error {
        MethodError::Application(Denial::NotAdmitted) => NoReport::NotAdmitted,
        MethodError::Application(Denial::Ended)
        | MethodError::Call { error: CallError::NoHandler, .. } => NoReport::Silent,
        MethodError::Call { method, error: CallError::Refused(reason), .. } => {
            NoReport::Refused { method, reason }
        }
        MethodError::Call { error, .. } => NoReport::Failed(error),
    })
}

async fn status(client: &ClusterTransport, to: &Address) -> Option<Report> {
    let received = Arc::new(FirstStatus(SetOnce::new()));
    client.set_membership(&received).ok()?;
    let peer = client.peer(to).ok()?;
    loop {
        Content::StatusRequest.send(&peer);
        if let Ok(report) = timeout(REPEAT_INTERVAL, received.0.wait()).await {
            return Some(report.clone());
        }
    }
}

struct FirstStatus(SetOnce<Report>);

impl MembershipReceiver for FirstStatus {
    fn on_message(&self, _: &Peer, payload: &[u8]) -> Result<(), String> {
        if let Content::Status(report) = cbor::decode(payload)? {
            let _ = self.0.set(report);
        }
        Ok(())
    }
}
