//! An operator's requests to a member, and its responses. They travel as gossip, so they pass the same
//! [admission](super::admission) as the members' own messages, and no backlog holds them up.

use atomr_cluster::MemberStatus;
use serde::{Deserialize, Serialize};

use super::listing::Listing;
use super::protocol::{Membership, Stage, Time};
use crate::wire::address::Address;

/// What an operator asks of a node that runs a [`Cluster`](super::Cluster).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks for the node's own status. Any peer may.
    Status,
    /// Also asks for its members.
    Members,
    /// As [`Cluster::down`](super::Cluster::down).
    Down(Address),
    /// As [`Cluster::found`](super::Cluster::found).
    Found,
}

/// A node's response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The request.
    pub request: Request,
    /// Whether the node has done what it was asked. For a request that changes nothing: whether the node is up.
    pub is_done: bool,
    /// `joining`, `up` or `leaving`.
    pub status: String,
    /// What a node that is joining waits for.
    pub waits_for: Option<String>,
    /// The number of its view.
    pub view: Option<u64>,
    /// The oldest first.
    pub members: Vec<MemberReport>,
}

/// A member, as the responding node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Its address.
    pub address: Address,
    /// `up`, `leaving` or `down`.
    pub status: String,
    /// Whether it acknowledges the node's heartbeats.
    pub is_reachable: bool,
    /// Its roles.
    pub roles: Vec<String>,
}

pub(super) fn word(status: MemberStatus) -> &'static str {
    match status {
        MemberStatus::Up => "up",
        MemberStatus::Leaving => "leaving",
        _ => "down",
    }
}

pub(super) fn respond(
    now: Time,
    request: Request,
    membership: &mut Membership,
    listing: &Listing,
) -> Report {
    let status = match membership.stage {
        _ if !listing.has_joined => "joining",
        Stage::Member => "up",
        _ => "leaving",
    };
    let is_done = match &request {
        Request::Status | Request::Members => status == "up",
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
        request,
        is_done,
        status: status.into(),
        waits_for: None,
        view: None,
        members: Vec::new(),
    };
    report.waits_for = listing.obstacle.as_ref().map(ToString::to_string);
    if report.request != Request::Status {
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
