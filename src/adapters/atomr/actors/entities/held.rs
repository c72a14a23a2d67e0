//! [`Held`]: a message that waits on its sender's node for an owner.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use super::super::Inner;
use super::tag::AskTag;
use crate::node_state::memory::Charge;
use crate::peer::outbound::Ticket;
use crate::wire::frame::RemoteTellRef;

pub(super) struct Held {
    pub(super) manifest: String,
    pub(super) payload: Vec<u8>,
    pub(super) ask: Option<AskTag>,
    pub(super) since: Instant,
    pub(super) memory: Charge,
    _counted: Arc<()>,
    _delays_shutdown: watch::Receiver<()>,
}

impl Inner {
    pub(super) fn hold(&self, manifest: &str, payload: &[u8], ask: Option<AskTag>) -> Held {
        let bytes =
            Ticket::of(&RemoteTellRef { target_path: "", manifest, payload, sender_path: None })
                .bytes;
        Held {
            manifest: manifest.into(),
            payload: payload.into(),
            ask,
            since: Instant::now(),
            memory: self.local_messages.charge(bytes as u64),
            _counted: Arc::clone(&self.entities.router.held),
            _delays_shutdown: self.node.local_messages.subscribe(),
        }
    }
}
