//! One test for each rule of the queue, and a property test. A waiter is its own ticket.

use proptest::prelude::*;

use super::*;

/// A queue with a clock. Times are in milliseconds.
struct Bench {
    queue: Queue<u64>,
    began: Instant,
    now: Instant,
    tickets: u64,
    in_flight: BTreeMap<u64, (Wait, Instant)>,
    shed: Vec<u64>,
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Bench {
    fn new() -> Self {
        let now = Instant::now();
        let (queue, in_flight, shed) = Default::default();
        Self { queue, began: now, now, tickets: 0, in_flight, shed }
    }

    /// Calls with a budget of 1 s are known to take `took`. One call stays in flight, so that the queue remembers that.
    fn with_estimate(took: u64) -> Self {
        let mut bench = Self::new();
        bench.queue.in_flight = 1;
        bench.queue.on_success(None, ms(1000), ms(took), bench.now);
        bench
    }

    /// Calls take 100 ms, and a call with a budget of 1 s has shown an overload.
    fn overloaded() -> Self {
        let mut bench = Self::with_estimate(100);
        bench.queue.load = Load::overloaded(bench.wait(Some(1000), None), bench.now);
        bench
    }

    fn at(&mut self, time: u64) -> &mut Self {
        self.now = self.began + ms(time);
        self
    }

    fn wait(&self, budget: Option<u64>, priority: Option<u16>) -> Wait {
        let deadline = budget.map(|budget| self.now + ms(budget));
        Wait { since: self.now, deadline, priority: priority.map(Priority) }
    }

    fn push_wait(&mut self, wait: Wait) -> u64 {
        self.tickets += 1;
        self.queue.push(self.tickets, wait, self.tickets, &mut self.shed);
        self.tickets
    }

    fn push(&mut self, budget: u64) -> u64 {
        self.push_wait(self.wait(Some(budget), None))
    }

    fn push_many(&mut self, calls: usize, budget: u64) -> Vec<u64> {
        (0..calls).map(|_| self.push(budget)).collect()
    }

    fn pop(&mut self) -> Option<u64> {
        let (ticket, wait, waiter) = self.queue.pop(self.now, &mut self.shed)?;
        assert_eq!(ticket, waiter);
        self.queue.in_flight += 1;
        self.in_flight.insert(ticket, (wait, self.now));
        Some(ticket)
    }

    fn succeed(&mut self, ticket: u64) {
        let (wait, started) = self.in_flight.remove(&ticket).unwrap();
        self.queue.on_success(Some(ticket), wait.budget(), self.now - started, self.now);
        self.queue.release(Some((ticket, wait)), self.now);
    }

    fn cancel(&mut self, ticket: u64) {
        let (wait, _) = self.in_flight.remove(&ticket).unwrap();
        // Only a permit with a deadline is started, and only a started one can be cancelled.
        if wait.deadline.is_some() {
            self.queue.on_miss(Miss::Cancelled, ticket, wait, self.now);
        }
        self.queue.release(Some((ticket, wait)), self.now);
    }

    /// For `duration`, `arriving` calls come in each 10 ms, and one is served.
    fn run(&mut self, duration: u64, arriving: usize) {
        for _ in 0..duration / 10 {
            self.push_many(arriving, 1000);
            let served = self.pop();
            self.now += ms(10);
            served.into_iter().for_each(|ticket| self.succeed(ticket));
        }
    }
}

#[test]
fn a_burst_that_fits_its_deadline_is_served_whole_and_in_order() {
    let mut bench = Bench::with_estimate(10);
    for ticket in bench.push_many(90, 1000) {
        assert_eq!(bench.pop(), Some(ticket));
        bench.now += ms(10);
        bench.succeed(ticket);
    }
    assert!(bench.shed.is_empty());
}

#[test]
fn a_call_without_enough_time_left_is_shed_for_a_later_one() {
    let mut bench = Bench::with_estimate(100);
    let late = bench.push(1000);
    let fresh = bench.at(960).push(1000);
    assert_eq!(bench.pop(), Some(fresh));
    assert_eq!(bench.shed, [late]);
}

#[test]
fn a_call_without_a_deadline_is_never_shed() {
    let mut bench = Bench::with_estimate(100);
    let patient = bench.push_wait(bench.wait(None, None));
    bench.at(60_000).push(1000);
    assert_eq!(bench.pop(), Some(patient));
}

#[test]
fn a_call_that_has_hardly_waited_may_try_whatever_the_estimate() {
    let mut bench = Bench::with_estimate(5000);
    let call = bench.push(1000);
    assert_eq!(bench.at(100).pop(), Some(call));
    assert_eq!(bench.queue.probe, None);
}

#[test]
fn the_newest_call_tests_an_estimate_before_another_is_shed_for_it() {
    let mut bench = Bench::with_estimate(900);
    let old = bench.push(1000);
    let newest = bench.at(500).push(1000);
    assert_eq!(bench.pop(), Some(newest));
    assert!(bench.shed.is_empty() && bench.queue.waiting.contains_key(&old));
}

#[test]
fn if_no_call_seems_to_fit_one_goes_through_and_its_success_frees_the_others() {
    let mut bench = Bench::with_estimate(900);
    let calls = bench.push_many(3, 1000);
    assert_eq!(bench.at(500).pop(), Some(calls[0]));
    assert_eq!(bench.queue.ready_since(), None);
    bench.at(510).succeed(calls[0]);
    assert_eq!([bench.pop(), bench.pop()], [Some(calls[1]), Some(calls[2])]);
    assert_eq!(bench.queue.probe, None, "the estimate was reset");
}

#[test]
fn an_idle_queue_forgets_how_long_calls_took() {
    let mut bench = Bench::with_estimate(900);
    bench.queue.release(None, bench.now);
    assert_eq!(bench.queue.estimates.longest(), Duration::ZERO);
}

#[test]
fn the_range_of_time_limits_with_the_fewest_calls_in_flight_goes_first() {
    let mut bench = Bench::new();
    let patient = bench.push_many(2, 60_000);
    let hurried = bench.push(100);
    assert_eq!([bench.pop(), bench.pop()], [Some(patient[0]), Some(hurried)]);
}

#[test]
fn a_burst_that_is_too_long_is_no_overload() {
    let mut bench = Bench::with_estimate(10);
    bench.push_many(200, 1000);
    bench.run(1500, 0);
    assert!(bench.shed.len() >= 100 && !bench.queue.load.is_overloaded());
}

#[test]
fn a_queue_that_stands_is_overloaded_and_serves_the_newest_call() {
    let mut bench = Bench::with_estimate(10);
    bench.run(3000, 2);
    assert!(bench.queue.load.is_overloaded());
    let newest = bench.push(1000);
    assert_eq!(bench.pop(), Some(newest));
}

#[test]
fn a_few_cancelled_calls_are_no_overload_but_many_are() {
    let is_overloaded_after = |cancellations| {
        let mut bench = Bench::with_estimate(10);
        let cancel_next = |bench: &mut Bench| {
            let ticket = bench.pop().unwrap();
            bench.cancel(ticket);
        };
        bench.push_many(cancellations, 1000);
        cancel_next(&mut bench);
        // This one joins after the first miss, and is cancelled last.
        bench.push(1000);
        (0..cancellations).for_each(|_| cancel_next(&mut bench));
        bench.queue.load.is_overloaded()
    };
    assert!(!is_overloaded_after(4) && is_overloaded_after(5));
}

#[test]
fn an_overloaded_queue_sheds_overtaken_calls_early_but_keeps_a_few() {
    let mut bench = Bench::overloaded();
    let calls = bench.push_many(20, 1000);
    bench.at(110).push(1000);
    assert!(bench.shed.is_empty(), "calls take 100 ms, and an eighth is added");
    bench.at(120).push(1000);
    assert_eq!(bench.shed, calls[..22 - MIN_LENGTH]);
}

#[test]
fn a_call_is_not_shed_early_because_far_less_patient_ones_are_late() {
    let mut bench = Bench::overloaded();
    bench.push_many(20, 10_000);
    bench.at(1000).push(10_000);
    assert!(bench.shed.is_empty());
}

#[test]
fn an_overloaded_queue_serves_the_best_priority() {
    let mut bench = Bench::overloaded();
    let calls = [7, 3, 9].map(|priority| bench.push_wait(bench.wait(Some(1000), Some(priority))));
    assert_eq!([bench.pop(), bench.pop()], [Some(calls[1]), Some(calls[0])]);
}

#[test]
fn an_overload_ends_when_the_queue_has_been_empty_for_its_patience() {
    let is_overloaded_at = |time| {
        let mut bench = Bench::overloaded();
        bench.at(time).push(1000);
        bench.queue.load.is_overloaded()
    };
    assert!(is_overloaded_at(110) && !is_overloaded_at(120));
}

#[test]
fn an_overload_ends_if_the_queue_does_not_grow_while_the_shedding_pauses() {
    let is_overloaded_with = |arriving| {
        let mut bench = Bench::with_estimate(10);
        bench.queue.load = Load::overloaded(bench.wait(Some(1000), None), bench.now);
        bench.push_many(5, 1000);
        bench.run(2500, arriving);
        bench.queue.load.is_overloaded()
    };
    assert!(!is_overloaded_with(1) && is_overloaded_with(2));
}

/// Ticket 10 and later ones have joined after the first miss, at which 80 were waiting.
fn suspect(shed: u64) -> Load {
    Load::Suspect { first_later: 10, length: 80, served: 0, missed: shed * Miss::Shed as u64 }
}

#[test]
fn a_later_call_that_has_waited_long_shows_an_overload_unless_the_queue_shrinks() {
    let shows_overload = |shed, ticket, waiting, waited| {
        let (bench, mut load) = (Bench::new(), suspect(shed));
        load.on_served(ticket, bench.wait(Some(1000), None), waiting, bench.now + ms(waited));
        load.is_overloaded()
    };
    assert!(shows_overload(2, 10, 70, 600));
    assert!(!shows_overload(1, 10, 70, 600), "one miss");
    assert!(!shows_overload(2, 9, 70, 600), "a call of the same burst");
    assert!(!shows_overload(2, 10, 69, 600), "the queue shrinks");
    assert!(!shows_overload(2, 10, 70, 400), "a short wait");
}

/// When the shedding pauses, when the queue is measured, and when it is found not to grow. The patience is 100 ms.
fn ends_of_phases(priority: Option<u16>) -> Vec<u64> {
    let bench = Bench::new();
    let oldest = bench.wait(Some(1000), priority);
    let mut load = Load::overloaded(oldest, bench.now);
    let phase = |load: &Load| match load {
        Load::Overloaded { phase, .. } => Some(std::mem::discriminant(phase)),
        _ => None,
    };
    let ends_phase = |time: &u64| {
        let (before, now) = (phase(&load), bench.now + ms(*time));
        load.on_served(1, oldest, 0, now);
        load.advance_phase(oldest, ms(100), now);
        phase(&load) != before
    };
    (1..6000).filter(ends_phase).collect()
}

#[test]
fn the_shedding_pauses_less_often_and_for_longer_among_calls_with_a_priority() {
    assert_eq!(ends_of_phases(None), [1600, 1700, 1800]);
    assert_eq!(ends_of_phases(Some(1)), [5000, 5100, 5600]);
}

#[test]
fn an_overtaken_call_is_kept_for_100_ms_at_least_and_with_a_priority_for_half_of_its_time() {
    let is_shed = |priority, time| {
        let mut bench = Bench::with_estimate(1);
        bench.queue.load = Load::overloaded(bench.wait(Some(1000), None), bench.now);
        (0..20).for_each(|_| _ = bench.push_wait(bench.wait(Some(1000), priority)));
        bench.at(time).push(1000);
        !bench.shed.is_empty()
    };
    assert!(!is_shed(None, 99) && is_shed(None, 100));
    assert!(!is_shed(Some(1), 499) && is_shed(Some(1), 500));
}

#[test]
fn a_late_call_may_fit_with_much_time_left_or_while_only_older_calls_were_slow() {
    let mut bench = Bench::with_estimate(900);
    let (wait, began) = (bench.wait(Some(1000), None), bench.began);
    assert!(bench.queue.may_fit(wait, began + ms(800)), "they may have sat through an outage");
    bench.queue.on_success(None, ms(1000), ms(700), began + ms(710));
    assert!(bench.queue.may_fit(wait, began + ms(750)));
    assert!(!bench.queue.may_fit(wait, began + ms(800)));
}

#[test]
fn a_call_needs_a_margin_and_more_once_calls_have_missed_their_deadline() {
    let mut bench = Bench::with_estimate(100);
    let (wait, began) = (bench.wait(Some(1000), None), bench.began);
    let last_fit = |queue: &Queue<_>| (0..1000).rfind(|time| queue.fits(wait, began + ms(*time)));
    assert_eq!(last_fit(&bench.queue), Some(850));
    bench.queue.load = suspect(1);
    assert_eq!(last_fit(&bench.queue), Some(837));
}

#[test]
fn the_estimate_of_other_time_limits_counts_once_calls_have_missed_their_deadline() {
    let mut bench = Bench::with_estimate(100);
    let patient = bench.wait(Some(60_000), None);
    assert!(bench.queue.estimate(patient).is_none());
    bench.queue.load = suspect(1);
    assert!(bench.queue.estimate(patient).is_some());
}

#[test]
fn an_overloaded_queue_that_is_idle_by_chance_keeps_its_estimate() {
    let mut bench = Bench::overloaded();
    bench.queue.release(None, bench.now);
    assert_eq!(bench.queue.estimates.longest(), ms(100));
}

#[test]
fn patient_calls_are_shed_early_once_one_of_them_has_timed_out() {
    let mut bench = Bench::overloaded();
    let (patient, ticket) = (bench.wait(Some(10_000), None), bench.push(10_000));
    assert!(!bench.queue.load.sheds_early(patient));
    bench.queue.leave(ticket, bench.began + ms(10_000));
    assert!(bench.queue.load.sheds_early(patient));
}

#[test]
fn a_new_call_or_a_lower_estimate_ends_the_wait_for_the_call_that_tests_it() {
    let arrival: fn(&mut Bench) = |bench| _ = bench.push(1000);
    let successes: fn(&mut Bench) = |bench| {
        (0..50).for_each(|_| bench.queue.on_success(None, ms(1000), ms(1), bench.now));
    };
    for event in [arrival, successes] {
        let mut bench = Bench::with_estimate(900);
        bench.push_many(3, 1000);
        bench.at(500).pop();
        assert!(bench.queue.ready_since().is_none());
        event(&mut bench);
        assert!(bench.queue.ready_since().is_some());
    }
}

#[test]
fn a_late_large_request_is_shed_only_if_a_later_one_fits() {
    let mut bench = Bench::with_estimate(600);
    let late = bench.wait(Some(1000), None);
    let now = bench.at(500).now;
    assert!(bench.queue.admits_large(late, now));
    bench.queue.newest_large = Some(bench.wait(Some(1000), None));
    assert!(!bench.queue.admits_large(late, now));
}

#[test]
fn missed_deadlines_apply_the_brake_unless_calls_succeed_meanwhile() {
    let is_braked = |in_flight, succeeds| {
        let mut bench = Bench::new();
        bench.queue.in_flight = in_flight;
        if succeeds {
            bench.queue.on_success(None, ms(1000), ms(10), bench.began + ms(10));
        }
        (0..5).for_each(|_| bench.queue.on_deadline_passed(bench.began, 8, bench.now));
        bench.queue.is_braked()
    };
    assert!(is_braked(9, false) && !is_braked(9, true) && !is_braked(8, false));
}

#[test]
fn abandoned_calls_apply_the_brake_if_calls_have_grown_as_slow_as_their_callers_wait() {
    let is_braked = |waited| {
        let mut bench = Bench::with_estimate(10);
        bench.queue.in_flight = 9;
        (0..50).for_each(|_| bench.queue.on_success(None, ms(1000), ms(200), bench.now));
        let (sent, now) = (bench.now, bench.now + ms(waited));
        (0..5).for_each(|_| bench.queue.on_abandoned(ms(1000), sent, 8, now));
        bench.queue.is_braked()
    };
    assert!(is_braked(200) && !is_braked(20) && !is_braked(900));
}

#[test]
fn abandoned_calls_apply_no_brake_if_calls_were_always_that_slow() {
    let mut bench = Bench::with_estimate(200);
    bench.queue.in_flight = 9;
    (0..5).for_each(|_| bench.queue.on_abandoned(ms(1000), bench.now, 8, bench.now + ms(200)));
    assert!(!bench.queue.is_braked());
}

/// Applies the brake, and lets one call miss its deadline under it. Returns whether that has lifted the brake.
fn is_lifted_by_one_round(brake: &mut Brake, now: &mut Instant) -> bool {
    let began = std::mem::replace(now, *now + ms(1000));
    brake.apply(8, began);
    brake.on_deadline_passed(began, *now);
    brake.limit().is_none()
}

#[test]
fn calls_that_began_under_the_brake_do_not_apply_it_again() {
    let (mut brake, mut now) = (Brake::default(), Instant::now());
    assert!(is_lifted_by_one_round(&mut brake, &mut now));
    (0..5).for_each(|_| brake.on_miss(8, now - ms(1), now));
    assert_eq!(brake.limit(), None);
    (0..5).for_each(|_| brake.on_miss(8, now, now));
    assert_eq!(brake.limit(), Some(8));
}

#[test]
fn a_brake_is_not_on_trial_if_calls_were_served_up_to_a_miss_and_no_pause_has_followed() {
    let is_on_trial = |pauses| {
        let (mut brake, began) = (Brake::default(), Instant::now());
        let mut now = began + ms(1000);
        brake.on_success(began + ms(900));
        brake.on_deadline_passed(began, now);
        brake.on_empty_queue(if pauses { 0 } else { 1 }, now);
        is_lifted_by_one_round(&mut brake, &mut now)
    };
    assert!(!is_on_trial(false) && is_on_trial(true));
}

#[test]
fn a_success_makes_the_next_trial_short_again() {
    let (mut brake, mut now) = (Brake::default(), Instant::now());
    assert!((0..2).all(|_| is_lifted_by_one_round(&mut brake, &mut now)));
    brake.on_success(now);
    assert!(is_lifted_by_one_round(&mut brake, &mut now));
}

#[test]
fn the_brake_ends_when_no_call_waits_and_less_than_half_of_its_limit_is_in_flight() {
    let mut queue = Queue::<u64> { in_flight: 5, ..Queue::default() };
    let now = Instant::now();
    queue.brake.apply(8, now);
    queue.release(None, now);
    assert_eq!(queue.brake.limit(), Some(8));
    queue.release(None, now);
    assert_eq!(queue.brake.limit(), None);
}

/// Runs bursts of 20 calls that all miss their deadline. Shows for each whether it was free or braked.
fn failing_bursts(bursts: usize) -> String {
    let (mut queue, mut now) = (Queue::<u64>::default(), Instant::now());
    let burst = |_| {
        let is_braked = queue.brake.limit().is_some();
        queue.in_flight = if is_braked { 8 } else { 20 };
        let began = now;
        now += ms(1000);
        while queue.in_flight > 0 {
            queue.on_deadline_passed(began, 8, now);
            queue.release(None, now);
        }
        if is_braked { 'b' } else { 'F' }
    };
    (0..bursts).map(burst).collect()
}

#[test]
fn a_brake_without_a_success_is_lifted_after_ever_more_rounds() {
    assert_eq!(failing_bursts(21), "FFbFbbFbbbbFbbbbbbbbF");
}

#[derive(Debug, Clone)]
enum Step {
    Push { budget: Option<u64>, priority: Option<u16> },
    Pop,
    Succeed,
    Cancel,
    Leave(prop::sample::Index),
    Pass(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let push = (prop::option::weighted(0.9, 1..3000u64), prop::option::weighted(0.3, 0..4u16));
    let step = prop_oneof![
        8 => push.prop_map(|(budget, priority)| Step::Push { budget, priority }),
        4 => Just(Step::Pop),
        2 => Just(Step::Succeed),
        2 => Just(Step::Cancel),
        1 => any::<prop::sample::Index>().prop_map(Step::Leave),
        3 => (1..400u64).prop_map(Step::Pass),
    ];
    prop::collection::vec(step, 0..300)
}

proptest! {
    #[test]
    fn each_waiter_ends_once_and_none_is_stranded(steps in steps()) {
        let (mut bench, mut ended, mut without_deadline) = (Bench::new(), Vec::new(), Vec::new());
        for step in steps {
            let oldest = bench.in_flight.keys().next().copied();
            match step {
                Step::Push { budget, priority } => {
                    let ticket = bench.push_wait(bench.wait(budget, priority));
                    without_deadline.extend(budget.is_none().then_some(ticket));
                }
                Step::Pop if bench.queue.ready_since().is_some() => ended.extend(bench.pop()),
                Step::Pop => {}
                Step::Succeed => oldest.into_iter().for_each(|ticket| bench.succeed(ticket)),
                Step::Cancel => oldest.into_iter().for_each(|ticket| bench.cancel(ticket)),
                Step::Leave(index) => {
                    let ticket = index.index(bench.tickets as usize + 1) as u64;
                    ended.extend(bench.queue.leave(ticket, bench.now));
                }
                Step::Pass(time) => bench.now += ms(time),
            }
            let is_stranded = bench.queue.len() > 0 && bench.queue.ready_since().is_none();
            prop_assert!(!is_stranded || !bench.in_flight.is_empty(), "nothing will wake the queue");
        }
        while let Some(ticket) = bench.pop() {
            ended.push(ticket);
        }
        prop_assert!(without_deadline.iter().all(|ticket| !bench.shed.contains(ticket)));
        ended.append(&mut bench.shed);
        ended.sort_unstable();
        prop_assert_eq!(ended, Vec::from_iter(1..=bench.tickets));
    }
}
