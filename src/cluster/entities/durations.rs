//! [`Durations`]: how long the handlers of a backlog take.
//!
//! Behind a lasting backlog, each ask comes up shortly before its deadline. If the entity began them all, nearly each reply would be late,
//! and the askers' retries would keep the backlog alive.

use std::time::Duration;

/// So many handlers count.
const RECENT: usize = 8;

/// Of the latest handlers since the mailbox was empty.
#[derive(Default)]
pub(super) struct Durations {
    micros: [u32; RECENT],
}

impl Durations {
    pub(super) fn push(&mut self, took: Duration) {
        self.micros.copy_within(..RECENT - 1, 1);
        self.micros[0] = took.as_micros().try_into().unwrap_or(u32::MAX);
    }

    /// The second longest, because one stall says nothing about the next handler. `None` if there is no backlog to judge by.
    pub(super) fn expected(&self) -> Option<Duration> {
        let mut sorted = self.micros;
        sorted.sort_unstable();
        Some(Duration::from_micros(sorted[RECENT - 2].into())).filter(|it| !it.is_zero())
    }
}
