//! [`ShardedMap`]: a hash map for tables with an entry for each entity.
//!
//! A hash map that grows rehashes all its entries at once. With a million entries that takes 300 ms, and all who need the table's lock
//! wait, such as the task that sends a peer's gossip. Here only one shard grows or shrinks at a time.

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash};

use foldhash::HashMap;
use foldhash::fast::RandomState;

const SHARDS: usize = 256;

/// A map with up to so many entries has only one shard.
const MAX_UNSHARDED_ENTRIES: usize = 4096;

#[derive(Debug)]
pub(crate) struct ShardedMap<K, V> {
    /// One, or [`SHARDS`].
    shards: Vec<HashMap<K, V>>,
    /// Chooses the shard.
    hasher: RandomState,
    len: usize,
}

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        Self { shards: vec_of_maps(1), hasher: RandomState::default(), len: 0 }
    }
}

fn vec_of_maps<K, V>(count: usize) -> Vec<HashMap<K, V>> {
    std::iter::repeat_with(HashMap::default).take(count).collect()
}

impl<K: Hash + Eq, V> ShardedMap<K, V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.shards.iter().flat_map(HashMap::values)
    }

    pub(crate) fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.shards[self.index(key)].get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let index = self.index(key);
        self.shards[index].get_mut(key)
    }

    /// The value of `key`, which `make` gives if there is none.
    pub(crate) fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        if self.len >= MAX_UNSHARDED_ENTRIES && self.shards.len() == 1 {
            self.split();
        }
        let index = self.index(&key);
        self.shards[index].entry(key).or_insert_with(|| {
            self.len += 1;
            make()
        })
    }

    /// Also frees the memory that the map no longer needs.
    pub(crate) fn remove(&mut self, key: &K) {
        let index = self.index(key);
        let shard = &mut self.shards[index];
        self.len -= usize::from(shard.remove(key).is_some());
        if shard.len() < shard.capacity() / 8 {
            shard.shrink_to(2 * shard.len());
        }
        if self.len == 0 && self.shards.len() > 1 {
            *self = Self::default();
        }
    }

    /// If the shard of `key` would have to grow for it, drops the values there that are no longer `in_use`.
    pub(crate) fn prune_for(&mut self, key: &K, in_use: impl Fn(&V) -> bool) {
        let index = self.index(key);
        let shard = &mut self.shards[index];
        let before = shard.len();
        if before == shard.capacity() {
            shard.retain(|_, value| in_use(value));
            let kept = shard.len();
            // Room for as many again, so that the next pruning is paid for by the insertions before it.
            shard.shrink_to(2 * kept);
            shard.reserve(kept);
            self.len -= before - kept;
        }
    }

    #[inline]
    fn index(&self, key: &(impl Hash + ?Sized)) -> usize {
        if self.shards.len() == 1 { 0 } else { self.hasher.hash_one(key) as usize % SHARDS }
    }

    #[cold]
    fn split(&mut self) {
        let unsharded = std::mem::replace(&mut self.shards, vec_of_maps(SHARDS));
        for (key, value) in unsharded.into_iter().flatten() {
            let index = self.index(&key);
            self.shards[index].insert(key, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: usize = 100_000;

    fn filled() -> ShardedMap<String, usize> {
        let mut map = ShardedMap::default();
        for n in 0..KEYS {
            map.get_or_insert_with(n.to_string(), || n);
        }
        map
    }

    fn capacity<K, V>(map: &ShardedMap<K, V>) -> usize {
        map.shards.iter().map(HashMap::capacity).sum()
    }

    #[test]
    fn finds_each_key_and_gives_all_memory_back() {
        let mut map = filled();
        assert_eq!(map.values().count(), KEYS);
        for n in 0..KEYS {
            let key = n.to_string();
            assert!(!map.is_empty());
            assert_eq!(map.get(key.as_str()), Some(&n));
            assert_eq!(*map.get_or_insert_with(key.clone(), || unreachable!()), n);
            map.remove(&key);
            assert_eq!(map.get_mut(&key), None);
        }
        assert!(map.is_empty());
        assert_eq!((map.shards.len(), capacity(&map)), (1, 0));
    }

    #[test]
    fn growth_moves_only_a_small_part_of_the_entries() {
        assert!(filled().shards.iter().all(|shard| shard.len() < KEYS / 100));
    }

    #[test]
    fn pruning_keeps_what_is_in_use_and_bounds_the_rest() {
        let in_use = |n: &usize| n.is_multiple_of(20);
        let mut map = ShardedMap::default();
        for n in 0..KEYS {
            map.prune_for(&n, in_use);
            map.get_or_insert_with(n, || n);
        }
        assert!((0..KEYS).filter(in_use).all(|n| map.get(&n) == Some(&n)));
        assert_eq!(map.values().count(), map.len);
        assert!(capacity(&map) < KEYS / 4);
    }
}
