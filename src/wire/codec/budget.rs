//! Limits how deep a decoded value may nest, how many elements it may have, and how much memory they may take.
//! [`guard`](super::guard) counts while it decodes.

use std::cell::Cell;

use serde::de::Error;

use crate::wire::FrameError;

/// How many levels a value may nest. Each struct, tuple, enum, option, sequence and map is a level.
/// `serde_json` has the same limit. A recursive type takes one to three levels for each recursion.
pub(super) const MAX_DEPTH: usize = 128;

/// How many elements a value may have without a byte of their own, such as `()` or a struct without fields.
const FREE_ELEMENTS: usize = 1024;

/// What the rest of a value may still take.
pub(super) struct Budget {
    /// Elements of sequences, and entries of maps.
    elements: Cell<usize>,
    /// Bytes of memory for these elements.
    memory: Cell<usize>,
    refused: Cell<Option<FrameError>>,
}

impl Budget {
    /// The budget for a value whose encoding has `bytes` bytes, and whose decoded elements may take `memory`
    /// bytes.
    ///
    /// An honest value has no more elements than bytes, because each element takes at least one byte of its
    /// own. That is also true of an element that is itself a sequence: its length takes a byte.
    pub(super) fn new(bytes: usize, memory: usize) -> Self {
        Self {
            elements: Cell::new(bytes.saturating_add(FREE_ELEMENTS)),
            memory: Cell::new(memory),
            refused: Cell::new(None),
        }
    }

    /// Why this budget refused the value; `None` if it did not.
    pub(super) fn refusal(&self) -> Option<FrameError> {
        self.refused.take()
    }

    /// Takes `count` elements off the budget. Refuses them if their number is unknown.
    #[inline]
    pub(super) fn take_elements<E: Error>(&self, count: Option<usize>) -> Result<(), E> {
        take(&self.elements, count).ok_or_else(|| self.refuse(FrameError::TooManyElements))
    }

    /// Takes the memory for `count` values of `size` bytes each off the budget.
    #[inline]
    pub(super) fn take_memory<E: Error>(&self, count: usize, size: usize) -> Result<(), E> {
        let bytes = count.checked_mul(size);
        take(&self.memory, bytes).ok_or_else(|| self.refuse(FrameError::TooMuchMemory))
    }

    #[cold]
    pub(super) fn refuse<E: Error>(&self, refusal: FrameError) -> E {
        self.refused.set(Some(refusal));
        E::custom("refused")
    }
}

#[inline]
fn take(from: &Cell<usize>, amount: Option<usize>) -> Option<()> {
    from.get().checked_sub(amount?).map(|left| from.set(left))
}
