//! The node's memory for windows that have grown beyond their base size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the free bytes. Clones share them.
#[derive(Debug, Clone)]
pub(in crate::backend::quic) struct WindowBudget {
    free: Arc<AtomicU64>,
    /// What the streams of one connection hold, if they have one share together.
    connection: Option<Arc<AtomicU64>>,
}

/// One stream's part of the budget. Dropping it returns the bytes.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: WindowBudget,
    bytes: u64,
}

impl WindowBudget {
    pub(in crate::backend::quic) fn new(bytes: u64) -> Self {
        Self { free: Arc::new(bytes.into()), connection: None }
    }

    /// The same budget, of which one connection takes half at most, however many of its streams stall.
    pub(super) fn for_connection(&self) -> Self {
        Self { free: Arc::clone(&self.free), connection: Some(Arc::default()) }
    }

    pub(super) fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }
}

impl Reservation {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Shrinks to `wanted`, or grows towards it. It takes at most a quarter of what the others leave, so that streams which
    /// come later can grow too.
    pub(super) fn resize(&mut self, wanted: u64) {
        let held = self.bytes;
        let WindowBudget { free, connection } = &self.budget;
        let siblings = connection.as_ref().map_or(0, |all| all.load(Ordering::Relaxed) - held);
        let _ = free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| {
            self.bytes = wanted.min(held.max((free + held).saturating_sub(siblings) / 4));
            Some(free + held - self.bytes)
        });
        if let Some(all) = connection {
            all.fetch_add(self.bytes.wrapping_sub(held), Ordering::Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_connection_leaves_half_to_the_others() {
        let budget = WindowBudget::new(1600).for_connection();
        for _ in 0..2 {
            let mut all = [(); 100].map(|()| budget.reservation());
            all.iter_mut().for_each(|one| one.resize(u64::MAX));
            assert!((800..810).contains(&budget.free.load(Ordering::Relaxed)));
        }
    }

    #[test]
    fn reservations_stay_within_the_budget_and_return_to_it() {
        let budget = WindowBudget::new(1600);
        let mut all = [(); 100].map(|()| budget.reservation());
        all.iter_mut().for_each(|one| one.resize(u64::MAX));
        assert_eq!([all[0].bytes(), all[1].bytes()], [400, 300]);
        assert!(all.iter().map(Reservation::bytes).sum::<u64>() <= 1600);
        drop(all);
        assert_eq!(budget.free.load(Ordering::Relaxed), 1600);
    }
}
