//! [`Message`]: what members and outsiders say to each other. docs/wire.md specifies it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::acceptor::{Acceptor, Ballot};
use super::view::{Offer, Position, Record, View};
use super::{ProcessId, Time};
use crate::adapters::atomr::placement::Handover;
use crate::wire::address::Address;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(super) from: ProcessId,
    /// Of the sender's view.
    pub(super) position: Option<Position>,
    pub(super) body: Body,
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
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Ping {
    pub(super) sent: Time,
    pub(super) intent: Intent,
    /// The members that an operator has downed.
    pub(super) condemned: Vec<ProcessId>,
    /// The sender's, while its seat has another.
    pub(super) offer: Option<Offer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Intent {
    /// The sender knows no cluster.
    Seek(Box<Seeker>),
    /// It has a view without itself, and tries whether it reaches the voters.
    Visit,
    /// It does, and asks for a seat.
    Join(Box<Record>),
    Stay,
    Leave,
    /// It has stopped its work, and asks to be removed.
    Exit,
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
    Seeker(Box<Seeker>),
    /// The sender is in no cluster, but knows of one.
    Visitor,
    Member(Report),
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
    /// How many members it reaches, itself included. 0 before its first lease.
    pub(super) reach: u32,
    pub(super) silences: Silences,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Seeker {
    pub(super) record: Record,
    pub(super) is_seed: bool,
    /// Whether it could found a cluster.
    pub(super) is_ready: bool,
    /// The lowest ready seeker that it hears.
    pub(super) backs: Option<ProcessId>,
    /// The lowest seed that it hears. Seekers with different DNS answers meet there.
    pub(super) lowest: Option<Address>,
}

/// A step towards the view after that of the message's position.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Paxos {
    Prepare(Ballot),
    Promise {
        ballot: Ballot,
        accepted: Option<(Ballot, View)>,
        silences: Silences,
    },
    Accept(Ballot, View),
    Accepted(Ballot),
    /// The sender has promised this greater ballot.
    Refusal(Ballot),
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
