//! Decides which waiting call gets the next permit, and which are shed.
//!
//! Calls are served in order, so a burst succeeds whole if it fits its deadline. A call is shed when its turn comes with less time
//! left than such calls take. If the queue is [overloaded](load), the newest call goes first, and those that it keeps overtaking are shed
//! once they have waited as long as recent calls took (adaptive LIFO).
//!
//! The calls of a fan-out succeed only together. So among those, an overloaded queue takes the best [`Priority`] instead of the newest,
//! and all their callees shed the same ones (DAGOR, SoCC 2018).
//!
//! Calls of one name may differ much, and their time limits show that. So each range of time limits has an [estimate](Estimates) and
//! an order of its own, and the range with the fewest calls in flight goes first. A call is not shed early because far less patient ones
//! are late.
//!
//! The estimate of how long calls take can be too high, as after an outage. So until a call has missed its deadline, one that
//! [may fit](Queue::may_fit) all the same is not shed. It waits while the newest call tests the estimate. If no waiting call seems to have
//! enough time, only one goes through.
//!
//! Time is an argument.

mod load;
mod log;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::time::Duration;

use tokio::time::Instant;

use self::load::Load;
use self::log::{Reason, Shed};
use super::brake::Brake;
use super::estimates::{Estimate, Estimates, Miss, range_of};
use crate::wire::call::Priority;

/// An overloaded queue keeps a call for at least so long.
const MIN_PATIENCE: Duration = Duration::from_millis(100);

/// An overloaded queue keeps so many calls however old they are, or a few permits would idle between arrivals.
const MIN_LENGTH: usize = 8;

/// The most time that a call needs beyond the estimate, for scheduling delays.
const MAX_MARGIN: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Wait {
    pub(super) since: Instant,
    /// A request without one is never shed.
    pub(super) deadline: Option<Instant>,
    pub(super) priority: Option<Priority>,
}

impl Wait {
    /// The time that the call had when it began to wait.
    pub(super) fn budget(self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline - self.since)
    }

    fn has_much_time(self, now: Instant) -> bool {
        self.deadline.is_none_or(|deadline| deadline - now >= self.budget() / 4)
    }

    /// The least time for which an overloaded queue keeps the call, and observes itself. Callees that decide over a longer time agree better.
    fn horizon(self) -> Duration {
        self.priority.map_or(Duration::ZERO, |_| self.budget() / 2)
    }
}

/// The calls of one name. Waiters are known by their ticket, a number that counts up.
pub(super) struct Queue<W> {
    pub(super) in_flight: u32,
    waiting: BTreeMap<u64, (Wait, W)>,
    /// All waiters by the range of their time limit, and those that have a priority by that.
    by_range: BTreeSet<(u32, u64)>,
    ranked: BTreeSet<(Priority, u64)>,
    /// For each range, how many calls that have waited are in flight.
    served: BTreeMap<u32, u32>,
    next_ticket: u64,
    estimates: Estimates,
    /// When the latest call that has succeeded was started.
    sampled: Option<Instant>,
    /// The call that tests the estimate, while the others wait. By the estimate none of them fits.
    probe: Option<u64>,
    /// The latest large request that has had its permit, for as long as it waits for the link.
    pub(super) newest_large: Option<Wait>,
    load: Load,
    pub(super) brake: Brake,
    last_shed: Option<Shed>,
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        let (in_flight, waiting, by_range, ranked, served, next_ticket, estimates, probe) =
            Default::default();
        Self {
            in_flight,
            waiting,
            by_range,
            ranked,
            served,
            next_ticket,
            estimates,
            sampled: None,
            newest_large: None,
            probe,
            load: Load::Normal,
            brake: Brake::default(),
            last_shed: None,
        }
    }
}

impl<W> Queue<W> {
    /// Since when the queue wants a permit.
    pub(super) fn ready_since(&self) -> Option<Instant> {
        self.oldest().filter(|_| self.probe.is_none() && !self.is_braked()).map(|wait| wait.since)
    }

    pub(super) fn is_braked(&self) -> bool {
        self.brake.holds(self.in_flight)
    }

    /// A call that was `sent` with this `budget` is given up. `limit` is that of the [`Brake`].
    pub(super) fn on_abandoned(
        &mut self,
        budget: Duration,
        sent: Instant,
        limit: u32,
        now: Instant,
    ) {
        let successes = self.estimates.nearest(budget);
        if self.in_flight > limit
            && successes.is_some_and(|successes| successes.has_grown_to(now - sent))
        {
            self.brake.has_seen_queue = true;
            self.brake.on_miss(limit, sent, now);
        }
    }

