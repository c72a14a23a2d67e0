//! A SWIM packet, decoded so that the engine can edit it before foca sees it.

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, PostcardCodec};

use super::NodeId;

pub(super) struct Packet {
    pub(super) header: Header<NodeId>,
    /// What the sender says of other members.
    pub(super) updates: Vec<Member<NodeId>>,
}

impl Packet {
    /// `None` if it is malformed. This adapter sends no custom broadcasts, so nothing follows the updates.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let header = PostcardCodec.decode_header(&mut bytes).ok()?;
        let count = if bytes.is_empty() { 0 } else { bytes.try_get_u16().ok()? };
        let updates = (0..count).map(|_| PostcardCodec.decode_member(&mut bytes).ok());
        let updates = updates.collect::<Option<_>>()?;
        bytes.is_empty().then_some(Self { header, updates })
    }

    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        PostcardCodec.encode_header(&self.header, &mut bytes).ok()?;
        if !self.updates.is_empty() {
            bytes.put_u16(self.updates.len().try_into().ok()?);
        }
        for update in &self.updates {
            PostcardCodec.encode_member(update, &mut bytes).ok()?;
        }
        Some(bytes)
    }
}
