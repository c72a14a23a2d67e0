//! Decides when changed identity files are used. Time is an argument.

use std::time::{Duration, Instant};

/// How long a content must stay the same before it is used. Whoever replaces the files should be done by then.
const SETTLED: Duration = Duration::from_secs(1);

/// The SHA-256 hash of all three files.
type Hash = [u8; 32];

#[derive(Debug)]
pub(super) struct Watcher {
    period: Duration,
    /// The content that the node uses.
    accepted: Option<Hash>,
    /// The content that was seen last, and since when.
    seen: Option<(Hash, Instant)>,
    /// The rejected content that was reported last. `None` after the files have
    /// held an accepted content.
    reported: Option<Hash>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The content is the one that the node uses.
    Rest,
    /// The content is new, and may be incomplete.
    Wait,
    /// The content is new and has not changed for a while, so the node should try it. Then
    /// [`accept`](Watcher::accept) or [`reject`](Watcher::reject) must follow.
    Try,
}

impl Watcher {
    pub(super) fn new(period: Duration) -> Self {
        Self { period, accepted: None, seen: None, reported: None }
    }

    fn settled(&self) -> Duration {
        SETTLED.min(self.period)
    }

    /// Notes the present content, and says what to do with it.
    pub(super) fn see(&mut self, now: Instant, hash: Hash) -> Step {
        let since = match self.seen {
            Some((seen, since)) if seen == hash => since,
            _ => now,
        };
        self.seen = Some((hash, since));
        if self.accepted == Some(hash) {
            self.reported = None;
            Step::Rest
        } else if now.saturating_duration_since(since) < self.settled() {
            Step::Wait
        } else {
            Step::Try
        }
    }

    /// The node now uses the content that was seen last.
    pub(super) fn accept(&mut self) {
        self.accepted = self.seen.map(|(hash, _)| hash);
        self.reported = None;
    }

    /// The node has taken a part of a rejected content, so the accepted one would be a change too.
    pub(super) fn diverge(&mut self) {
        self.accepted = None;
    }

    /// The content that was seen last cannot be used. Returns whether to report that: it has been there for a
    /// whole period, and is not the one that was reported last.
    pub(super) fn reject(&mut self, now: Instant) -> bool {
        let Some((hash, since)) = self.seen else { return false };
        let period_is_over = now.saturating_duration_since(since) >= self.period;
        period_is_over && self.reported.replace(hash) != Some(hash)
    }

    /// How long to wait before the files are read again.
    pub(super) fn pause(&self, step: Step) -> Duration {
        match step {
            Step::Wait => self.settled(),
            Step::Rest | Step::Try => self.period,
        }
    }
}
