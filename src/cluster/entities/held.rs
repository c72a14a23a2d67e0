//! [`Held`]: a message that waits on its sender's node for an owner.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use super::Region;
use crate::messaging::mailbox::bytes_in_mailbox;
use crate::node_state::memory::Charge;
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::{AskHeader, Header, OwnerHeader};

pub(super) struct Held {
    pub(super) manifest: String,
    /// With an [`unaddressed`] header.
    pub(super) payload: Vec<u8>,
    pub(super) ask: Option<AskHeader>,
    pub(super) since: Instant,
    pub(super) memory: Charge,
    _counted: Arc<()>,
    _delays_shutdown: watch::Receiver<()>,
}

/// The header with which a message is encoded. A route overwrites it each time that it sends the message.
pub(super) fn unaddressed(ask: Option<AskHeader>) -> Header<'static> {
    Header { ask, owner: Some(OwnerHeader::default()), ..Header::default() }
}

impl Region {
    /// `payload` may have any header of a message to an entity.
    pub(super) fn hold(&self, manifest: &str, payload: &[u8]) -> Held {
        let (header, message) = Header::split(payload);
        let ask = header.and_then(|header| header.ask);
        let mut copy = Vec::with_capacity(payload.len());
        unaddressed(ask).encode(&mut copy);
        copy.extend_from_slice(message);
        let tell = RemoteTellRef { target_path: "", manifest, payload, sender_path: None };
        Held {
            manifest: manifest.into(),
            payload: copy,
            ask,
            since: Instant::now(),
            memory: self.actors.local_messages.charge(bytes_in_mailbox(&tell) as u64),
            _counted: Arc::clone(&self.router.held),
            _delays_shutdown: self.node.local_messages.subscribe(),
        }
    }
}
