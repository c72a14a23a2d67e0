//! The connections that were replaced or released, and that calls and streams still use.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use crate::config::memory::CONNECTION_BYTES;
use crate::error::AssociationError;
use crate::node_state::memory::PeerMemory;

/// So many may always stay. One more ends the oldest, so that a hostile peer cannot pile up connections.
const MAX_REPLACED: usize = 3;

/// Ends a connection for this reason.
type End = oneshot::Sender<AssociationError>;

#[derive(Default)]
pub(super) struct Replaced {
    /// Those that a new certificate has replaced. Only the peer's share of the memory limits them.
    renewed: Vec<End>,
    /// Oldest first.
    others: VecDeque<End>,
}

impl Replaced {
    /// Returns what tells the connection to end.
    pub(super) fn add(
        &mut self,
        is_renewal: bool,
        memory: &PeerMemory,
    ) -> oneshot::Receiver<AssociationError> {
        self.renewed.retain(|end| !end.is_closed());
        self.others.retain(|end| !end.is_closed());
        let (end, ended) = oneshot::channel();
        // A connection is charged whether there is room or not, so an ordinary holder is asked for the share.
        let bytes = (self.renewed.len() as u64 + 1) * CONNECTION_BYTES;
        if is_renewal && memory.requests.has_room(bytes) {
            self.renewed.push(end);
        } else {
            self.others.push_back(end);
        }
        for oldest in self.others.drain(..self.others.len().saturating_sub(MAX_REPLACED)) {
            let _ = oldest.send(AssociationError::Superseded);
        }
        ended
    }

    pub(super) fn end_all(&mut self, reason: &AssociationError) {
        for end in self.renewed.drain(..).chain(self.others.drain(..)) {
            let _ = end.send(reason.clone());
        }
    }
}
