//! Five members under load: a rolling restart, a crash, a bad member and an overload.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_quic::status::Code;
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use super::*;

const MEMBERS: usize = 5;

pub(super) struct Ended {
    id: u64,
    began: Instant,
    took: Duration,
    pub(super) result: Result<usize, MethodError<Status>>,
}

/// Starts `count` calls, one every `period`, however long they take.
pub(super) fn load(
    group: &Group,
    method: Method<u64, usize, Status>,
    (count, period): (u64, Duration),
    limit: Duration,
) -> impl Future<Output = Vec<Ended>> + use<> {
    let group = group.clone();
    let task = tokio::spawn(async move {
        let (mut calls, mut ticks) = (JoinSet::new(), interval(period));
        for id in 0..count {
            ticks.tick().await;
            let (group, began) = (group.clone(), Instant::now());
            calls.spawn(async move {
                let result = group.any(method, &id).within(limit).await;
                Ended { id, began, took: began.elapsed(), result }
            });
        }
        calls.join_all().await
    });
    async { task.await.unwrap() }
}

/// From 10 to 30 ms, times `factor`.
pub(super) fn work(seed: u64, factor: u32) -> impl Fn(u64) -> (Duration, Result<(), Status>) {
    let random = Mutex::new(Random::new(seed));
    move |_| (random.lock().unwrap().millis(10, 30) * factor, Ok(()))
}

async fn healthy(seed: u64) -> Cluster {
    let cluster = Cluster::new(seed, MEMBERS);
    cluster.serve_all(Duration::ZERO).await;
    (0..MEMBERS).for_each(|n| cluster.serve(n, WORK, work(seed << 8 | n as u64, 1)));
    cluster
}

pub(super) fn over(test: &str, run: impl AsyncFn(u64) + Sync) {
    over_seeds(test, 3, |seed| simulate(async || run(seed).await), |_| String::new());
}

#[track_caller]
fn assert_all_succeed(calls: &[Ended]) {
    let failed: Vec<_> = calls.iter().filter_map(|call| call.result.as_ref().err()).collect();
    assert!(failed.is_empty(), "{} calls failed, first {}", failed.len(), failed[0]);
}

pub(super) fn p99(calls: &[Ended]) -> Duration {
    let mut times: Vec<_> = calls.iter().map(|call| call.took).collect();
    times.sort();
    times[times.len() * 99 / 100]
}

#[test]
fn rolling_restart_fails_no_call_and_repeats_none() {
    over("rolling_restart", async |seed| {
        let mut cluster = healthy(seed).await;
        let calls = load(&cluster.group, WORK, (5000, MS(3)), 10 * SECOND);
        let mut random = Random::new(seed);
        for n in 0..MEMBERS {
            sleep(random.millis(200, 1500)).await;
            assert!(cluster.members[n].shutdown(5 * SECOND).await.is_clean());
            sleep(random.millis(0, 1000)).await;
            cluster.members[n] = start(&cluster.simulation, &format!("n{n}"));
            // Meanwhile it has no handler.
            sleep(random.millis(0, 300)).await;
            cluster.serve(n, WORK, work(seed, 1));
        }
        let calls = calls.await;
        assert_all_succeed(&calls);
        assert_eq!(cluster.handled.lock().unwrap().len(), calls.len());
        let late = calls.iter().filter(|call| call.id >= 4700);
        let serving: HashSet<_> = late.flat_map(|call| call.result.clone()).collect();
        assert_eq!(serving.len(), MEMBERS, "the restarted members get calls again");
    });
}