    /// A call that `began` then has missed its deadline. If none has succeeded meanwhile, a brake costs no goodput.
    pub(super) fn on_deadline_passed(&mut self, began: Instant, limit: u32, now: Instant) {
        if self.brake.on_deadline_passed(began, now) && self.in_flight > limit {
            self.brake.on_miss(limit, began, now);
        }
    }

    fn oldest(&self) -> Option<Wait> {
        self.waiting.first_key_value().map(|(_, (wait, _))| *wait)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }

    /// `ticket` must be greater than all before it.
    pub(super) fn push(&mut self, ticket: u64, wait: Wait, waiter: W, shed: &mut Vec<W>) {
        debug_assert!(ticket >= self.next_ticket, "tickets count up");
        self.load.on_arrival(self.len(), self.patience(), wait.since);
        self.waiting.insert(ticket, (wait, waiter));
        self.by_range.insert((range_of(wait.budget()), ticket));
        self.ranked.extend(wait.priority.map(|priority| (priority, ticket)));
        (self.next_ticket, self.probe) = (ticket + 1, None);
        self.shed_overtaken(wait.since, shed);
    }

    /// A call in flight has ended. An idle queue forgets how long calls took, unless it is idle by chance during an overload.
    pub(super) fn release(&mut self, waited: Option<(u64, Wait)>, now: Instant) {
        self.in_flight -= 1;
        if let Some((ticket, wait)) = waited {
            self.probe.take_if(|probe| *probe == ticket);
            self.served.entry(range_of(wait.budget())).and_modify(|calls| *calls -= 1);
        }
        debug_assert!(
            self.served.values().sum::<u32>() <= self.in_flight,
            "a call that was served is in flight until it is released"
        );
        if self.waiting.is_empty() {
            self.brake.on_empty_queue(self.in_flight, now);
        }
        if self.is_idle() && !self.load.is_overloaded() {
            self.estimates.clear();
        }
    }

    /// The waiter has stopped waiting by itself.
    pub(super) fn leave(&mut self, ticket: u64, now: Instant) -> Option<W> {
        let (wait, waiter) = self.remove(ticket)?;
        if self.load.is_overloaded() && wait.deadline.is_some_and(|deadline| now >= deadline) {
            self.on_miss(Miss::Shed, ticket, wait, now);
        }
        Some(waiter)
    }

    fn remove(&mut self, ticket: u64) -> Option<(Wait, W)> {
        let (wait, waiter) = self.waiting.remove(&ticket)?;
        self.by_range.remove(&(range_of(wait.budget()), ticket));
        if let Some(priority) = wait.priority {
            self.ranked.remove(&(priority, ticket));
        }
        debug_assert_eq!(self.by_range.len(), self.len(), "each waiter is in one range");
        debug_assert!(self.ranked.len() <= self.len(), "only waiters have a rank");
        Some((wait, waiter))
    }

    fn next_in_line(&self) -> Option<u64> {
        if !self.load.is_overloaded() {
            let next_range =
                |(range, _): &&(u32, u64)| self.by_range.range((range + 1, 0)..).next();
            let heads = successors(self.by_range.first(), next_range);
            let first =
                heads.min_by_key(|(range, ticket)| (self.served.get(range).unwrap_or(&0), ticket));
            return first.map(|(_, ticket)| *ticket);
        }
        let (newest, (wait, _)) = self.waiting.last_key_value()?;
        Some(wait.priority.and(self.ranked.first()).map_or(*newest, |(_, best)| *best))
    }

    /// Returns the waiter that gets a free permit, with its ticket.
    pub(super) fn pop(&mut self, now: Instant, shed: &mut Vec<W>) -> Option<(u64, Wait, W)> {
        self.shed_overtaken(now, shed);
        loop {
            let mut ticket = self.next_in_line()?;
            let (first, _) = self.waiting[&ticket];
            if self.load.is_normal()
                && !self.fits(first, now)
                && self.may_fit(first, now)
                && self.newest_fits(now)
            {
                ticket = *self.waiting.last_key_value()?.0;
            }
            let (wait, waiter) = self.remove(ticket)?;
            let fits = self.fits(wait, now);
            // Shedding helps only if a later call fits. Otherwise one call tries, because calls differ.
            if fits || (!self.newest_fits(now) && self.may_fit(wait, now)) {
                self.probe = (!fits).then_some(ticket);
                self.load.on_served(ticket, wait, self.len(), now);
                *self.served.entry(range_of(wait.budget())).or_default() += 1;
                return Some((ticket, wait, waiter));
            }
            let left = wait.deadline.map_or(Duration::MAX, |deadline| deadline - now);
            self.note_shed(Reason::TooLate { left, needed: self.required(wait) });
            shed.push(waiter);
            self.on_miss(Miss::Shed, ticket, wait, now);
        }
    }

