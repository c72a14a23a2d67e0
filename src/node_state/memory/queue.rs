//! Charges the tells in one queue to the node's account.

use std::sync::Arc;

use super::{Charge, Holder, SMALL_MESSAGE};

/// The charge is rounded down to a multiple of this many bytes. So most tiny tells do not touch the account, and a queue can hold
/// a few of them even when it is full.
const STEP: usize = SMALL_MESSAGE;

#[derive(Debug, Default)]
pub(crate) struct QueueMemory(Option<Charge>);

impl QueueMemory {
    /// By how many bytes the charge must grow if the queue is to hold `held`.
    #[inline]
    pub(crate) fn missing(&self, held: usize) -> u64 {
        rounded(held).saturating_sub(self.0.as_ref().map_or(0, Charge::bytes))
    }

    /// The queue now holds `held` bytes. `reserved` is the memory of its first tell, if this is it.
    #[inline]
    pub(crate) fn grow(&mut self, held: usize, reserved: Option<Charge>, holder: &Arc<Holder>) {
        if self.missing(held) > 0 {
            self.0
                .get_or_insert_with(|| reserved.unwrap_or_else(|| holder.charge(0)))
                .set(rounded(held));
        }
    }

    pub(crate) fn shrink(&mut self, held: usize) {
        self.0.take_if(|_| held < STEP);
        if let Some(charge) = &mut self.0 {
            charge.shrink_to(rounded(held));
        }
    }
}

fn rounded(held: usize) -> u64 {
    (held / STEP * STEP) as u64
}
