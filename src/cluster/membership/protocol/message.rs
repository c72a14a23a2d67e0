//! [`Message`]: what members and outsiders say to each other. docs/wire.md specifies it.
//!
//! The names of all fields and variants are on the wire. A receiver skips a field that it does not know, and takes such a variant for
//! `Unknown`. So a later release can add either, and still run beside this one.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::acceptor::{Acceptor, Ballot, Proposal};
use super::view::{Offer, Position, Record, View};
use super::{ProcessId, Time};
use crate::cluster::entities::Handover;
use crate::cluster::entities::term::Term;
use crate::wire::address::Address;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(super) from: ProcessId,
    /// Of the sender's view.
    pub(super) position: Option<Position>,
    pub(super) body: Body,
}

impl Message {
    pub(crate) fn is_ping(&self) -> bool {
        matches!(self.body, Body::Ping(_))
    }

    /// Whether it can help to choose a view, or show one that its sender has chosen.
    pub(crate) fn is_vote(&self) -> bool {
        matches!(self.body, Body::Paxos(_) | Body::View(_) | Body::Farewell(_))
    }

    pub(crate) fn is_handover(&self) -> bool {
        matches!(self.body, Body::Handover { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Body {
    Ping(Ping),
    Ack(Ack),
    /// Asks for the receiver's view.
    Fetch,
    View(View),
    Paxos(Paxos),
    Farewell(Box<Farewell>),
    Handover {
        handover: Handover,
        /// Whether the sender waits for the receiver's.
        is_request: bool,
    },
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Ping {
    pub(super) sent: Time,
    pub(super) intent: Intent,
    /// The members that an operator has downed.
    pub(super) condemned: Vec<ProcessId>,
    /// The sender's, while its entry in the view has another.
    pub(super) offer: Option<Offer>,
    /// The term of the sender's view, while its cluster gives way to another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) yielded_term: Option<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Intent {
    /// The sender knows no cluster.
    Discover(Box<Joiner>),
    /// It has a view without itself, and tries whether it reaches the voters.
    Observe,
    /// It does, and asks to join.
    Join(Box<Record>),
    Stay,
    Leave,
    /// It has stopped its work, and asks to be removed.
    Exit,
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Ack {
    pub(super) to: ProcessId,
    /// As in the ping.
    pub(super) sent: Time,
    pub(super) standing: Standing,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Standing {
    Joiner(Box<Joiner>),
    /// The sender is in no cluster, but knows of one.
    Observer,
    Member(Report),
    #[serde(other)]
    Unknown,
}

/// The members whose ping the sender misses.
pub(super) type Silences = BTreeMap<ProcessId, Silence>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Silence {
    /// Since the member may last have had the sender's support.
    pub(super) length: Duration,
    /// Whether it has missed enough pings to lose its vote. `length` cannot tell, because a new view may shorten it.
    pub(super) is_suspicious: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Report {
    /// Whether this acknowledgement counts for the receiver's lease.
    pub(super) supports: bool,
    /// Whether the sender has taken part in a round that has yet to choose a view.
    pub(super) awaits_view: bool,
    /// How many members it reaches, itself included. 0 before its first lease, and for a receiver in its own cluster.
    pub(super) reach: u32,
    pub(super) silences: Silences,
    /// That of the sender's view, for a receiver in another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) other_term: Option<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Joiner {
    pub(super) record: Record,
    pub(super) is_seed: bool,
    /// Whether it could found a cluster.
    pub(super) is_ready: bool,
    /// The lowest ready joiner that it hears.
    pub(super) backs: Option<ProcessId>,
    /// The lowest seed that it hears. Seekers with different DNS answers meet there.
    pub(super) lowest: Option<Address>,
    pub(super) past: Past,
    /// Of each memory that it has found on its host.
    pub(super) last_votes: Vec<LastVote>,
    /// Of its previous process, if that was killed.
    pub(super) abstention: Option<Abstention>,
}

/// Says that a process has not voted on any view after this one. It is stored data too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Abstention {
    pub(super) process: ProcessId,
    pub(super) position: Position,
}

/// What a joiner remembers of the cluster of its previous process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Past {
    Nothing,
    /// The cluster may still run.
    CutOff,
    /// The cluster of this founder has ended.
    Ended {
        cluster: ProcessId,
    },
    #[serde(other)]
    Unknown,
}

/// Says that a process has ended in this view, and had accepted a successor with this ballot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct LastVote {
    pub(super) process: ProcessId,
    pub(super) position: Position,
    pub(super) accepted: Option<Ballot>,
}

/// A step towards the view after that of the message's position.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Paxos {
    Prepare(Ballot),
    Promise {
        ballot: Ballot,
        accepted: Option<Proposal>,
        silences: Silences,
        /// The sender's wall clock.
        clock: Term,
    },
    Accept(Proposal),
    Accepted(Ballot),
    /// The sender has promised this greater ballot.
    Refusal(Ballot),
    #[serde(other)]
    Unknown,
}

/// A member's last message. It has all that the member would promise, so the others can go on without its vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Farewell {
    /// `false` if it was downed.
    pub(super) has_left: bool,
    pub(super) view: View,
    pub(super) acceptor: Acceptor,
    pub(super) silences: Silences,
}
