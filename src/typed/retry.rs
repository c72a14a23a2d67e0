//! Decides whether a call to any member may make another attempt, and when.
//!
//! In one round of attempts, the call tries up to eight members, each of them once. If no member has accepted the request
//! and at least one was unreachable or shutting down, the call pauses for up to 250 ms and starts another round.

use std::time::{Duration, Instant};

use crate::error::CallError;
use crate::typed::MethodError;

/// Each response earns this part of a retry, up to `MAX_BALANCE`.
const DEPOSIT: f64 = 0.2;
const MAX_BALANCE: f64 = 256.0;
/// What a new group has before its first response.
const FIRST_BALANCE: f64 = 10.0;
/// A group that has wanted no further attempt for so long has `FIRST_BALANCE` again.
const QUIET: Duration = Duration::from_secs(10);

/// So many attempts of one call may be in flight or lost, so a request that crashes its handler's process stops there.
const MAX_COPIES: usize = 3;

/// The pause after a call has tried all members doubles between these.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Bounds the attempts that add load, so that they cannot multiply an overload. It does not fill steadily with time, because that
/// would grow with the number of clients.
pub(super) struct Budget {
    balance: f64,
    last_wanted: Option<Instant>,
}

impl Default for Budget {
    fn default() -> Self {
        Self { balance: FIRST_BALANCE, last_wanted: None }
    }
}

impl Budget {
    pub(super) fn deposit(&mut self) {
        self.balance = MAX_BALANCE.min(self.balance + DEPOSIT);
    }

    /// Takes one attempt out, if there is one.
    pub(super) fn withdraw(&mut self, now: Instant) -> bool {
        if self.last_wanted.is_some_and(|at| now.duration_since(at) >= QUIET) {
            self.balance = self.balance.max(FIRST_BALANCE);
        }
        self.withdraw_earned(now)
    }

    /// Like `withdraw`, but being quiet earns nothing, because many quiet clients can be an overload.
    fn withdraw_earned(&mut self, now: Instant) -> bool {
        self.last_wanted = Some(now);
        let is_covered = self.balance >= 1.0;
        self.balance -= f64::from(is_covered);
        is_covered
    }
}

/// Why an attempt has failed, as far as that matters for the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The member is away or leaving, and has not handled the request.
    Absent,
    /// The member does not serve the declaration.
    NotServed,
    /// The member has shed the request.
    Overloaded,
    /// The member has gone with the request.
    Lost,
    /// The handler has asked for another attempt.
    Unavailable,
    /// No other member would do better.
    Final,
}

impl Cause {
    pub(super) fn of<E: 'static>(error: &MethodError<E>) -> Self {
        use CallError as C;
        match error {
            MethodError::Call { error: C::ShuttingDown, .. } => Self::Absent,
            _ if !error.may_succeed_elsewhere() => Self::Final,
            MethodError::Application(_) => Self::Unavailable,
            MethodError::Call { error, .. } => match error {
                C::NoHandler => Self::NotServed,
                C::TooMany => Self::Overloaded,
                _ if error.is_unhandled() => Self::Absent,
                _ => Self::Lost,
            },
        }
    }
}

/// The state of one call.
pub(super) struct Retries {
    idempotent: bool,
    /// The cause of the latest failure. `Final` stays.
    cause: Cause,
    lost: usize,
    /// Whether a member was away since the last pause.
    has_absent: bool,
    pause: Duration,
}

impl Retries {
    pub(super) fn new(idempotent: bool) -> Self {
        Self { idempotent, cause: Cause::Absent, lost: 0, has_absent: false, pause: FIRST_PAUSE }
    }

    /// No further attempt starts.
    pub(super) fn cancel(&mut self) {
        self.cause = Cause::Final;
    }

    /// `budget` pays for the next attempt. That is free after a member that has gone, because the request only moves.
    pub(super) fn on_failure(&mut self, cause: Cause, budget: &mut Budget, now: Instant) {
        self.lost += usize::from(cause == Cause::Lost);
        self.has_absent |= matches!(cause, Cause::Absent | Cause::Lost);
        let may_retry = match cause {
            _ if self.cause == Cause::Final => false,
            Cause::Absent | Cause::NotServed => true,
            // The overload is not one member's, so what all clients have saved in better times must not add to it.
            Cause::Overloaded if self.cause == cause => {
                budget.balance = 0.0;
                false
            }
            Cause::Overloaded => budget.withdraw_earned(now),
            Cause::Lost => self.idempotent,
            Cause::Unavailable => self.idempotent && budget.withdraw(now),
            Cause::Final => false,
        };
        self.cause = if may_retry { cause } else { Cause::Final };
    }

    pub(super) fn may_start(&self, in_flight: usize) -> bool {
        let max_copies = if self.idempotent { MAX_COPIES } else { 1 };
        self.cause != Cause::Final && self.lost + in_flight < max_copies
    }

    /// A member was passed over because it is away.
    pub(super) fn on_absent(&mut self) {
        self.has_absent = true;
    }

    /// No member is left to try. Returns when to try them all again, if a member may return or a silent one may be replaced.
    pub(super) fn pause(&mut self, in_flight: usize) -> Option<Duration> {
        let (pause, may_change) =
            (self.pause, std::mem::take(&mut self.has_absent) || in_flight > 0);
        self.pause = MAX_PAUSE.min(2 * pause);
        let is_refused =
            matches!(self.cause, Cause::Overloaded | Cause::Unavailable | Cause::Final);
        (may_change && !is_refused).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_a_fifth_of_the_responses() {
        let now = Instant::now();
        let mut budget = Budget::default();
        let retries = |responses| {
            (0..responses).for_each(|_| budget.deposit());
            (0..).take_while(|_| budget.withdraw(now)).count()
        };
        assert_eq!([0, 0, 102, 100_000].map(retries), [10, 0, 20, 256]);
    }

    #[test]
    fn quiet_group_gets_its_budget_back_but_not_for_shed_requests() {
        let now = Instant::now();
        for (cause, pause, may_retry) in [
            (Cause::Unavailable, QUIET, true),
            (Cause::Unavailable, QUIET / 2, false),
            (Cause::Overloaded, QUIET, false),
        ] {
            let (mut retries, mut budget) = (Retries::new(true), Budget::default());
            while budget.withdraw(now) {}
            retries.on_failure(cause, &mut budget, now + pause);
            assert_eq!(retries.may_start(0), may_retry, "{cause:?} after {pause:?}");
        }
    }

    #[test]
    fn attempts_by_cause() {
        let now = Instant::now();
        let attempts = |cause, idempotent| {
            let (mut retries, mut budget) =
                (Retries::new(idempotent), Budget { balance: 4.0, last_wanted: None });
            let attempt = |_: &u8| {
                let may_start = retries.may_start(0);
                retries.on_failure(cause, &mut budget, now);
                may_start
            };
            (0..9).take_while(attempt).count()
        };
        for (cause, expected) in [
            (Cause::Absent, [9, 9]),
            (Cause::NotServed, [9, 9]),
            (Cause::Overloaded, [2, 2]),
            (Cause::Lost, [1, 3]),
            (Cause::Unavailable, [1, 5]),
            (Cause::Final, [1, 1]),
        ] {
            assert_eq!([attempts(cause, false), attempts(cause, true)], expected, "{cause:?}");
        }
    }
}
