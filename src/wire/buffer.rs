//! How the buffer of a message grows while the message arrives.

use bytes::BytesMut;

use super::frame::PIECE;

const GROWTH_FACTOR: usize = 8;

/// The capacity for a message of `len` bytes, of which some have `arrived`.
///
/// A peer may announce much and send little, so it is at most a [`PIECE`], or about [`GROWTH_FACTOR`] times what has arrived. The
/// steps are fractions of `len`, because doubling would copy and allocate up to twice the message.
pub(crate) fn capacity_for(len: usize, arrived: usize) -> usize {
    let mut capacity = len;
    while capacity > PIECE && capacity / GROWTH_FACTOR > arrived {
        capacity /= GROWTH_FACTOR;
    }
    capacity
}

/// Gives `buffer` exactly this capacity. [`BytesMut::reserve`] may allocate up to twice as much.
pub(crate) fn reallocate(buffer: &mut BytesMut, capacity: usize) {
    let old = std::mem::replace(buffer, BytesMut::with_capacity(capacity));
    buffer.extend_from_slice(&old);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::MAX_FRAME;

    proptest! {
        #[test]
        fn growth_follows_what_has_arrived_and_copies_little(len in prop_oneof![1..4 * PIECE, 1..=MAX_FRAME]) {
            let (mut arrived, mut copied) = (0, 0);
            while arrived < len {
                let capacity = capacity_for(len, arrived);
                prop_assert!(arrived < capacity && capacity <= PIECE.max(8 * (arrived + 1)));
                (arrived, copied) = (capacity, copied + arrived);
            }
            prop_assert_eq!(arrived, len);
            prop_assert!(copied <= len / 7);
        }
    }
}
