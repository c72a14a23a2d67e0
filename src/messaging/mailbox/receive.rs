//! The receiving end: a tell waits until the node has memory for it, and is then deferred until its handler has run.

use std::sync::Arc;

use tokio::sync::futures::Notified;

use crate::messaging::sink::{Arrival, Obstacle, Undelivered};
use crate::node_state::memory::{Holder, SMALL_MESSAGE};
use crate::peer::inbound::deferred::Deferral;
use crate::peer::outbound::Ticket;
use crate::peer::outbound::outboxes::MIN_WINDOW_BYTES;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;

/// The messages that wait in one mailbox.
pub(crate) trait Backlog: Send + Sync + 'static {
    /// The sum of their [`bytes_in_mailbox`].
    fn bytes(&self) -> usize;

    /// Completes when messages have left after this call. A mailbox that nobody waits for notifies nobody, which would take a lock.
    fn shrunk(&self) -> Notified<'_>;
}

/// What `tell` takes of its sender's window, and of its receiver's memory.
pub(crate) fn bytes_in_mailbox(tell: &RemoteTellRef<'_>) -> usize {
    Ticket::bytes_of(tell)
}

impl<'a> Arrival<'a> {
    /// The node that has sent the tell.
    pub(crate) fn sender(self) -> &'a Address {
        self.peer.public_address()
    }

    /// The same for a receiver that keeps it with each message.
    pub(crate) fn shared_sender(self) -> Arc<Address> {
        Arc::clone(&self.peer.memory.address)
    }

    /// Fails if the lane has to wait until the node has memory for a message of so many `bytes` in this `mailbox`.
    pub(crate) fn check_memory(
        self,
        bytes: usize,
        mailbox: &Arc<impl Backlog>,
    ) -> Result<(), Undelivered> {
        let holder = &self.peer.memory.mailboxes;
        if has_memory(bytes, holder, &**mailbox) {
            return Ok(());
        }
        let holder = Arc::clone(holder);
        let mailbox = Arc::clone(mailbox);
        Err(Undelivered(Obstacle::NotYet(Box::pin(async move {
            let shrunk = mailbox.shrunk();
            let attempt = || has_memory(bytes, &holder, &*mailbox).then_some(());
            tokio::select! {
                biased;
                () = holder.wait_for(bytes as u64, attempt) => {}
                () = shrunk => {}
            }
        }))))
    }

    /// Lets the lane go on, while the sender waits for the tell's fate. Its `bytes` count in the node's memory until then.
    pub(crate) fn defer(self, bytes: usize) -> Deferral {
        let (number, deferred) = self.tells.next_deferred();
        deferred.defer(&self.peer.inbound, number, bytes, &self.peer.memory.mailboxes)
    }
}

fn has_memory(bytes: usize, holder: &Holder, mailbox: &impl Backlog) -> bool {
    if holder.held() == 0 || holder.has_room(bytes as u64) {
        return true;
    }
    // An actor that keeps up has not caused the shortage, and the others may be waiting for it.
    let keeps_up = mailbox.bytes() < MIN_WINDOW_BYTES;
    keeps_up && (bytes <= SMALL_MESSAGE || !holder.account().is_nearly_full())
}
