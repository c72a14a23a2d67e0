//! Which calls a limited method sheds, if they differ, or belong together.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::group::Group;
use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method};
use kit::Random;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

/// Sleeps for so many milliseconds.
const WORK: Method<u64, ()> = Method::new("work");

fn nodes(network: &InProcessNetwork, role: &str, count: usize) -> Vec<ClusterTransport> {
    let config = Config::builder("test").build().unwrap();
    let start = |n| ClusterTransport::in_process(config.clone(), network, &format!("{role}{n}"));
    (0..count).map(|n| start(n).unwrap()).collect()
}

/// The times of a Poisson process.
fn arrivals(random: &mut Random, per_second: f64, lasts: Duration) -> Vec<Duration> {
    let next = |at: &Duration| Some(*at + SECOND.mul_f64(-(1.0 - random.unit()).ln() / per_second));
    std::iter::successors(Some(Duration::ZERO), next).take_while(|at| *at < lasts).collect()
}

/// Each shard can serve 160 calls a second.
#[tokio::test(start_paused = true)]
async fn shards_shed_the_same_requests() {
    for (front_ends, load) in [(2, 1.2), (2, 3.0), (10, 2.0)] {
        let network = InProcessNetwork::with_seed(1);
        let (shards, front) = (nodes(&network, "shard", 10), nodes(&network, "front", front_ends));
        let durations = Arc::new(Mutex::new(Random::new(1)));
        for shard in &shards {
            let work = async |durations: Arc<Mutex<Random>>, _, _| {
                let duration = durations.lock().unwrap().millis(25, 74);
                sleep(duration).await;
                Ok(())
            };
            WORK.max_concurrency(8).serve_with(shard, Arc::clone(&durations), work).unwrap();
        }
        let members = || shards.iter().map(|shard| shard.address().clone());
        let groups = Vec::from_iter(front.iter().map(|node| Group::new(node, members())));
        let (begin, mut requests) = (Instant::now(), JoinSet::new());
        let times = arrivals(&mut Random::new(2), 160.0 * load, 20 * SECOND);
        for (at, group) in times.into_iter().zip(groups.iter().cycle()) {
            sleep_until(begin + at).await;
            let all = group.all(WORK, &0).within(SECOND);
            requests.spawn(async move { all.await.is_ok() && at >= 5 * SECOND });
        }
        let good = requests.join_all().await.into_iter().filter(|good| *good).count();
        let goodput = good as f64 / (15.0 * 160.0);
        println!("{front_ends} front ends, load {load}: {goodput:.2}");
        assert!(goodput >= 0.8);
    }
}

/// A call: when it begins, its milliseconds of work, and its time limit.
type Planned = (Duration, u64, Duration);

/// Returns which calls succeed with `max_concurrency(8)`, and which with a semaphore in the handler.
async fn beside_semaphore(calls: &[Planned]) -> [Vec<bool>; 2] {
    let run = async |method: Method<u64, ()>, permits: usize| {
        let network = InProcessNetwork::with_seed(1);
        let (server, clients) = (nodes(&network, "server", 1).remove(0), nodes(&network, "c", 10));
        let work = async |permits: Arc<Semaphore>, _, ms| {
            let _permit = permits.acquire().await;
            sleep(MS(ms)).await;
            Ok(())
        };
        method.serve_with(&server, Arc::new(Semaphore::new(permits)), work).unwrap();
        let (begin, mut tasks) = (Instant::now(), Vec::new());
        for ((at, ms, limit), client) in calls.iter().zip(clients.iter().cycle()) {
            sleep_until(begin + *at).await;
            tasks.push(tokio::spawn(WORK.call(client, server.address(), ms).within(*limit)));
        }
        let results = futures_util::future::join_all(tasks).await;
        results.into_iter().map(|result| result.unwrap().is_ok()).collect()
    };
    [run(WORK.max_concurrency(8), 100).await, run(WORK, 8).await]
}