#[test]
fn crash_fails_only_calls_in_flight_that_are_not_idempotent() {
    over("crash", async |seed| {
        for (method, is_idempotent) in [(WORK.idempotent(), true), (WORK, false)] {
            let cluster = healthy(seed).await;
            let calls = load(&cluster.group, method, (2000, MS(2)), 10 * SECOND);
            sleep(SECOND).await;
            cluster.simulation.kill(cluster.address(seed as usize % MEMBERS));
            let (killed, calls) = (Instant::now(), calls.await);
            let slowest = calls.iter().map(|call| call.took).max().unwrap();
            let failed: Vec<_> = calls.iter().filter(|call| call.result.is_err()).collect();
            println!(
                "idempotent: {is_idempotent}; {} failed, the slowest took {slowest:?}",
                failed.len()
            );
            if is_idempotent {
                assert_all_succeed(&calls);
                assert!((MS(400)..=MS(1500)).contains(&slowest), "{slowest:?}");
                continue;
            }
            // Until the silence is noticed, a few more are sent to the dead member.
            assert!((1..=15).contains(&failed.len()), "{}", failed.len());
            for call in failed {
                assert!(
                    call.began < killed + SECOND
                        && !call.result.clone().unwrap_err().is_unhandled()
                );
            }
            let handled = cluster.handled.lock().unwrap();
            assert_eq!(
                handled.iter().map(|(id, _)| id).collect::<HashSet<_>>().len(),
                handled.len()
            );
        }
    });
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bad {
    Slow,
    Hung,
    NoHandler,
    Unavailable,
    /// These two are not retried.
    Refused,
    Internal,
}

/// Counts the attempts at each member.
fn count_attempts(cluster: &Cluster) -> Arc<[AtomicU64; MEMBERS]> {
    let attempts = Arc::<[AtomicU64; MEMBERS]>::default();
    let (counts, members) = (Arc::clone(&attempts), cluster.group.members());
    cluster.client.replace_outgoing_interceptor(move |request| {
        let n = members.iter().position(|member| member == request.peer().address()).unwrap();
        counts[n].fetch_add(1, Ordering::Relaxed);
        async move { _ = request.proceed().await }
    });
    attempts
}

#[test]
fn bad_member_gets_few_calls_and_hedging_hides_it() {
    const CALLS: u64 = 1500;
    let run = async |seed, period, bad: Option<Bad>| {
        let cluster = healthy(seed).await;
        let fail = |code| cluster.serve(0, WORK, move |_| (MS(0), Err(Status::new(code, ""))));
        match bad {
            None => {}
            Some(Bad::Slow) => cluster.serve(0, WORK, work(seed, 10)),
            Some(Bad::Hung) => cluster.serve(0, WORK, work(seed, 10_000)),
            Some(Bad::NoHandler) => _ = cluster.members[0].remove_handler(WORK),
            Some(Bad::Unavailable) => fail(Code::Unavailable),
            Some(Bad::Internal) => fail(Code::Internal),
            Some(Bad::Refused) => {
                cluster.members[0].replace_incoming_interceptor(async |_| Err("no"))
            }
        }
        let attempts = count_attempts(&cluster);
        let calls =
            load(&cluster.group, WORK.idempotent().hedged(), (CALLS, period), 10 * SECOND).await;
        if !matches!(bad, Some(Bad::Refused | Bad::Internal)) {
            assert_all_succeed(&calls);
        }
        (attempts[0].load(Ordering::Relaxed), p99(&calls))
    };
    over("bad_member", async |seed| {
        // From 20 calls in flight down to one at a time.
        let period = MS([1, 8, 100][seed as usize % 3]);
        let (share, usual) = run(seed, period, None).await;
        assert!(share > CALLS / 10, "a healthy member got {share} calls");
        use Bad::*;
        for bad in [Slow, Hung, NoHandler, Unavailable, Refused, Internal] {
            let (share, p99) = run(seed, period, Some(bad)).await;
            println!(
                "every {period:?}, {bad:?}: {share} of {CALLS} calls; p99 {p99:?}, healthy {usual:?}"
            );
            assert!(share < CALLS / 10 && p99 <= 2 * usual);
        }
    });
}

#[test]
fn overload_keeps_its_goodput_and_retries_add_little() {
    const TAKES: Duration = Duration::from_millis(100);
    const LIMIT: u32 = 8;
    // What all members can do in 10 s.
    const CAPACITY: u64 = MEMBERS as u64 * LIMIT as u64 * 100;
    over("overload", async |seed| {
        let method = [WORK, WORK.idempotent(), WORK.idempotent().hedged()][seed as usize % 3];
        let cluster = healthy(seed).await;
        (0..MEMBERS)
            .for_each(|n| cluster.serve(n, WORK.max_concurrency(LIMIT), |_| (TAKES, Ok(()))));
        let (attempts, end) = (count_attempts(&cluster), Instant::now() + 10 * SECOND);
        let offered = (3 * CAPACITY, 10 * SECOND / (3 * CAPACITY) as u32);
        let calls = load(&cluster.group, method, offered, SECOND).await;
        let in_time = |call: &&Ended| call.result.is_ok() && call.began + call.took <= end;
        let answered = calls.iter().filter(in_time).count() as u64;
        let attempts: u64 = attempts.iter().map(|n| n.load(Ordering::Relaxed)).sum();
        println!("{answered} of {CAPACITY} answered; {attempts} attempts for {} calls", offered.0);
        assert!(answered > CAPACITY * 9 / 10 && attempts <= offered.0 * 6 / 5);
    });
}

/// The member has been the fastest by far, and the others have long queues.
#[test]
fn member_that_begins_to_fail_at_once_loses_its_calls() {
    over("begins_to_fail", async |seed| {
        let code = [Code::Internal, Code::Unknown, Code::Unavailable][seed as usize % 3];
        let cluster = healthy(seed).await;
        cluster.serve(0, WORK, |_| (MS(0), Ok(())));
        load(&cluster.group, WORK, (200, MS(2)), SECOND).await;
        cluster.serve(0, WORK, move |_| (MS(0), Err(Status::new(code, ""))));
        (1..MEMBERS).for_each(|n| cluster.serve(n, WORK, work(seed, 50)));
        let attempts = count_attempts(&cluster);
        load(&cluster.group, WORK, (1000, MS(2)), 10 * SECOND).await;
        let ids = Vec::from_iter(0..1000);
        futures_util::future::join_all(ids.iter().map(|id| cluster.group.any(WORK, id))).await;
        let share = attempts[0].load(Ordering::Relaxed);
        println!("{code:?}: {share} of 2000 calls");
        assert!(share < 100);
    });
}

#[test]
fn errors_that_all_members_return_count_against_none() {
    over("usual_errors", async |seed| {
        let (cluster, percent) = (healthy(seed).await, [50, 90, 100][seed as usize % 3]);
        for n in 0..MEMBERS {
            let (work, mut random) =
                (work(seed << 8 | n as u64, if n == 0 { 10 } else { 1 }), Random::new(seed));
            let misses = Vec::from_iter((0..1500).map(|_| random.below(100) < percent));
            let result = move |id| {
                if misses[id as usize] { Err(Status::new(Code::NotFound, "")) } else { Ok(()) }
            };
            cluster.serve(n, WORK, move |id| (work(id).0, result(id)));
        }
        let attempts = count_attempts(&cluster);
        let calls = load(&cluster.group, WORK.idempotent().hedged(), (1500, MS(4)), SECOND).await;
        println!("{percent} % misses: {attempts:?}, p99 {:?}", p99(&calls));
        assert!(
            p99(&calls) <= MS(64) && attempts[1..].iter().all(|n| n.load(Ordering::Relaxed) > 250)
        );
    });
}
