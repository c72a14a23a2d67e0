//! [`Heartbeat`]: the only message between members.
//!
//! It travels as a `GossipPdu::Status` whose vector clock has one key, which holds the encoded heartbeat. So it needs no
//! negotiation: atomr's daemon never merges the clock of a `Status`, and responds with its list of members.

use std::time::Duration;

use atomr_cluster::{GossipPdu, VectorClock};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::table::{Record, Silence};
use crate::wire::address::{Address, Incarnation};
use crate::wire::codec;
use crate::wire::frame::FrameError;

/// Begins the key. A later format gets a key of its own beside this one.
const PREFIX: &str = "cluster-quic/1:";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    pub(super) kind: Kind,
    /// For how long the sender of the ping had run when it sent it. The acknowledgement repeats this value.
    pub(super) stamp: Duration,
    pub(super) from: Incarnation,
    /// The process that the sender has last heard at the receiver's address. `seen` and an acknowledgement are only for that one.
    pub(super) to: Option<Incarnation>,
    /// The cluster whose table the sender has.
    pub(super) cluster: Option<ClusterId>,
    /// How many members the sender reaches, itself included. 0 if it is no member.
    pub(super) reach: u32,
    /// The version up to which the sender has the receiver's table.
    pub(super) seen: u64,
    /// `changes` leads from this version of the sender's table to `version`.
    pub(super) base: u64,
    pub(super) version: u64,
    pub(super) changes: Vec<(Record, Duration)>,
    /// The members that the sender cannot reach or has never heard. Once it is no member any more: all members.
    pub(super) silences: Vec<Silence>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Ping,
    Ack,
}

/// Tells clusters apart that were founded separately. It is the founder's incarnation, so an older cluster has a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ClusterId(pub(super) u64);

impl ClusterId {
    /// A cluster that atomr's daemons have founded.
    pub(super) const OF_DAEMONS: Self = Self(0);
}

impl Heartbeat {
    pub(super) fn encode(&self, from: &Address) -> Result<GossipPdu, FrameError> {
        let mut bytes = BytesMut::new();
        codec::encode(self, &mut bytes)?;
        let mut key = PREFIX.to_owned();
        BASE64.encode_string(bytes, &mut key);
        let version = VectorClock { versions: [(key, 1)].into() };
        Ok(GossipPdu::Status { from: from.to_string(), version })
    }

    /// `None` for the gossip of a daemon.
    pub(super) fn decode(pdu: &GossipPdu) -> Option<Result<Self, FrameError>> {
        let GossipPdu::Status { version, .. } = pdu else { return None };
        let text = version.versions.keys().find_map(|key| key.strip_prefix(PREFIX))?;
        let bytes = BASE64.decode(text).map_err(|error| FrameError::Decode(error.to_string()));
        Some(bytes.and_then(|bytes| codec::decode(&bytes)))
    }
}
