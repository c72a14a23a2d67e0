//! Which member `any` chooses: among several bad ones, for streams, for many clients, and beside "fewest calls in flight".

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster_quic::status::Code;
use cluster_quic::{Duplex, Feed, Upload};
use futures_util::future::join_all;
use futures_util::stream;
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::targets::{load, over, p99, work};
use super::*;

#[tokio::test(start_paused = true)]
async fn member_whose_streams_fail_at_once_gets_few_until_it_recovers() {
    const STREAMS: u64 = 400;
    const UPLOAD: Upload<(), u8, ()> = Upload::new("upload");
    const FEED: Feed<(), u8> = Feed::new("feed");
    const DUPLEX: Duplex<(), u8, u8> = Duplex::new("duplex");
    for (kind, workers) in [(0, 1), (0, 8), (1, 1), (1, 8), (2, 8), (3, 8)] {
        let (cluster, opened) = (Cluster::new(1, 3), Arc::new(AtomicU64::new(0)));
        let is_broken = Arc::new(Mutex::new(true));
        for (n, member) in cluster.members.iter().enumerate() {
            let (opened, is_broken) = (Arc::clone(&opened), Arc::clone(&is_broken));
            let work = move || {
                opened.fetch_add(u64::from(n == 0), Relaxed);
                let fails = n == 0 && *is_broken.lock().unwrap();
                async move {
                    if fails {
                        return Err("disk full".to_owned());
                    }
                    sleep(MS(50)).await;
                    Ok(())
                }
            };
            UPLOAD.serve_with(member, work.clone(), |work, _, (), _| work()).unwrap();
            let of_duplex = work.clone();
            let duplex = move |_, (), items, _| {
                let work = of_duplex();
                async { work.await.map(|()| drop(items)) }
            };
            DUPLEX.serve(member, duplex).unwrap();
            let feed = move |_, ()| {
                let work = work();
                async { Ok(stream::once(async { work.await.map(|()| 0) })) }
            };
            FEED.serve_fallible(member, feed).unwrap();
        }
        let worker = async |_| {
            for _ in 0..STREAMS / workers {
                match kind {
                    0 => _ = cluster.group.any(UPLOAD, &()).await.unwrap().finish().await,
                    1 => _ = cluster.group.any(FEED, &()).await.unwrap().recv().await,
                    3 => {
                        let (mut sender, _items) = cluster.group.any(DUPLEX, &()).await.unwrap();
                        for _ in 0..8 {
                            if sender.send(&0).await.is_err() {
                                break;
                            }
                            sleep(MS(5)).await;
                        }
                    }
                    _ => {
                        let (_sender, mut items) = cluster.group.any(DUPLEX, &()).await.unwrap();
                        items.recv().await;
                    }
                }
            }
        };
        join_all((0..workers).map(worker)).await;
        let broken = opened.swap(0, Relaxed);
        *is_broken.lock().unwrap() = false;
        join_all((0..workers).map(worker)).await;
        println!("kind {kind}, {workers} workers: {broken} of {STREAMS}, then {opened:?}");
        assert!(broken < STREAMS / 20 && opened.load(Relaxed) > STREAMS / 5);
    }
}

#[test]
fn several_bad_members_fail_few_calls_and_hedging_hides_them() {
    const CALLS: u64 = 1500;
    over("several_bad", async |seed| {
        let (period, members) =
            [(MS(2), (12, 5)), (MS(5), (5, 2)), (MS(40), (3, 2))][seed as usize % 3];
        let (size, bad) = members;
        let run = async |hangs: bool, method| {
            let cluster = Cluster::new(seed, size);
            cluster.serve_all(MS(0)).await;
            for n in 0..size {
                match (n < bad, hangs) {
                    (false, _) => cluster.serve(n, WORK, work(seed << 8 | n as u64, 1)),
                    (true, true) => cluster.serve(n, WORK, work(seed, 10_000)),
                    (true, false) => {
                        cluster.serve(n, WORK, |_| (MS(0), Err(Status::new(Code::Internal, ""))));
                    }
                }
            }
            let calls = load(&cluster.group, method, (CALLS, period), SECOND).await;
            (calls.iter().filter(|call| call.result.is_err()).count() as u64, p99(&calls))
        };
        let [(failing, _), (hung, _)] = [run(false, WORK).await, run(true, WORK).await];
        let (failed, p99) = run(true, WORK.idempotent().hedged()).await;
        println!(
            "every {period:?}, {members:?}: {failing} and {hung} of {CALLS} fail; hedged {failed}, p99 {p99:?}"
        );
        assert!(failing.max(hung) < CALLS * 3 / 100 && failed <= CALLS / 500 && p99 < MS(70));
    });
}

