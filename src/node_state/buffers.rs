//! Sizes and reuses the buffers in which large messages arrive.
//!
//! An allocator returns large blocks to the system, so each new one costs a page fault for every 4 KiB.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

use crate::util::sync::Mutex;
use crate::wire::frame::{CHUNK, CREDIT};

/// The most bytes that a node keeps for reuse.
pub(crate) const MAX_KEPT: usize = 32 << 20;
/// Allocators reuse shorter blocks well, and a longer one would displace too many others.
const WORTH_KEEPING: std::ops::RangeInclusive<usize> = 128 << 10..=MAX_KEPT / 3;
/// A buffer is let go so long after its latest message began.
const LIFETIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Buffers {
    /// Oldest first.
    kept: Mutex<VecDeque<Kept>>,
    limit: usize,
}

/// An empty handle on a buffer, which is free when the application has dropped its message.
#[derive(Debug)]
struct Kept {
    handle: BytesMut,
    capacity: usize,
    since: Instant,
}

impl Buffers {
    /// Keeps up to `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        Self { kept: Mutex::default(), limit }
    }

    /// Lets `message` hold `needed` of its `len` bytes.
    ///
    /// A peer may announce much and send little. So this allocates at most [`CREDIT`] or twice `needed`. The last step is the exact
    /// length, and a reused buffer is at most a quarter longer.
    pub(crate) fn make_room(&self, message: &mut BytesMut, needed: usize, len: usize) {
        if message.capacity() >= needed.min(len) {
            return;
        }
        let is_kept = WORTH_KEEPING.contains(&len);
        let mut larger = is_kept.then(|| self.take(len)).flatten().unwrap_or_else(|| {
            let mut capacity = len;
            while capacity > CREDIT.max(2 * needed) {
                // Whole chunks, so that growing does not cut a read short.
                capacity = capacity.div_ceil(2).next_multiple_of(CHUNK);
            }
            let mut buffer = BytesMut::with_capacity(capacity);
            if is_kept && capacity == len {
                self.keep(buffer.split(), len);
            }
            buffer
        });
        larger.extend_from_slice(message);
        *message = larger;
    }

    /// A free buffer for `len` bytes. It prefers the latest, which may still be in the processor's cache.
    fn take(&self, len: usize) -> Option<BytesMut> {
        let mut kept = self.kept.lock();
        let is_free = |kept: &mut Kept| {
            (len..=len + len / 4).contains(&kept.capacity) && kept.handle.try_reclaim(kept.capacity)
        };
        let index = kept.iter_mut().rposition(is_free)?;
        let Kept { mut handle, capacity, .. } = kept.remove(index)?;
        kept.push_back(Kept { handle: handle.split(), capacity, since: Instant::now() });
        Some(handle)
    }

    fn keep(&self, handle: BytesMut, capacity: usize) {
        let mut kept = self.kept.lock();
        kept.push_back(Kept { handle, capacity, since: Instant::now() });
        while kept.iter().map(|kept| kept.capacity).sum::<usize>() > self.limit {
            kept.pop_front();
        }
    }

    /// Lets go of the buffers that no message has needed lately.
    pub(crate) fn expire(&self, now: Instant) {
        self.kept.lock().retain(|kept| now.duration_since(kept.since) < LIFETIME);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1 << 20;

    fn receive(buffers: &Buffers, len: usize, byte: u8) -> BytesMut {
        let mut message = BytesMut::new();
        buffers.make_room(&mut message, len, len);
        message.resize(len, byte);
        message
    }

    proptest! {
        #[test]
        fn a_buffer_grows_with_what_has_arrived(len in 1..4 * MIB, read in 20_000..300_000_usize) {
            let (buffers, mut message) = (Buffers::new(MAX_KEPT), BytesMut::new());
            while message.len() < len {
                let needed = len.min(message.len() + read);
                buffers.make_room(&mut message, needed, len);
                prop_assert!((needed..=CREDIT.max(2 * needed)).contains(&message.capacity()));
                message.resize(needed, 7);
            }
            prop_assert_eq!(message.capacity(), len);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_buffer_is_reused_only_after_its_message_and_for_a_similar_length() {
        let buffers = Buffers::new(MAX_KEPT);
        let (first, second) = (receive(&buffers, MIB, 1).freeze(), receive(&buffers, MIB, 2));
        let (address, rest) = (first.as_ptr(), first.slice(MIB - 1..));
        drop(first);
        assert!(buffers.take(MIB).is_none(), "both are in use");
        assert_eq!((rest[0], second[0]), (1, 2));
        drop(rest);
        assert!(buffers.take(MIB / 2).is_none() && buffers.take(MIB + 1).is_none());
        assert_eq!(receive(&buffers, MIB - 100, 3).as_ptr(), address);
        buffers.expire(Instant::now() + LIFETIME);
        assert!(buffers.take(MIB).is_none());
    }

    #[tokio::test]
    async fn a_node_keeps_no_more_than_its_limit() {
        for limit in [0, 3] {
            let buffers = Buffers::new(limit * MIB);
            drop([0; 5].map(|_| receive(&buffers, MIB, 0)));
            assert_eq!([0; 5].map(|_| buffers.take(MIB)).iter().flatten().count(), limit);
        }
    }
}
