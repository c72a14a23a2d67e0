//! [`Report`]: what a node tells an operator.

use std::collections::BTreeMap;

use atomr_cluster::MemberStatus;
use serde::{Deserialize, Serialize};

use crate::wire::address::Address;

/// A node's response to an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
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
    /// Set if the operator has asked for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entities: Option<EntityReport>,
}

/// Names an entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntityName {
    /// The name of its kind.
    pub kind: String,
    /// Empty for a singleton.
    pub key: String,
}

/// The entities on the responding node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntityReport {
    /// How many run, by the name of each kind that it hosts.
    pub live: BTreeMap<String, u64>,
    /// Of the entity that the operator has named.
    pub owner: Option<Address>,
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
