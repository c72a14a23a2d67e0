//! Asks whoever listens at a socket address for its advertised address, and responds to that request.
//!
//! The request is a hello to [`Address::any`]. It makes no association.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::backend::{Backend, BackendLink, Flow, LocalPort, Route};
use crate::connection::hello::{self, close_on_drop};
use crate::connection::hub::Hub;
use crate::error::AssociationError;
use crate::node_state::NodeState;
use crate::util::standby::time::timeout;
use crate::util::tasks::{BoxFuture, after, has_passed, until};
use crate::wire::address::{Address, Incarnation};
use crate::wire::control::Control;

/// A repeated request tries so many spare ports. With one dead node in three, all of them lead to it in 1 % of the cases.
const SPARE_PORTS: usize = 4;

/// How long it waits for one port before it tries the next one as well.
const NEXT_PORT_AFTER: Duration = Duration::from_millis(100);

/// How long the other ports get at least after one has failed. A host does not report each packet to a closed port, and a
/// firewall may drop those of spare ports, so they may never fail.
const AFTER_CLOSED_PORT: Duration = Duration::from_millis(250);
const AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// A node that has responded, and whose certificate covers its address.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) address: Address,
    /// `None` for a seed that was not asked, because this node knows it already.
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) flow: Option<Flow>,
}

/// A node's backend, erased.
pub(crate) trait Discovery: Send + Sync {
    /// An address for each record of the seed's name.
    fn records(self: Arc<Self>, seed: Address) -> Pending<Vec<Address>>;

    fn identify(self: Arc<Self>, record: Address) -> Pending<Found>;

    /// See [`Backend::is_absent`].
    fn is_absent(&self, record: &Address) -> bool;

    /// Like [`identify`](Self::identify), but also from spare ports. A load balancer keeps leading the listening port to the node
    /// that it has once chosen, even if that is draining or dead.
    fn identify_again(self: Arc<Self>, name: Address) -> Pending<Found>;
}

pub(crate) type Pending<T> = BoxFuture<'static, Result<T, AssociationError>>;

impl<B: Backend> Discovery for Hub<B> {
    fn records(self: Arc<Self>, seed: Address) -> Pending<Vec<Address>> {
        Box::pin(async move { self.backend.records(&seed).await })
    }

    fn identify(self: Arc<Self>, record: Address) -> Pending<Found> {
        Box::pin(async move { identify_from(&self, &record, None).await })
    }

    fn is_absent(&self, record: &Address) -> bool {
        self.backend.is_absent(record)
    }

    fn identify_again(self: Arc<Self>, name: Address) -> Pending<Found> {
        Box::pin(async move { identify_from_several_ports(&self, &name).await })
    }
}

async fn identify_from<B: Backend>(
    hub: &Hub<B>,
    record: &Address,
    from: Option<LocalPort>,
) -> Result<Found, AssociationError> {
    let (node, mut route) = (&hub.node, Route { any_name: true, from, ..Route::default() });
    let mut link = hello::connect(node, &*hub.backend, record, &route).await?;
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
        link = hello::connect(node, &*hub.backend, record, &route).await.or(Err(refusal))?;
    }
}

/// Begins with the listening port, which may be the only one that a firewall permits. Returns the first error if no port works.
async fn identify_from_several_ports<B: Backend>(
    hub: &Hub<B>,
    name: &Address,
) -> Result<Found, AssociationError> {
    use AssociationError as E;
    let (began, limit) = (Instant::now(), hub.node.config.dial_timeout);
    let mut attempts = FuturesUnordered::from_iter([identify_from(hub, name, None)]);
    let (mut ports, mut first_error, mut give_up_at) = (Vec::new(), None, None);
    while !attempts.is_empty() && !has_passed(give_up_at) {
        let wake_at = give_up_at.into_iter().fold(after(NEXT_PORT_AFTER), Instant::min);
        match until(Some(wake_at), pin!(attempts.next())).await.flatten() {
            Some(Ok(found)) => return Ok(found),
            // Another port would not help.
            Some(Err(error))
                if error.is_misconfiguration() || matches!(error, E::Resolve { .. }) =>
            {
                return Err(error);
            }
            Some(Err(error)) if first_error.is_none() => {
                let least = if error == E::PortClosed { AFTER_CLOSED_PORT } else { AFTER_REFUSAL };
                give_up_at = Some(after(least.max(began.elapsed())).min(began + limit));
                first_error = Some(error);
            }
            Some(Err(_)) | None => {}
        }
        if ports.len() < SPARE_PORTS
            && let Some(port) = hub.backend.spare_port(&ports)
        {
            attempts.push(identify_from(hub, name, Some(Arc::clone(&port))));
            ports.push(port);
        }
    }
    Err(first_error.unwrap_or(E::NoAnswer(limit)))
}

async fn ask(node: &NodeState, link: &impl BackendLink) -> Result<Found, AssociationError> {
    let _open = close_on_drop(link);
    let (accepted, ..) = hello::exchange(node, link, hello::plain(node, Address::any())).await?;
    let (address, incarnation) = (accepted.address, Some(accepted.instance.incarnation));
    link.may_claim(&address)?;
    let flow = link.info().remote.map(|to| Flow { from: link.spare_port(), to });
    Ok(Found { address, incarnation, flow })
}

/// Tells the node at `to` this node's address, and waits until it closes the link.
pub(super) async fn respond(node: &NodeState, link: &impl BackendLink, to: Address) {
    let _open = close_on_drop(link);
    let response = async {
        let _lane = hello::open_control(link, &Control::Accepted(hello::plain(node, to))).await;
        link.closed().await
    };
    let _ = timeout(node.config.dial_timeout, response).await;
}
