//! Carries a membership's [`Content`] in atomr's gossip: as a `Status` whose vector clock has one key, which holds the encoded message.
//!
//! A daemon responds to a `Status` with its members, and so does an older release. That shows that the peer is one of those.

use atomr_cluster::{GossipPdu, VectorClock};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::operator::{Report, Request};
use super::protocol::Message;
use crate::wire::address::Address;
use crate::wire::codec;
use crate::wire::frame::FrameError;

const PREFIX: &str = "cluster-quic/2:";

#[derive(Serialize, Deserialize)]
pub(super) enum Content {
    Protocol(Message),
    Request(Request),
    Report(Report),
}

pub(super) fn wrap(from: &Address, content: &Content) -> Result<GossipPdu, FrameError> {
    let mut bytes = BytesMut::new();
    codec::encode(content, &mut bytes)?;
    let mut key = PREFIX.to_owned();
    BASE64.encode_string(bytes, &mut key);
    let version = VectorClock { versions: [(key, 1)].into() };
    Ok(GossipPdu::Status { from: from.to_string(), version })
}

/// `None` for other gossip.
pub(super) fn unwrap(pdu: &GossipPdu) -> Option<Result<Content, FrameError>> {
    let GossipPdu::Status { version, .. } = pdu else { return None };
    let text = version.versions.keys().find_map(|key| key.strip_prefix(PREFIX))?;
    let bytes = BASE64.decode(text).map_err(|error| FrameError::Decode(error.to_string()));
    Some(bytes.and_then(|bytes| codec::decode(&bytes)))
}
