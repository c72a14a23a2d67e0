//! The operator's end: sends a [`Request`] to a member, and waits for its [`Report`].

use std::time::Duration;

use atomr_cluster::GossipPdu;
use tokio::time::{sleep, timeout};

use super::envelope::{self, Content};
use super::operator::{Report, Request};
use crate::adapters::atomr::send_pdu;
use crate::messaging::sink::gossip_inbox;
use crate::transport::ClusterTransport;
use crate::wire::address::Address;

/// Gossip may be lost, and the first request may overtake the client's context. So a request is repeated after this time.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Why a node has not responded to a [`Request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoReport {
    /// It responds only to [`Request::Status`].
    #[error(
        "the node ignores this client, because its interceptor or `ClusterBuilder::admit` refuses it"
    )]
    Refused,
    /// It responds to nothing.
    #[error("the node does not respond: it runs no `atomr::Cluster`, or is no member any more")]
    Silent,
}

/// Sends `request` from `client`, which must have no gossip inbox, to the node at `to`.
///
/// # Errors
/// [`NoReport`], after `limit`.
pub async fn operate(
    client: &ClusterTransport,
    to: &Address,
    request: Request,
    limit: Duration,
) -> Result<Report, NoReport> {
    let (inbox, mut gossip) = gossip_inbox::<GossipPdu>(16);
    client.on_gossip(inbox).map_err(|_| NoReport::Silent)?;
    let repeat = async {
        loop {
            client.peer(to).iter().for_each(|peer| peer.core.send_context());
            for request in [request.clone(), Request::Status] {
                let pdu = envelope::wrap(client.address(), &Content::Request(request));
                pdu.iter().for_each(|pdu| send_pdu(client, to, pdu));
            }
            sleep(REPEAT_INTERVAL).await;
        }
    };
    let mut failure = NoReport::Silent;
    let report = async {
        while let Some(gossip) = gossip.recv().await {
            match envelope::unwrap(&gossip.message) {
                Some(Ok(Content::Report(report))) if report.request == request => {
                    return Some(report);
                }
                Some(Ok(Content::Report(_))) => failure = NoReport::Refused,
                _ => {}
            }
        }
        None
    };
    let report = tokio::select! {
        report = timeout(limit, report) => report.ok().flatten(),
        never = repeat => never,
    };
    report.ok_or(failure)
}