fn failures(succeeded: &[bool]) -> usize {
    succeeded.iter().filter(|succeeded| !**succeeded).count()
}

#[tokio::test(start_paused = true)]
async fn slow_calls_do_not_get_quick_ones_shed() {
    let mut random = Random::new(1);
    let mut kind = |per_second, ms, limit| {
        Vec::from_iter(
            arrivals(&mut random, per_second, 100 * SECOND).into_iter().map(|at| (at, ms, limit)),
        )
    };
    let mut calls = [kind(100.0, 2, SECOND), kind(6.2, 1000, 30 * SECOND)].concat();
    calls.sort();
    let [ours, semaphore] = beside_semaphore(&calls).await;
    let only_ours = ours.iter().zip(&semaphore).filter(|(ours, theirs)| **theirs && !**ours);
    println!("{} fail, and {} with a semaphore", failures(&ours), failures(&semaphore));
    assert_eq!(only_ours.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn impatient_calls_do_not_get_a_patient_burst_shed() {
    let impatient = arrivals(&mut Random::new(1), 100.0, 10 * SECOND).into_iter();
    let mut calls = vec![(Duration::ZERO, 20, 60 * SECOND); 2000];
    calls.extend(impatient.map(|at| (at, 20, MS(700))));
    let [ours, semaphore] = beside_semaphore(&calls).await;
    println!("{} fail, and {} with a semaphore", failures(&ours), failures(&semaphore));
    assert_eq!(failures(&ours), 0);
}

/// The workers always keep a queue, but none of their calls is late.
#[tokio::test(start_paused = true)]
async fn impatient_calls_do_not_starve_a_patient_one() {
    let network = InProcessNetwork::with_seed(1);
    let (server, client) =
        (nodes(&network, "server", 1).remove(0), nodes(&network, "c", 1).remove(0));
    let work = async |_, ms| {
        sleep(MS(ms)).await;
        Ok(())
    };
    WORK.max_concurrency(4).serve(&server, work).unwrap();
    let mut workers = JoinSet::new();
    for _ in 0..80 {
        let (client, to) = (client.clone(), server.address().clone());
        workers.spawn(
            async move { while WORK.call(&client, &to, &20).within(SECOND).await.is_ok() {} },
        );
    }
    sleep(SECOND).await;
    let begin = Instant::now();
    WORK.call(&client, server.address(), &20).within(60 * SECOND).await.unwrap();
    assert!(begin.elapsed() < SECOND / 2 && workers.try_join_next().is_none());
}

/// The caller's `max_calls` bounds the server's queue to just less than the time limit, and so may hide the overload from it.
#[tokio::test(start_paused = true)]
async fn overload_by_one_caller_keeps_latency_low() {
    for load in [2, 5, 10] {
        let network = InProcessNetwork::with_seed(1);
        let (server, client) =
            (nodes(&network, "server", 1).remove(0), nodes(&network, "c", 1).remove(0));
        let work = async |_, ms| {
            sleep(MS(ms)).await;
            Ok(())
        };
        WORK.max_concurrency(32).serve(&server, work).unwrap();
        let (begin, mut calls) = (Instant::now(), JoinSet::new());
        for at in (0..10 * 320 * load).map(|n| SECOND * n / (320 * load)) {
            sleep_until(begin + at).await;
            let call = WORK.call(&client, server.address(), &100).within(SECOND);
            calls.spawn(async move {
                (call.await.is_ok() && at >= 3 * SECOND).then(|| begin.elapsed() - at)
            });
        }
        let mut took = Vec::from_iter(calls.join_all().await.into_iter().flatten());
        took.sort();
        let (goodput, median) = (took.len() as f64 / (7.0 * 320.0), took[took.len() / 2]);
        println!("load {load}: goodput {goodput:.2}, median {median:?}");
        assert!(goodput >= 0.9 && median < MS(300));
    }
}
