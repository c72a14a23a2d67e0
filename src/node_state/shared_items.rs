//! [`SharedItems`]: lets the streams that send the same large item keep one copy of it.
//!
//! `ItemSender::send` does not borrow its item, so it cannot wait for memory before it encodes. Without this, a broadcast would take
//! the item's length for each stream.

use std::hash::BuildHasher;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::util::sync::Mutex;
use crate::wire::items::READ_BUFFER;

/// So many bytes at each end of a frame choose the one other frame that it is compared with.
const SAMPLE_BYTES: usize = 256;

/// The large frames that are not sent yet, by a hash of their length and their ends.
#[derive(Default)]
pub(crate) struct SharedItems(Mutex<foldhash::HashMap<u64, Weak<Bytes>>>);

struct Owner(Arc<Bytes>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl SharedItems {
    /// Returns the same bytes as `frame`, in the buffer of an equal frame if there is one.
    pub(crate) fn share(&self, frame: Bytes) -> Bytes {
        let len = frame.len();
        if len < READ_BUFFER {
            return frame;
        }
        let sample = (len, &frame[..SAMPLE_BYTES], &frame[len - SAMPLE_BYTES..]);
        let key = foldhash::fast::FixedState::default().hash_one(sample);
        let similar = self.0.lock().get(&key).and_then(Weak::upgrade);
        if let Some(similar) = similar
            && *similar == frame
        {
            return Bytes::from_owner(Owner(similar));
        }
        let frame = Arc::new(frame);
        let mut frames = self.0.lock();
        if frames.len() == frames.capacity() {
            frames.retain(|_, frame| frame.strong_count() > 0);
            let len = frames.len();
            frames.reserve(len);
        }
        frames.insert(key, Arc::downgrade(&frame));
        Bytes::from_owner(Owner(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_frames_share_a_buffer() {
        let items = SharedItems::default();
        let frame = |middle| {
            let mut frame = vec![0; 2 * READ_BUFFER];
            frame[READ_BUFFER] = middle;
            Bytes::from(frame)
        };
        let [first, equal, other] = [1, 1, 2].map(|middle| items.share(frame(middle)));
        assert_eq!(first.as_ptr(), equal.as_ptr());
        assert_eq!((equal, other), (frame(1), frame(2)));
    }
}
