//! Limits how many lines go to the log: a burst at first, then one at a time. Counts the lines left out.
//!
//! This is for members that connect and die over and over. They make log lines as fast as they can shake hands.
//! Time is an argument.

use std::time::{Duration, Instant};

/// How often the log says how many lines were left out.
const SAID_EVERY: Duration = Duration::from_secs(60);

/// Works like a token bucket: full at first, then refilled with one line at a time.
#[derive(Debug)]
pub(crate) struct LogLimit {
    burst: u32,
    refill: Duration,
    lines: u32,
    /// Since when the bucket waits for its next line; `None` before the first one.
    since: Option<Instant>,
    left_out: u64,
    said: Option<Instant>,
}

impl LogLimit {
    /// Allows `burst` lines at once, and one more every `refill`.
    pub(crate) const fn new(burst: u32, refill: Duration) -> Self {
        Self { burst, refill, lines: burst, since: None, left_out: 0, said: None }
    }

    /// Whether one more line may be written. If not, counts it.
    pub(crate) fn line(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        let due = now.saturating_duration_since(since).as_nanos() / self.refill.as_nanos().max(1);
        let room = self.burst - self.lines;
        match u32::try_from(due).ok().filter(|&due| due < room) {
            Some(due) => {
                self.lines += due;
                self.since = Some(since + self.refill * due);
            }
            None => (self.lines, self.since) = (self.burst, Some(now)),
        }
        let granted = self.lines.checked_sub(1);
        match granted {
            Some(lines) => self.lines = lines,
            None => self.left_out += 1,
        }
        granted.is_some()
    }

    /// How many lines were left out since the last report, if the next report is due.
    pub(crate) fn left_out(&mut self, now: Instant) -> Option<u64> {
        let said = |said: Instant| now.saturating_duration_since(said) < SAID_EVERY;
        if self.left_out == 0 || self.said.is_some_and(said) {
            return None;
        }
        self.said = Some(now);
        Some(self.take_left_out())
    }

    /// How many lines were left out since the last report.
    pub(crate) fn take_left_out(&mut self) -> u64 {
        std::mem::take(&mut self.left_out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_burst_then_one_at_a_time_and_the_rest_is_counted() {
        let begin = Instant::now();
        let mut limit = LogLimit::new(3, SECOND);
        let mut lines = |at: f64, n: u32| {
            let now = begin + SECOND.mul_f64(at);
            (0..n).filter(|_| limit.line(now)).count()
        };
        assert_eq!(lines(0.0, 10), 3);
        assert_eq!(lines(0.9, 10), 0);
        assert_eq!(lines(2.5, 10), 2);
        // The half second that was left over counts towards the next line.
        assert_eq!(lines(3.0, 10), 1);
        assert_eq!(lines(1_000.0, 10), 3, "never more than the burst");
        assert_eq!(limit.left_out(begin + SECOND * 1_000), Some(7 + 10 + 8 + 9 + 7));
        assert_eq!(limit.left_out(begin + SECOND * 1_000), None);
    }

    #[test]
    fn left_out_lines_are_reported_every_minute() {
        let begin = Instant::now();
        let mut limit = LogLimit::new(1, SECOND * 3600);
        let mut said = 0;
        for second in 0..360 {
            let now = begin + SECOND * second;
            let _ = limit.line(now);
            said += u32::from(limit.left_out(now).is_some());
        }
        assert_eq!(said, 6);
    }

    #[test]
    fn a_quiet_log_has_every_line() {
        let begin = Instant::now();
        let mut limit = LogLimit::new(4, SECOND);
        assert!((0..1_000).all(|n| limit.line(begin + SECOND * n)));
        assert_eq!(limit.left_out(begin + SECOND * 1_000), None);
    }
}
