//! Decides which of the peer's processes is its present one.
//!
//! A greater incarnation replaces the known one at once. A lower one is an old process, or a restart with the clock behind.
//! Only the absence of the known one tells them apart. So the lower one is refused at first, and this node dials the address.
//! If the known one has not connected within `gone_after`, or has said goodbye, the lower one succeeds it.

use std::collections::VecDeque;
use std::time::Instant;

use super::{AssociationMachine, Output, State};
use crate::error::AssociationError;
use crate::wire::address::Incarnation;
use crate::wire::control::Instance;

/// How many retired incarnations are remembered.
const RETIRED: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The greatest incarnation that has connected.
    pub(super) greatest: Option<Incarnation>,
    /// Processes that were quarantined, or replaced by a new greatest one. They never come back.
    retired: VecDeque<Incarnation>,
    /// From when the known incarnation counts as gone, unless it connects.
    pub(super) gone_at: Option<Instant>,
}

impl Succession {
    pub(super) fn is_retired(&self, incarnation: Incarnation) -> bool {
        self.retired.contains(&incarnation)
    }

    pub(super) fn retire(&mut self, incarnation: Incarnation) {
        self.retired.retain(|other| *other != incarnation);
        self.retired.truncate(RETIRED - 1);
        self.retired.push_front(incarnation);
    }
}

impl AssociationMachine {
    /// Keeps this process out even when its successor is gone.
    pub(crate) fn keep_out(&mut self, incarnation: Incarnation) {
        self.succession.retire(incarnation);
    }

    /// Notes the peer's present instance, and the greatest number of its dials.
    pub(super) fn see(&mut self, instance: Instance, attempt: u64) {
        let before = self.seen.replace((instance, attempt));
        if Some(instance.incarnation) > self.succession.greatest {
            self.succession.greatest = Some(instance.incarnation);
            if let Some((replaced, _)) = before {
                self.succession.retire(replaced.incarnation);
            }
        }
    }

    /// Whether this process may take the place of the known one. May start a dial to find that out.
    pub(super) fn check_succession(
        &mut self,
        now: Instant,
        instance: Instance,
        out: &mut Vec<Output>,
    ) -> Result<(), AssociationError> {
        let Some((known, _)) = self.seen else { return Ok(()) };
        let (claimed, known) = (instance.incarnation, known.incarnation);
        let is_barred = self.succession.is_retired(claimed);
        if claimed < known && (is_barred || !self.is_gone(now, out)) {
            return Err(AssociationError::Stale { claimed, known });
        }
        if claimed > known && is_barred {
            return Err(match self.succession.greatest {
                Some(known) if claimed < known => AssociationError::Stale { claimed, known },
                _ => AssociationError::Quarantined,
            });
        }
        Ok(())
    }

    fn is_gone(&mut self, now: Instant, out: &mut Vec<Output>) -> bool {
        if self.active().is_some() || matches!(self.state, State::Dialing { parked: Some(_), .. }) {
            return false;
        }
        if let Some(at) = self.succession.gone_at {
            return now >= at;
        }
        let at = now + self.timing.gone_after;
        self.succession.gone_at = Some(at);
        self.reconnect_until = self.reconnect_until.max(Some(at + self.timing.backoff_max));
        self.failures = 0;
        if matches!(self.state, State::Idle | State::Backoff { .. }) {
            self.dial(out);
        }
        false
    }
}
