//! Rendezvous hashing. It is a format that docs/wire.md specifies: a change would move the keys in a rolling upgrade.

pub(crate) use crate::util::hash::hash;
use crate::util::hash::mix;

/// The members with the greatest weights own a key. Both are given as their hashes.
pub(crate) fn weight(key: u64, member: u64) -> u64 {
    mix(key ^ member)
}

/// The positions of the `count` least ranks, in their order.
pub(super) fn first(
    ranks: impl Iterator<Item = impl Ord>,
    count: usize,
) -> impl Iterator<Item = usize> {
    let mut ranks: Vec<_> = ranks.zip(0..).collect();
    if count < ranks.len() {
        ranks.select_nth_unstable(count);
        ranks.truncate(count);
    }
    ranks.sort_unstable();
    ranks.into_iter().map(|(_, position)| position)
}
