//! Grants the credit and the larger windows that the peer requests, and adds them up.

use std::collections::BTreeMap;
use std::sync::Weak;

use super::credit::MAX_CREDIT;
use super::state::Drained;
use crate::node_state::memory::{Charge, PeerMemory};
use crate::wire::flow::Message;

/// How many requests may wait for their streams. One for a stream that has ended waits until others push it out.
const MAX_EARLY: usize = 256;

#[derive(Default)]
pub(super) struct Grants {
    /// The streams that are being read, each with its extra window.
    streams: BTreeMap<u64, (Weak<dyn Drained>, u64)>,
    /// Requests for streams that are not being read yet.
    early: BTreeMap<u64, u64>,
    extra: u64,
    /// How many bytes of credit the peer may spend since the connection began.
    credit_limit: u64,
    /// Those of them that are unspent or in flight.
    credit: Option<Charge>,
}

impl Grants {
    /// Applies a [`Message::CreditRequest`], and returns the response.
    pub(super) fn give_credit(
        &mut self,
        memory: &PeerMemory,
        settled: u64,
        wanted: u64,
    ) -> Option<Message> {
        let credit = self.credit.get_or_insert_with(|| memory.read_ahead.charge(0));
        credit.shrink_to(self.credit_limit.saturating_sub(settled));
        credit.grow_towards(wanted.saturating_sub(settled).min(MAX_CREDIT));
        self.credit_limit = settled + credit.bytes();
        (wanted > 0).then_some(Message::Credit { wanted, limit: self.credit_limit })
    }

    pub(super) fn credit_bytes(&self) -> u64 {
        self.credit.as_ref().map_or(0, Charge::bytes)
    }

    /// The connection has ended, but its streams may be kept for long.
    pub(super) fn cancel_credit(&mut self) {
        self.credit = None;
    }

    pub(super) fn insert(&mut self, id: u64, stream: Weak<dyn Drained>) -> Option<Message> {
        self.streams.insert(id, (stream, 0));
        let wanted = self.early.remove(&id)?;
        self.request(id, wanted)
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.extra -= self.streams.remove(&id).map_or(0, |(_, extra)| extra);
    }

    pub(super) fn request(&mut self, id: u64, wanted: u64) -> Option<Message> {
        let Some((stream, granted)) = self.streams.get_mut(&id) else {
            if self.early.len() == MAX_EARLY {
                // Lanes have the lowest ids and live longest. Bit 1 of an id marks them.
                let oldest = self.early.keys().copied().find(|id| id & 2 == 0)?;
                self.early.remove(&oldest);
            }
            self.early.insert(id, wanted);
            return None;
        };
        let extra = stream.upgrade()?.resize(wanted);
        self.extra = self.extra + extra - std::mem::replace(granted, extra);
        Some(Message::Grant { stream: id, extra })
    }

    /// QUIC's connection window, if the base windows add up to `base`. It never blocks a peer that keeps to its windows. It
    /// bounds what another could park behind a gap, where no window is checked.
    pub(super) fn connection_window(&self, base: u64) -> u64 {
        // quinn withholds up to an eighth.
        (base + self.extra + self.credit_bytes()).div_ceil(7) * 8
    }
}
