//! Rendezvous hashing. It is a format that docs/wire.md specifies: a change would move the keys in a rolling upgrade.

/// FNV-1a with 64 bits, and then [`mix`].
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, step))
}

/// The finalizer of SplitMix64.
fn mix(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The members with the greatest weights own a key. Both are given as their hashes.
pub(super) fn weight(key: u64, member: u64) -> u64 {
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
