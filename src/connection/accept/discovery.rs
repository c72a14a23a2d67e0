//! Asks whoever listens at a socket address for its advertised address, and responds to that request.
//!
//! The request is a hello to [`Address::any`]. It makes no association.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::timeout;

use crate::backend::{Backend, BackendLink, Route};
use crate::connection::hello::{self, CloseOnDrop};
use crate::connection::hub::Hub;
use crate::error::AssociationError;
use crate::node_state::NodeState;
use crate::util::tasks::BoxFuture;
use crate::wire::address::{Address, Incarnation};
use crate::wire::control::Control;

/// A node that has responded, and whose certificate covers its address.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) address: Address,
    /// Nodes of 0.1.0 do not say.
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) at: Option<SocketAddr>,
}

/// A node's backend, erased.
pub(crate) trait Discovery: Send + Sync {
    /// An address for each record of the seed's name.
    fn records(self: Arc<Self>, seed: Address) -> Pending<Vec<Address>>;

    fn identify(self: Arc<Self>, record: Address) -> Pending<Found>;
}

pub(crate) type Pending<T> = BoxFuture<'static, Result<T, AssociationError>>;

impl<B: Backend> Discovery for Hub<B> {
    fn records(self: Arc<Self>, seed: Address) -> Pending<Vec<Address>> {
        Box::pin(async move { self.backend.records(&seed).await })
    }

    fn identify(self: Arc<Self>, record: Address) -> Pending<Found> {
        Box::pin(async move {
            let (node, mut route) = (&self.node, Route { any_name: true, ..Route::default() });
            let mut link = hello::connect(node, &*self.backend, &record, &route).await?;
            // A name may have further records, such as that of a draining node's successor.
            loop {
                let remote = link.info().remote;
                let refusal = match ask(node, &link).await {
                    Ok(found) => return Ok(found),
                    Err(refusal) => refusal,
                };
                let Some(remote) = remote.filter(|remote| !route.refused.contains(remote)) else {
                    return Err(refusal);
                };
                route.refused.push(remote);
                link =
                    hello::connect(node, &*self.backend, &record, &route).await.or(Err(refusal))?;
            }
        })
    }
}

async fn ask(node: &NodeState, link: &impl BackendLink) -> Result<Found, AssociationError> {
    let _open = CloseOnDrop::new(link);
    let (address, incarnation) =
        match hello::exchange(node, link, hello::plain(node, Address::any())).await {
            Ok((accepted, ..)) => (accepted.address, Some(accepted.instance.incarnation)),
            Err(error) => (named_in_refusal(&error).ok_or(error)?, None),
        };
    link.may_claim(&address)?;
    Ok(Found { address, incarnation, at: link.info().remote })
}

/// A node of 0.1.0 refuses the request, and gives its address as the reason.
fn named_in_refusal(error: &AssociationError) -> Option<Address> {
    let AssociationError::Claim(reason) = error else { return None };
    reason.split_once(&format!("dialled as {}, but this is ", Address::any()))?.1.parse().ok()
}

/// Tells the node at `to` this node's address, and waits until it closes the link.
pub(super) async fn respond(node: &NodeState, link: &impl BackendLink, to: Address) {
    let _open = CloseOnDrop::new(link);
    let response = async {
        let _lane = hello::open_control(link, &Control::Accepted(hello::plain(node, to))).await;
        link.closed().await
    };
    let _ = timeout(node.config.dial_timeout, response).await;
}
