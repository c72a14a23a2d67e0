//! Describes a queue for the log.

use std::fmt;
use std::time::Duration;

use super::Queue;
use super::load::{Load, Phase};

/// The numbers on which a call was shed. The queue's own have changed by the time that the call wakes and logs.
pub(super) struct Shed {
    reason: Reason,
    in_flight: u32,
    waiting: usize,
}

pub(super) enum Reason {
    /// Its turn came with too little time left.
    TooLate { left: Duration, needed: Duration },
    /// Newer calls of an overloaded queue went first.
    Overtaken { waited: Duration },
}

impl<W> Queue<W> {
    pub(super) fn note_shed(&mut self, reason: Reason) {
        self.last_shed = Some(Shed { reason, in_flight: self.in_flight, waiting: self.len() });
    }
}

impl<W> fmt::Display for Queue<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this queue has {} in flight and {} waiting", self.in_flight, self.len())?;
        if !self.estimates.is_empty() {
            write!(f, "; calls take up to {:.1?}", self.estimates.longest())?;
        }
        match self.load {
            Load::Normal => {}
            Load::Suspect { .. } => f.write_str("; calls have missed their deadline")?,
            Load::Overloaded { phase: Phase::Shedding, .. } => write!(
                f,
                "; overloaded, so the newest go first and others are shed after {:.1?}",
                self.patience()
            )?,
            Load::Overloaded { .. } => f.write_str("; overloaded, with the shedding paused")?,
        }
        if self.probe.is_some() {
            f.write_str("; one call tests the estimate while the others wait")?;
        }
        if let Some(shed) = &self.last_shed {
            write!(f, "; {shed}")?;
        }
        write!(f, "{}", self.brake)
    }
}

impl fmt::Display for Shed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the latest call that was shed ")?;
        match self.reason {
            Reason::TooLate { left, needed } => {
                write!(f, "had {left:.1?} left and needed {needed:.1?}")?
            }
            Reason::Overtaken { waited } => write!(f, "was overtaken for {waited:.1?}")?,
        }
        write!(f, ", beside {} in flight and {} waiting", self.in_flight, self.waiting)
    }
}
