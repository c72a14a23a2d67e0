//! An operator's requests to a member. All but that for its status are calls, which the interceptor sees under their names.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use super::admission::Admission;
use super::listing::Listing;
use super::protocol::{Membership, Stage, Time};
use super::report::{EntityName, EntityReport, MemberReport, Report, word};
use crate::cluster::entities::Region;
use crate::error::HandlerExists;
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::typed::Method;
use crate::wire::address::Address;

pub(super) const MEMBERS: Method<(), Report, Denial> = Method::new("cluster-quic/members");
pub(super) const ENTITIES: Method<Option<EntityName>, Report, Denial> =
    Method::new("cluster-quic/entities");
pub(super) const DOWN: Method<Address, Report, Denial> = Method::new("cluster-quic/down");
pub(super) const FOUND: Method<(), Report, Denial> = Method::new("cluster-quic/found");

/// What an operator asks of a node that runs a [`Cluster`](super::Cluster).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Asks for the node's own status. Any peer may.
    Status,
    /// Also asks for its members.
    Members,
    /// Also asks for its entities of each kind, and for the owner of this one.
    Entities(Option<EntityName>),
    /// As [`Cluster::down`](super::Cluster::down).
    Down(Address),
    /// As [`Cluster::found`](super::Cluster::found).
    Found,
}

/// Why a request that has passed the interceptor gets no report.
#[derive(serde::Serialize, serde::Deserialize)]
pub(super) enum Denial {
    /// `ClusterBuilder::admit` refuses the caller.
    NotAdmitted,
    /// The membership has ended.
    #[serde(other)]
    Ended,
}

/// A request on its way to the membership's task.
pub(super) struct Order {
    pub(super) from: Address,
    pub(super) request: Request,
    pub(super) report: oneshot::Sender<Report>,
}

pub(super) fn serve(
    node: &ClusterTransport,
    admission: &Arc<Admission>,
    orders: mpsc::Sender<Order>,
) -> Result<(), HandlerExists> {
    // The check may hold the node, which owns these handlers.
    let admission = Arc::downgrade(admission);
    let handle = move |from: Peer, request| {
        let is_admitted = admission.upgrade().map(|admission| admission.passes_check(&from));
        let orders = orders.clone();
        async move {
            if is_admitted == Some(false) {
                return Err(Denial::NotAdmitted);
            }
            let (report, reported) = oneshot::channel();
            let order = Order { from: from.address().clone(), request, report };
            orders.send(order).await.map_err(|_| Denial::Ended)?;
            reported.await.map_err(|_| Denial::Ended)
        }
    };
    let on_members = handle.clone();
    MEMBERS.serve_own(node, move |from, ()| on_members(from, Request::Members))?;
    let on_entities = handle.clone();
    ENTITIES.serve_own(node, move |from, entity| on_entities(from, Request::Entities(entity)))?;
    let on_down = handle.clone();
    DOWN.serve_own(node, move |from, member| on_down(from, Request::Down(member)))?;
    FOUND.serve_own(node, move |from, ()| handle(from, Request::Found))
}

pub(super) fn respond(
    now: Time,
    request: &Request,
    membership: &mut Membership,
    listing: &Listing,
) -> Report {
    let status = match membership.stage {
        _ if !listing.has_joined => "joining",
        Stage::Member => "up",
        _ => "leaving",
    };
    let is_done = match request {
        Request::Status | Request::Members | Request::Entities(_) => status == "up",
        Request::Down(address) => match listing.members.get(address) {
            Some(listed) if status == "up" => {
                membership.down(now, listed.record.id);
                true
            }
            _ => false,
        },
        Request::Found => {
            membership.order_founding();
            membership.view.is_none()
        }
    };
    let mut report = Report {
        is_done,
        status: status.into(),
        waits_for: listing.obstacle.as_ref().map(ToString::to_string),
        view: None,
        members: Vec::new(),
        entities: None,
    };
    if *request != Request::Status {
        let mut members = Vec::from_iter(listing.members.values());
        members.sort_by_key(|listed| listed.member.up_number);
        report.view = membership.view.as_ref().map(|view| view.number);
        report.members.extend(members.into_iter().map(|listed| MemberReport {
            address: listed.record.address.clone(),
            status: word(listed.member.status).into(),
            is_reachable: listed.is_reachable,
            roles: listed.record.roles.clone(),
        }));
    }
    report
}

pub(super) fn count_entities(region: &Region, entity: Option<&EntityName>) -> EntityReport {
    let kinds = region.stats().kinds.into_iter();
    EntityReport {
        live: kinds.map(|kind| (kind.name.to_string(), kind.live)).collect(),
        // No entity has an invalid name or key.
        owner: entity.and_then(|entity| region.owner_of(&entity.kind, &entity.key).ok()?),
    }
}
