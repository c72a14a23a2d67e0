//! One test for each rule of the [`Judge`], and of the reports that it gets.

use futures_util::FutureExt;

use super::judge::{FULL_PART, Limit};
use super::*;
use crate::admission::permits::NameId;

const MB: f64 = 1e6;

/// A judge with a clock. Each slow message needs 1 MB/s to meet its deadline.
struct Link {
    judge: Judge,
    now: Instant,
}

impl Link {
    fn new() -> Self {
        let (mut judge, now) = (Judge::default(), Instant::now());
        judge.add(now, Progress::default(), false);
        Self { judge, now }
    }

    /// 100 messages share a link of 40 MB/s, which can finish 10 of them in a quarter of their time.
    fn saturated() -> Self {
        let mut link = Self::new();
        assert_eq!(link.period(100, 40.0, false), Some(10));
        link
    }

    /// For one period, so many slow `messages` move at `rate` MB/s in all. Returns the turns.
    fn period(&mut self, messages: u32, rate: f64, has_waiters: bool) -> Option<u32> {
        self.now += PERIOD;
        let secs = f64::from(messages);
        let progress = Progress { secs, moved_bytes: rate * MB, due_bytes: secs * MB };
        self.judge.add(self.now, progress, has_waiters)
    }

    fn add_late_flows(&mut self, flows: u64) {
        for name in 0..flows {
            let flow = Flow::new(NameId::MIN.saturating_add(name), PERIOD);
            self.judge.late.insert(flow, self.now + LINGER);
        }
    }

    fn limit(&self) -> &Limit {
        self.judge.limit.as_ref().unwrap()
    }
}

#[test]
fn turns_begin_when_the_messages_hardly_keep_their_pace() {
    assert_eq!(Link::new().period(35, 40.0, false), None);
    assert_eq!(Link::new().period(37, 40.0, false), Some(10));
}

#[test]
fn messages_that_do_not_move_at_all_get_no_turns() {
    assert_eq!(Link::new().period(100, 0.0, false), None);
}

#[test]
fn a_period_with_a_gap_in_its_reports_begins_no_turns() {
    let mut link = Link::new();
    link.now += PERIOD;
    assert_eq!(link.period(100, 40.0, false), None);
}

#[test]
fn the_slowest_link_has_two_turns() {
    assert_eq!(Link::new().period(100, 1.0, false), Some(2));
}

#[test]
fn turns_grow_while_the_rate_is_below_that_of_the_link_and_shrink_when_it_is_back() {
    let mut link = Link::saturated();
    assert_eq!([20.0, 25.0].map(|rate| link.period(100, rate, true)), [Some(13), Some(16)]);
    assert_eq!([40.0; 3].map(|rate| link.period(100, rate, true)), [Some(13), Some(10), Some(10)]);
}

#[test]
fn the_rate_of_the_link_rises_after_two_quicker_periods() {
    let mut link = Link::saturated();
    assert_eq!([80.0; 2].map(|rate| link.period(100, rate, true)), [Some(10), Some(20)]);
}

#[test]
fn the_rate_of_the_link_falls_if_more_turns_have_not_helped() {
    let mut link = Link::saturated();
    link.period(100, 20.0, true);
    assert_eq!(link.limit().link_rate, 40.0 * MB);
    link.period(100, 20.0, true);
    assert_eq!(link.limit().link_rate, FULL_PART * 40.0 * MB);
}

#[test]
fn an_excess_lasts_until_the_messages_have_time_to_spare() {
    let mut link = Link::saturated();
    link.period(35, 40.0, true);
    assert!(link.limit().has_excess);
    link.period(29, 40.0, true);
    link.period(35, 40.0, true);
    assert!(!link.limit().has_excess);
}

#[test]
fn each_late_flow_has_a_turn_while_all_messages_fit() {
    let turns = |messages| {
        let mut link = Link::new();
        link.add_late_flows(30);
        link.period(messages, 40.0, false)
    };
    assert_eq!([turns(40), turns(100)], [Some(30), Some(10)]);
}

#[test]
fn turns_and_late_flows_end_when_nothing_has_waited_for_long() {
    let mut link = Link::saturated();
    link.add_late_flows(1);
    let periods = (0..20).take_while(|_| link.period(10, 40.0, false).is_some()).count();
    assert_eq!(PERIOD * (periods as u32 + 1), LINGER);
    assert!(link.judge.late.is_empty());
}

