//! Remembers quarantines after their peers are forgotten.

use std::collections::VecDeque;

use crate::util::sync::Mutex;
use crate::wire::address::{Address, Incarnation};

/// Which incarnation is refused at each address. The oldest entry comes first.
pub(crate) struct QuarantineList {
    /// How many addresses are remembered. Beyond that the oldest entry is dropped.
    limit: usize,
    known: Mutex<VecDeque<(Address, Incarnation)>>,
}

impl QuarantineList {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, known: Mutex::default() }
    }

    /// Remembers that the incarnation `life` is refused.
    pub(crate) fn put(&self, address: &Address, life: Incarnation) {
        let mut known = self.known.lock();
        known.retain(|(other, _)| other != address);
        known.push_back((address.clone(), life));
        if known.len() > self.limit {
            known.pop_front();
        }
    }

    /// Removes the entry for `address` and returns the refused incarnation. The peer is known again, and remembers
    /// its quarantine itself.
    pub(crate) fn take(&self, address: &Address) -> Option<Incarnation> {
        let mut known = self.known.lock();
        let at = known.iter().position(|(other, _)| other == address)?;
        known.remove(at).map(|(_, life)| life)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_entries_are_remembered() {
        let quarantined = QuarantineList::new(2);
        let address = |port| Address::new("test", "h", port).unwrap();
        for port in 1..=3 {
            quarantined.put(&address(port), Incarnation(port.into()));
        }
        assert_eq!(quarantined.take(&address(1)), None);
        quarantined.put(&address(2), Incarnation(9));
        quarantined.put(&address(4), Incarnation(4));
        assert_eq!(quarantined.take(&address(3)), None, "now the oldest entry");
        assert_eq!(quarantined.take(&address(2)), Some(Incarnation(9)));
        assert_eq!(quarantined.take(&address(2)), None, "taken");
        assert_eq!(quarantined.take(&address(4)), Some(Incarnation(4)));
        assert!(quarantined.known.lock().is_empty());
    }
}
