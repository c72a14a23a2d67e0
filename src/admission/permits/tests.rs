//! One test for each rule by which a pool shares its permits.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;

use super::*;

fn name(number: u64) -> NameId {
    NameId::new(number).unwrap()
}

fn take_all(pool: &Pool, tier: Tier, name: NameId) -> Vec<Permit> {
    std::iter::from_fn(|| pool.try_admit(tier, name)).collect()
}

#[test]
fn a_free_permit_goes_to_the_name_with_the_fewest_in_flight() {
    let pool = Pool::new(Sizes::exactly(2));
    let mut held = take_all(&pool, Tier::OUTERMOST, name(1));
    let (mut busy, mut idle) = (pin!(pool.acquire_as(name(1))), pin!(pool.acquire_as(name(2))));
    assert!(busy.as_mut().now_or_never().is_none() && idle.as_mut().now_or_never().is_none());
    held.pop();
    assert!(busy.as_mut().now_or_never().is_none() && idle.now_or_never().is_some());
}

#[test]
fn a_waiter_that_is_dropped_gives_up_its_place() {
    let pool = Pool::new(Sizes::exactly(1));
    let held = pool.try_acquire(Tier::OUTERMOST);
    assert!(pool.acquire(Tier::OUTERMOST).now_or_never().is_none());
    assert!(!pool.has_waiters());
    drop(held);
    assert_eq!(pool.in_use(), 0);
}

#[test]
fn each_inner_tier_has_a_reserve_that_no_other_can_take() {
    let pool = Pool::new(Sizes::of_calls(64, 0));
    let tiers = [Tier::OUTERMOST, Tier::Depth(1), Tier::Depth(2), Tier::Reserved];
    let held = tiers.map(|tier| take_all(&pool, tier, name(1)));
    assert_eq!(held.each_ref().map(Vec::len), [64, 8, 4, RESERVED as usize]);
}

#[test]
fn nested_calls_take_shared_permits_too_but_reserved_ones_do_not() {
    let count = |tier| take_all(&Pool::new(Sizes::of_calls(64, 0)), tier, name(1)).len();
    assert_eq!([count(Tier::Depth(1)), count(Tier::Reserved)], [8 + 64, RESERVED as usize]);
}

#[test]
fn a_name_borrows_a_few_spare_permits_and_half_are_kept_for_first_calls() {
    let pool = Pool::new(Sizes::of_calls(64, 8));
    let held = [1, 2, 3, 4, 5, 6, 7, 8].map(|n| take_all(&pool, Tier::OUTERMOST, name(n)));
    assert_eq!(held.each_ref().map(Vec::len), [64, 2, 2, 1, 1, 1, 1, 0]);
    assert!(held[1].iter().all(|permit| permit.is_spare()));
}

#[test]
fn a_small_limit_is_exact() {
    let pool = Pool::new(Sizes::of_calls(31, 31));
    let _held = take_all(&pool, Tier::OUTERMOST, name(1));
    assert!(pool.try_admit(Tier::OUTERMOST, name(2)).is_none());
}

#[test]
fn a_brake_holds_back_only_its_own_name() {
    let pool = Pool::with_brake(Sizes::exactly(8), 2, |_| {});
    let deadline = Instant::now() + Duration::from_secs(60);
    let admit =
        |n| pool.admit(Tier::OUTERMOST, name(n), deadline, None, || {}).now_or_never().flatten();
    let held = [1, 1, 1].map(|n| admit(n).unwrap());
    assert_eq!(held.each_ref().map(|permit| permit.is_excess), [false, false, true]);
    held[2].apply_brake();
    assert!(admit(1).is_none() && admit(2).is_some());
    assert_eq!(
        pool.describe(Tier::OUTERMOST, Some(name(1))),
        "3 of 8 permits in use; this queue has 3 in flight and 0 waiting; braked to 2 in flight"
    );
}

#[test]
fn a_brake_is_reported_once_when_it_is_applied_and_once_when_it_is_lifted() {
    let (changes, reported) = std::sync::mpsc::channel();
    let pool = Pool::with_brake(Sizes::exactly(8), 2, move |change| {
        changes.send((change.name, change.is_applied)).unwrap();
    });
    let held = take_all(&pool, Tier::OUTERMOST, name(1));
    held.iter().for_each(|permit| permit.apply_brake());
    assert_eq!(Vec::from_iter(reported.try_iter()), [(name(1), true)]);
    drop(held);
    assert_eq!(Vec::from_iter(reported.try_iter()), [(name(1), false)]);
}

#[test]
fn a_pool_that_shrinks_grants_nothing_until_it_is_within_its_size() {
    let pool = Pool::new(Sizes::exactly(3));
    let mut held = take_all(&pool, Tier::OUTERMOST, name(1));
    pool.resize(Sizes::exactly(2));
    held.pop();
    assert!(pool.try_acquire(Tier::OUTERMOST).is_none());
    held.pop();
    assert!(pool.try_acquire(Tier::OUTERMOST).is_some());
}