#[test]
fn retries_of_many_clients_add_at_most_a_fifth_to_an_overload() {
    const CLIENTS: u32 = 100;
    const CALLS: u64 = 60;
    let run = async |seed| {
        let method = [WORK, WORK.idempotent().hedged()][seed as usize % 2];
        let (cluster, attempts) = (Cluster::new(seed, 5), Arc::new(AtomicU64::new(0)));
        (0..5).for_each(|n| cluster.serve(n, WORK.max_concurrency(8), |_| (MS(100), Ok(()))));
        let clients =
            Vec::from_iter((0..CLIENTS).map(|n| start(&cluster.simulation, &format!("c{n}"))));
        let groups =
            Vec::from_iter(clients.iter().map(|node| Group::new(node, cluster.group.members())));
        if seed % 2 == 1 {
            // The clients have saved retries in better times.
            join_all(groups.iter().map(|group| load(group, method, (20, MS(300)), 10 * SECOND)))
                .await;
        }
        let mut loads = Vec::new();
        for (client, group) in clients.iter().zip(&groups) {
            let attempts = Arc::clone(&attempts);
            client.replace_outgoing_interceptor(move |request| {
                attempts.fetch_add(1, Relaxed);
                async move { _ = request.proceed().await }
            });
            // The members can do 400 calls a second.
            loads.push(load(group, method, (CALLS, SECOND / 12), SECOND));
            sleep(MS(1)).await;
        }
        let calls = join_all(loads).await;
        let answered = calls.iter().flatten().filter(|call| call.result.is_ok()).count();
        let (attempts, offered) = (attempts.load(Relaxed), u64::from(CLIENTS) * CALLS);
        println!("{answered} answered; {attempts} attempts for {offered} calls");
        assert!(answered > 1900 && attempts <= offered * 6 / 5);
    };
    over_seeds("many_clients", 2, |seed| simulate(async || run(seed).await), |_| String::new());
}

#[derive(Debug, Clone)]
struct Scenario {
    workers: usize,
    /// By how much each member is slower than usual.
    factors: Vec<u32>,
    /// How many calls a member runs at a time.
    threads: usize,
    /// The share of the calls that take 50 times as long.
    costly: f64,
}

const HUNG: u32 = 100_000;

impl Scenario {
    fn of(seed: u64) -> Self {
        let mut random = Random::new(seed);
        match seed {
            0 => Self { workers: 16, factors: vec![HUNG, 1, 1, 1, 1], threads: 64, costly: 0.0 },
            1 => Self { workers: 4, factors: vec![1; 5], threads: 1, costly: 0.03 },
            _ => Self {
                workers: random.pick(&[1, 3, 8, 16, 48]),
                factors: (0..random.pick(&[1, 2, 4, 9, 24]))
                    .map(|_| random.pick(&[1, 1, 1, 1, 1, 2, 10, HUNG]))
                    .chain([1])
                    .collect(),
                threads: random.pick(&[1, 4, 64]),
                costly: random.pick(&[0.0, 0.03, 0.1]),
            },
        }
    }

    /// Returns the successful calls per second, and the p90 of all calls.
    async fn run(&self, seed: u64, by_group: bool) -> (f64, Duration) {
        const CALLS: u64 = 2000;
        let cluster = Cluster::new(seed, self.factors.len());
        cluster.serve_all(MS(0)).await;
        for (member, &factor) in cluster.members.iter().zip(&self.factors) {
            let handler = move |threads: Arc<Semaphore>, _, millis| async move {
                let _thread = threads.acquire().await;
                sleep(MS(millis) * factor).await;
                Ok(0)
            };
            member.remove_handler(WORK);
            WORK.serve_with(member, Arc::new(Semaphore::new(self.threads)), handler).unwrap();
        }
        let (requests, ties) = (Mutex::new(Random::new(seed)), Mutex::new(Random::new(!seed)));
        let (in_flight, begun) =
            (Vec::from_iter(self.factors.iter().map(|_| AtomicU64::new(0))), AtomicU64::new(0));
        let (begin, last, ended) =
            (Instant::now(), Mutex::new(Duration::ZERO), Mutex::new(Vec::new()));
        let worker = async |_| {
            while begun.fetch_add(1, Relaxed) < CALLS {
                let millis = {
                    let mut random = requests.lock().unwrap();
                    random.between(3, 7) * if random.chance(self.costly) { 50 } else { 1 }
                };
                let began = Instant::now();
                *last.lock().unwrap() = began - begin;
                let result = if by_group {
                    cluster.group.any(WORK, &millis).await
                } else {
                    let rank =
                        |n: &usize| (in_flight[*n].load(Relaxed), ties.lock().unwrap().next());
                    let n = (0..in_flight.len()).min_by_key(rank).unwrap();
                    in_flight[n].fetch_add(1, Relaxed);
                    let result = WORK.call(&cluster.client, cluster.address(n), &millis).await;
                    in_flight[n].fetch_sub(1, Relaxed);
                    result
                };
                ended.lock().unwrap().push((began.elapsed(), result.is_ok()));
            }
        };
        join_all((0..self.workers).map(worker)).await;
        let mut ended = ended.into_inner().unwrap();
        ended.sort();
        let succeeded = ended.iter().filter(|(_, is_ok)| *is_ok).count() as f64;
        (succeeded / last.into_inner().unwrap().as_secs_f64(), ended[ended.len() * 9 / 10].0)
    }
}

#[test]
fn group_is_never_much_worse_than_fewest_calls_in_flight() {
    let run = |seed| {
        let scenario = Scenario::of(seed);
        let [group, rule] =
            [true, false].map(|by_group| simulate(async || scenario.run(seed, by_group).await));
        println!("seed {seed}: the group {group:.0?}, the rule {rule:.0?}; {scenario:?}");
        // In the first two, a balancer that goes by average latency does far worse than the rule.
        let (rate, latency) = if seed < 2 { (1.0, 1.0) } else { (0.85, 1.5) };
        assert!(group.0 >= rule.0 * rate && group.1 <= rule.1.mul_f64(latency));
    };
    over_seeds("group_is_never_much_worse", 6, run, |seed| format!("{:?}\n", Scenario::of(seed)));
}
