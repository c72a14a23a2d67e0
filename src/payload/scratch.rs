//! [`Scratch`]: the buffer into which a message is encoded on its way into a queue.

use std::cell::Cell;
use std::ops::Deref;

use bytes::BytesMut;

use super::cbor;

/// A thread keeps no larger buffer.
const MAX_KEPT_BYTES: usize = 160 * 1024;

thread_local! {
    static KEPT: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// The thread keeps the memory for its next message.
pub(crate) struct Scratch(pub(crate) BytesMut);

impl Scratch {
    #[inline]
    pub(crate) fn new() -> Self {
        let kept = KEPT.try_with(Cell::take).ok().flatten();
        Self(kept.unwrap_or_else(|| BytesMut::with_capacity(cbor::SMALL)))
    }
}

impl Deref for Scratch {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Scratch {
    #[inline]
    fn drop(&mut self) {
        if self.0.capacity() <= MAX_KEPT_BYTES {
            self.0.clear();
            let _ = KEPT.try_with(|kept| kept.set(Some(std::mem::take(&mut self.0))));
        }
    }
}