    fn newest_fits(&self, now: Instant) -> bool {
        self.waiting.last_key_value().is_some_and(|(_, (wait, _))| self.fits(*wait, now))
    }

    /// Whether a call has much of its time left, or enough for a quick call. Calls that had all started before it came may have
    /// sat through one outage together, so they do not show how quick a call can be.
    fn may_fit(&self, wait: Wait, now: Instant) -> bool {
        let estimate = self
            .estimate(wait)
            .filter(|_| self.sampled > Some(wait.since) || !self.load.is_normal());
        let quick = estimate.map_or(Duration::ZERO, |time| 2 * time.least);
        wait.has_much_time(now)
            || wait.deadline.is_some_and(|deadline| deadline - now >= quick + MAX_MARGIN)
    }

    /// Whether to send a large request whose turn on the link has come. As with permits, shedding it helps only if a later one fits.
    pub(super) fn admits_large(&self, wait: Wait, now: Instant) -> bool {
        let later_fits =
            self.newest_fits(now) || self.newest_large.is_some_and(|newest| self.fits(newest, now));
        self.fits(wait, now) || (!later_fits && wait.has_much_time(now))
    }

    /// Whether a call that starts now can finish by its deadline. One that has hardly waited may always try, which also corrects
    /// an estimate that is too high.
    fn fits(&self, wait: Wait, now: Instant) -> bool {
        wait.deadline.is_none_or(|deadline| deadline - now >= self.required(wait))
    }

    /// How much time a call must have left to [fit](Self::fits).
    fn required(&self, wait: Wait) -> Duration {
        let (budget, needed) = (wait.budget(), self.needed(wait));
        let margin = (budget / 16).min(MAX_MARGIN).min(needed);
        (needed + margin).min(budget - budget / 8)
    }

    /// `ticket` is `None` if the call has not waited.
    pub(super) fn on_success(
        &mut self,
        ticket: Option<u64>,
        budget: Duration,
        took: Duration,
        now: Instant,
    ) {
        let estimate = self.estimates.get_or_insert(budget, took);
        if self.probe.is_some() && self.probe == ticket {
            estimate.restart(took);
        }
        estimate.add(took);
        self.brake.on_success(now);
        self.sampled = self.sampled.max(now.checked_sub(took));
        if self.probe.is_some() && self.newest_fits(now) {
            self.probe = None;
        }
    }

    /// A call that has waited got no response.
    pub(super) fn on_miss(&mut self, miss: Miss, ticket: u64, wait: Wait, now: Instant) {
        self.load.on_miss(miss, (ticket, wait), self.len(), self.next_ticket, now);
    }

    /// Once calls miss their deadline, an estimate of other calls is better than none.
    fn estimate(&self, wait: Wait) -> Option<&Estimate> {
        match self.load {
            Load::Normal => self.estimates.get(wait.budget()),
            _ => self.estimates.nearest(wait.budget()),
        }
    }

    /// How long nearly all such calls take. Once calls miss their deadline, a permit is better spent on one with time to spare.
    fn needed(&self, wait: Wait) -> Duration {
        let most = self.estimate(wait).map_or(Duration::ZERO, Estimate::most);
        if self.load.is_normal() { most } else { most + most / 8 }
    }

    /// In this time each permit comes free once. A call that has got none of them will not get one later.
    fn patience(&self) -> Duration {
        let longest = self.estimates.longest();
        (longest + longest / 8).max(MIN_PATIENCE)
    }

    fn shed_overtaken(&mut self, now: Instant, shed: &mut Vec<W>) {
        let Some(oldest) = self.oldest().filter(|_| self.load.is_overloaded()) else { return };
        let patience = self.patience();
        self.load.advance_phase(oldest, patience, now);
        while self.waiting.len() > MIN_LENGTH
            && let Some((&ticket, &(oldest, _))) = self.waiting.first_key_value()
            && self.load.sheds_early(oldest)
            && now - oldest.since >= patience.max(oldest.horizon())
        {
            shed.extend(self.remove(ticket).map(|(_, waiter)| waiter));
            self.note_shed(Reason::Overtaken { waited: now - oldest.since });
        }
    }
}
