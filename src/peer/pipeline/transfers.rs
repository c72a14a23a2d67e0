//! Keeps large requests from sharing a saturated link so evenly that all of them arrive too late.
//!
//! As a rule, all requests are read at once. Those that take long report their progress. If a quarter of them is going to be late,
//! the node hands out *turns*, as a receiver of Homa (SIGCOMM 2018) grants to a few senders. There are as many turns as the link
//! can finish in a quarter of their time, and each peer gets its first turn before another gets its second.
//!
//! Only peers that have been late need turns, so a quick peer on another link never waits for slow ones.
//!
//! The senders may be slow by themselves, or stall. Then the rate falls when fewer of them send, and the turns grow until it is back.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::permits::{NameId, Permit, Pool, Sizes};
use crate::util::sync::Mutex;

/// The reports of so long are judged together.
const PERIOD: Duration = Duration::from_secs(1);
/// The limit ends when no request has waited for so long.
const LINGER: Duration = Duration::from_secs(10);

/// Fewer late reports in a period are those of one or two requests, which turns would not help.
const MIN_LATE_REPORTS: u32 = 10;
/// A request with a turn should take this part of its time.
const TRANSFER_PART: f64 = 0.25;
const MIN_TURNS: f64 = 2.0;
/// Below this part of the link's rate the turns grow by what is missing, and above it they shrink. The factors are for a period.
const FULL_PART: f64 = 0.8;
const MAX_GROWTH: f64 = 3.0;
const DECAY: f64 = 0.8;

/// What one request has done since its last report.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Report {
    pub(crate) arrived_bytes: usize,
    /// The bytes per second that it needs to arrive just by its deadline.
    pub(crate) demand: f64,
    /// Whether it is going to miss its deadline at its present rate.
    pub(crate) is_late: bool,
    pub(crate) waits_for_turn: bool,
}

/// The large requests from all peers.
pub(crate) struct Transfers {
    judge: Mutex<Judge>,
    turns: Pool,
}

/// Decides on the number of turns. Time is an argument.
#[derive(Default)]
struct Judge {
    period: Option<Period>,
    limit: Option<Limit>,
}

struct Period {
    began: Instant,
    totals: Totals,
}

#[derive(Default)]
struct Totals {
    bytes: f64,
    demand: f64,
    reports: u32,
    moving: u32,
    late: u32,
    has_waiters: bool,
}

struct Limit {
    turns: f64,
    /// In bytes per second: the most that has arrived in two periods in a row, and what did in the last one.
    link_rate: f64,
    last_rate: f64,
    expires: Instant,
}

impl Default for Transfers {
    fn default() -> Self {
        Self { judge: Mutex::default(), turns: Pool::new(Sizes::exactly(0)) }
    }
}

impl Transfers {
    /// Whether a peer needs a turn, whose requests were last late or waiting at the time `late`.
    pub(crate) fn is_limited(&self, now: Instant, late: Option<Instant>) -> bool {
        late.is_some_and(|late| now < late + LINGER)
            && self.judge.lock().limit.as_ref().is_some_and(|limit| now < limit.expires)
    }

    pub(crate) fn report(&self, now: Instant, report: Report) {
        let turns = self.judge.lock().report(now, report);
        turns.inspect(|turns| self.turns.resize(Sizes::exactly(*turns)));
    }

    /// Waits for a turn. Cancel-safe.
    pub(crate) async fn turn(&self, peer: NameId) -> Permit {
        self.turns.acquire_as(peer).await
    }
}

impl Judge {
    /// Returns the number of turns at the end of a period, if there is a limit.
    fn report(&mut self, now: Instant, report: Report) -> Option<u32> {
        self.period.take_if(|period| now - period.began > 2 * PERIOD);
        let Period { began, totals } =
            self.period.get_or_insert_with(|| Period { began: now, totals: Totals::default() });
        totals.bytes += report.arrived_bytes as f64;
        totals.demand += report.demand;
        totals.reports += 1;
        totals.moving += u32::from(report.arrived_bytes > 0);
        totals.late += u32::from(report.is_late);
        totals.has_waiters |= report.waits_for_turn;
        if now - *began < PERIOD {
            return None;
        }
        let (lasted, totals) = (now - std::mem::replace(began, now), std::mem::take(totals));
        let rate = totals.bytes / lasted.as_secs_f64();
        let mean_demand = totals.demand / f64::from(totals.reports);
        let turns_at = |rate: f64| (TRANSFER_PART * rate / mean_demand).max(MIN_TURNS);
        self.limit.take_if(|limit| now >= limit.expires);
        if let Some(limit) = self.limit.as_mut().filter(|_| totals.has_waiters) {
            limit.link_rate = limit.link_rate.max(rate.min(limit.last_rate));
            let factor = if rate < FULL_PART * limit.link_rate {
                (limit.link_rate / rate).min(MAX_GROWTH)
            } else {
                DECAY
            };
            limit.turns = (factor * limit.turns).max(turns_at(limit.link_rate));
            (limit.last_rate, limit.expires) = (rate, now + LINGER);
        } else if totals.late >= MIN_LATE_REPORTS.max(totals.moving / 4) {
            let (turns, expires) = (turns_at(rate), now + LINGER);
            self.limit = Some(Limit { turns, link_rate: rate, last_rate: rate, expires });
        }
        self.limit.as_ref().map(|limit| limit.turns.ceil() as u32)
    }
}
