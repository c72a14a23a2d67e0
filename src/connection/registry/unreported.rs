//! Remembers the lost tells that no flush has reported, after their peers are forgotten.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use crate::util::sync::Mutex;
use crate::wire::address::Address;

/// How many addresses are remembered. They take 1 MiB.
const LIMIT: usize = 65_536;

#[derive(Default)]
pub(crate) struct Unreported {
    /// A hash stands for each address, which may have 500 bytes.
    hasher: RandomState,
    /// Each hash with its number of tells, the oldest first.
    losses: Mutex<VecDeque<(u64, u64)>>,
}

impl Unreported {
    /// Remembers that `tells` to a peer that is forgotten now are unreported.
    pub(crate) fn put(&self, address: &Address, tells: u64) {
        if tells == 0 {
            return;
        }
        let mut losses = self.losses.lock();
        if losses.len() == LIMIT {
            losses.pop_front();
        }
        losses.push_back((self.hasher.hash_one(address), tells));
    }

    /// Removes the number for `address` and returns it. The peer is known again, and remembers it itself.
    pub(crate) fn take(&self, address: &Address) -> u64 {
        let hash = self.hasher.hash_one(address);
        let mut losses = self.losses.lock();
        let at = losses.iter().rposition(|(other, _)| *other == hash);
        at.and_then(|at| losses.remove(at)).map_or(0, |(_, tells)| tells)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_loss_makes_way() {
        let unreported = Unreported::default();
        let address = |n| Address::new("test", format!("h{n}"), 1).unwrap();
        for n in 0..=LIMIT {
            unreported.put(&address(n), 7);
        }
        unreported.put(&address(LIMIT + 1), 0);
        assert_eq!([0, 1, 1, LIMIT].map(|n| unreported.take(&address(n))), [0, 7, 0, 7]);
    }
}