#[test]
fn a_burst_is_served_to_its_end_but_a_lasting_excess_needs_time_to_spare() {
    let (mut link, budget) = (Link::saturated(), Duration::from_secs(8));
    let began = link.now;
    assert_eq!(link.judge.time_to_start(began, budget), Duration::from_secs(1));
    link.judge.time_to_start(began + Duration::from_secs(3), budget);
    assert_eq!(link.judge.time_to_start(began, budget), Duration::from_secs(4));
}

#[test]
fn a_message_needs_more_time_to_spare_when_the_turns_have_grown() {
    let (mut link, budget) = (Link::saturated(), Duration::from_secs(8));
    let began = link.now;
    link.period(100, 20.0, true);
    link.judge.time_to_start(began + Duration::from_secs(3), budget);
    assert_eq!(link.judge.time_to_start(began, budget), Duration::from_millis(4500));
}

/// A message of 100 bytes with 8 s. After `elapsed_secs` it reports that the missing bytes have fallen from `before` to `missing`.
async fn reported(elapsed_secs: f64, before: usize, missing: usize) -> Transfer {
    let (all, budget) = (Arc::new(Transfers::default()), Duration::from_secs(8));
    let transfer = all.begin(Flow::new(NameId::MIN, budget), 100, after(budget));
    tokio::time::advance(Duration::from_secs_f64(elapsed_secs)).await;
    transfer.report(transfer.began, before, missing);
    transfer
}

fn is_late(transfer: &Transfer) -> bool {
    transfer.all.judge.lock().late.contains_key(&transfer.flow)
}

#[tokio::test(start_paused = true)]
async fn a_flow_is_late_when_a_message_is_behind_its_pace() {
    assert!(is_late(&reported(4.0, 100, 51).await));
    assert!(!is_late(&reported(4.0, 100, 49).await));
}

#[tokio::test(start_paused = true)]
async fn a_young_message_is_not_judged() {
    let young = reported(0.9, 100, 99).await;
    assert!(!is_late(&young) && young.all.judge.lock().period.is_none());
    assert!(is_late(&reported(1.1, 100, 99).await));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_message_is_not_late() {
    assert!(!is_late(&reported(4.0, 90, 90).await));
}

#[tokio::test(start_paused = true)]
async fn only_a_message_that_moves_without_finishing_shows_a_busy_link() {
    for (before, missing, is_busy) in [(90, 80, true), (90, 90, false), (90, 0, false)] {
        let transfer = reported(4.0, before, missing).await;
        assert_eq!(transfer.all.judge.lock().busy_at.is_some(), is_busy, "{before} to {missing}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_turn_is_needed_once_the_slow_messages_have_stopped_moving() {
    let transfer = reported(4.0, 100, 90).await;
    transfer.all.judge.lock().limit = Link::saturated().judge.limit;
    assert!(transfer.needs_turn());
    tokio::time::advance(2 * PERIOD).await;
    assert!(!transfer.needs_turn());
}

/// A late message for which no turn is free.
async fn without_turn(elapsed_secs: f64) -> Transfer {
    let transfer = reported(elapsed_secs, 100, 90).await;
    transfer.all.judge.lock().limit = Link::saturated().judge.limit;
    transfer
}

#[tokio::test(start_paused = true)]
async fn a_flow_stays_late_while_it_waits_for_a_turn() {
    let transfer = without_turn(4.0).await;
    let mut waiting = pin!(transfer.turn(90));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    tokio::time::advance(REPORT_INTERVAL).await;
    transfer.report(transfer.began, 90, 90);
    assert_eq!(transfer.all.judge.lock().late[&transfer.flow], after(LINGER));
}

#[tokio::test(start_paused = true)]
async fn a_message_that_has_mostly_arrived_is_shed_later() {
    let transfer = without_turn(7.5).await;
    assert_eq!(transfer.turn(100).now_or_never(), Some(None));
    assert_eq!(transfer.turn(10).now_or_never(), None);
}

#[tokio::test(start_paused = true)]
async fn a_young_message_of_a_late_flow_counts() {
    let late = reported(4.0, 100, 90).await;
    late.all.judge.lock().busy_at = None;
    let young = late.all.begin(late.flow, 100, after(Duration::from_secs(8)));
    young.report(young.began, 100, 90);
    assert!(late.all.judge.lock().busy_at.is_some());
}
