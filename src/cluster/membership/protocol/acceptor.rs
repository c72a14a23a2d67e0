//! [`Acceptor`]: the ballots that a voter has promised and accepted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ProcessId;
use super::view::View;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Ballot {
    pub(super) round: u32,
    pub(super) proposer: ProcessId,
}

/// A next view, as the proposer of `ballot` asks the voters to accept it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Proposal {
    pub(super) ballot: Ballot,
    pub(super) view: View,
}

/// What a voter has committed itself to for the next view.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Acceptor {
    pub(super) promised: Option<Ballot>,
    pub(super) accepted: Option<Proposal>,
    /// The members that it has called silent in a promise.
    #[serde(skip)]
    pub(super) barred: BTreeSet<ProcessId>,
}

impl Acceptor {
    pub(super) fn supports(&self, member: ProcessId) -> bool {
        self.accepted.is_none() && !self.barred.contains(&member)
    }
}
