//! The memory budgets that lanes share: one for each peer, and one for the node.
//!
//! Every lane owns its first [`CHUNK`] bytes. For more, it reserves grants of [`CHUNK`] bytes, first from its
//! peer's budget and then from the node's. Each budget serves waiting senders in the order in which they came.
//!
//! One peer's backlog of tells stops growing once it is twice as large as the unused part of `node_budget`. It also stops at the peer's
//! share of the node's [memory](crate::node_state::memory).

use std::sync::Arc;

use super::CHUNK;
use super::byte_semaphore::{BytePermit, ByteSemaphore};
use crate::error::BudgetScope;
use crate::node_state::memory::Holder;

pub(crate) type Budget = ByteSemaphore<CHUNK>;

/// What all lanes to one peer may reserve together. The node's budget limits it too.
#[derive(Debug)]
pub(crate) struct PeerBudget {
    peer: Arc<Budget>,
    node: Arc<Budget>,
    pub(super) memory: Arc<Holder>,
}

/// Grants from both budgets. Dropping them gives them back.
#[derive(Debug)]
pub(crate) struct Reservation {
    peer: BytePermit<CHUNK>,
    node: BytePermit<CHUNK>,
}

impl PeerBudget {
    /// For lanes that belong to no node.
    pub(crate) fn new(bytes: usize, node: &Arc<Budget>) -> Self {
        Self::charged_to(&Holder::unlimited(), bytes, node)
    }

    pub(crate) fn charged_to(memory: &Arc<Holder>, bytes: usize, node: &Arc<Budget>) -> Self {
        Self {
            peer: Arc::new(Budget::new(bytes)),
            node: Arc::clone(node),
            memory: Arc::clone(memory),
        }
    }

    /// Whether the peer holds more than twice as much of the node's budget as is free. Then its backlogs must not grow. So however
    /// many peers do not drain, a part stays free for the others.
    pub(crate) fn is_over_share(&self) -> bool {
        self.peer.used() > self.node.free() * 2
    }

    /// Reserves capacity for `bytes`, or returns which budget is used up.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Result<Reservation, BudgetScope> {
        let peer = self.peer.try_acquire(bytes).ok_or(BudgetScope::Peer)?;
        let node = self.node.try_acquire(bytes).ok_or(BudgetScope::Node)?;
        Ok(Reservation { peer, node })
    }

    /// Waits for capacity for `bytes`. It asks the node's budget last. So a sender that waits for its peer's budget
    /// takes nothing from other peers.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        let peer = self.peer.acquire(bytes).await;
        let node = self.node.acquire(bytes).await;
        Reservation { peer, node }
    }

    /// Takes back grants of `bytes` that a lane has [kept](Reservation::keep).
    pub(crate) fn give_back(&self, bytes: usize) {
        self.peer.give_back(bytes);
        self.node.give_back(bytes);
    }
}

impl Reservation {
    /// Hands the grants to a lane, which must give them back with [`PeerBudget::give_back`]. Returns their
    /// bytes.
    pub(crate) fn keep(self) -> usize {
        self.peer.keep();
        self.node.keep()
    }
}
