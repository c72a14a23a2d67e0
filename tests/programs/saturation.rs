//! Large requests and responses on a saturated link: what fits succeeds, and the excess is shed before its handler runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{CallError, Config, Peer};
use kit::seeds::simulate;
use kit::star::Star;
use tokio::sync::{Barrier, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{KIB, MIB, MS, SECOND, zeros};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Large {
    Requests,
    Responses,
}

#[derive(Debug, Clone, Copy)]
enum Offered {
    /// Each client makes so many calls at once, and no more.
    Burst(usize),
    /// Each client keeps so many calls in flight.
    InFlight(usize),
    /// Calls begin at this multiple of the link's rate.
    Rate(f64),
}

#[derive(Debug, Clone, Copy)]
struct Case {
    large: Large,
    len: usize,
    clients: usize,
    offered: Offered,
    megabits_per_second: f64,
    handler: Duration,
    within: Duration,
    total_memory: Option<u64>,
}

const READS: Case = Case {
    large: Large::Responses,
    len: MIB,
    clients: 1,
    offered: Offered::Rate(1.5),
    megabits_per_second: 100.0,
    handler: Duration::from_millis(2),
    within: Duration::from_secs(10),
    total_memory: None,
};

/// A load lasts for so many time limits, and is judged in the second half.
const TIME_LIMITS: u32 = 6;

impl Case {
    /// Returns when and how each call has ended.
    async fn run(self) -> Vec<(Duration, Result<(), CallError>)> {
        let mut star = Star::new(1, self.megabits_per_second, |config| match self.total_memory {
            Some(bytes) => config.total_memory(bytes),
            None => config,
        });
        let payload = move |of| if self.large == of { zeros(self.len) } else { Bytes::new() };
        let handler = move |_, _| async move {
            sleep(self.handler).await;
            Ok::<_, String>(payload(Large::Responses))
        };
        star.server.on_call_bytes("work", handler).unwrap();
        let mut peers = Vec::new();
        for _ in 0..self.clients {
            peers.push(star.client().await);
        }
        let begin = Instant::now();
        let lasts = TIME_LIMITS * self.within;
        let (callers, interval, rounds) = match self.offered {
            Offered::Burst(calls) => (self.clients * calls, Duration::ZERO, 1),
            Offered::InFlight(calls) => (self.clients * calls, Duration::ZERO, usize::MAX),
            Offered::Rate(factor) => {
                let interval = self.transmission().div_f64(factor);
                (lasts.div_duration_f64(interval) as usize, interval, 1)
            }
        };
        let (results, mut ended) = mpsc::unbounded_channel();
        let caller = |(n, peer): (u32, Peer)| {
            let results = results.clone();
            async move {
                sleep_until(begin + n * interval).await;
                for _ in 0..rounds {
                    let call = peer.call_shared("work", payload(Large::Requests));
                    let result = call.within(self.within).await.map(drop);
                    results.send((begin.elapsed(), result)).unwrap();
                }
            }
        };
        let _callers: JoinSet<_> =
            (0..).zip(peers.into_iter().cycle()).take(callers).map(caller).collect();
        sleep(lasts).await;
        std::iter::from_fn(|| ended.try_recv().ok()).collect()
    }

    fn transmission(self) -> Duration {
        SECOND.mul_f64(self.len as f64 / (self.megabits_per_second * 125_000.0))
    }

    #[track_caller]
    fn assert_all_succeed(self) {
        let ended = simulate(async || self.run().await);
        let errors = Vec::from_iter(ended.iter().filter(|(_, result)| result.is_err()));
        assert!(
            errors.is_empty(),
            "{self:?}: {} of {} fail: {errors:?}",
            errors.len(),
            ended.len()
        );
    }

    #[track_caller]
    fn assert_goodput_holds(self) {
        let mut ended = simulate(async || self.run().await);
        let half = TIME_LIMITS * self.within / 2;
        ended.retain(|(at, _)| *at >= half);
        let errors = Vec::from_iter(ended.iter().filter_map(|(_, result)| result.as_ref().err()));
        let goodput =
            (self.transmission() * (ended.len() - errors.len()) as u32).div_duration_f64(half);
        let shed = errors.iter().filter(|error| error.is_unhandled()).count();
        let late = errors.len() - shed;
        println!("{self:?}: goodput {goodput:.2}, {shed} shed, {late} late");
        assert!(goodput >= 0.85 && late * 20 <= shed);
    }
}

#[test]
fn burst_that_fits_its_deadline_succeeds() {
    for large in [Large::Requests, Large::Responses] {
        for megabits_per_second in [50.0, 45.0, 40.0] {
            Case { large, clients: 20, offered: Offered::Burst(2), megabits_per_second, ..READS }
                .assert_all_succeed();
        }
    }
}

/// The link is slow for the first half of the deadline, so the first calls suggest that the others cannot finish.
#[tokio::test(start_paused = true)]
async fn no_request_is_shed_for_a_cancelled_one() {
    let link = |megabits: u64| Link::new().delay(MS(1)).rate(megabits * 125_000);
    let simulation = Simulation::new(1, link(20));
    let config = Config::builder("test").build().unwrap();
    let [client, server] = ["a", "b"].map(|host| simulation.start(config.clone(), host).unwrap());
    server.on_call_bytes("put", async |_, _| Ok::<_, String>("")).unwrap();
    let peer = client.peer(server.address()).unwrap();
    peer.connect().await.unwrap();
    let put = || peer.call_shared("put", zeros(MIB));
    let burst: JoinSet<_> = (0..60).map(|_| put()).collect();
    sleep(MS(20)).await;
    timeout(MS(10), put().within(60 * SECOND)).await.unwrap_err();
    sleep(5 * SECOND).await;
    simulation.set_link(client.address(), server.address(), link(1000));
    assert_eq!(burst.join_all().await.into_iter().flatten().count(), 60);
}

#[test]
fn excess_of_large_responses_is_shed() {
    READS.assert_goodput_holds();
}

#[test]
fn excess_of_large_responses_is_shed_whoever_asks_for_them() {
    let reads = Case { megabits_per_second: 25.0, len: 500 * KIB, ..READS };
    Case { clients: 20, ..reads }.assert_goodput_holds();
    Case { clients: 25, offered: Offered::InFlight(4), ..reads }.assert_goodput_holds();
}

#[test]
fn excess_of_large_responses_of_slow_handlers_is_shed() {
    Case { megabits_per_second: 25.0, len: 500 * KIB, handler: SECOND, ..READS }
        .assert_goodput_holds();
}

#[test]
fn goodput_holds_if_memory_is_short_too() {
    for large in [Large::Requests, Large::Responses] {
        Case {
            large,
            clients: 5,
            megabits_per_second: 30.0,
            total_memory: Some(256 << 20),
            ..READS
        }
        .assert_goodput_holds();
    }
}

#[test]
fn long_queue_that_fits_its_deadline_is_not_shed() {
    for large in [Large::Requests, Large::Responses] {
        Case {
            large,
            len: 250 * KIB,
            offered: Offered::InFlight(32),
            megabits_per_second: 10.0,
            ..READS
        }
        .assert_all_succeed();
    }
}

/// Serves `get`, whose request is the length of its response. Calls for an empty one wait until 32 of them have come.
async fn store() -> (Star, Peer) {
    let mut star = Star::new(1, 10.0, |config| config);
    let barrier = Arc::new(Barrier::new(32));
    let get = move |_, mut request: Bytes| {
        let barrier = Arc::clone(&barrier);
        async move {
            let len = request.get_u64() as usize;
            if len == 0 {
                barrier.wait().await;
            }
            Ok::<_, String>(zeros(len))
        }
    };
    star.server.on_call_bytes("get", get).unwrap();
    let peer = star.client().await;
    (star, peer)
}

fn get(
    peer: &Peer,
    calls: usize,
    len: usize,
    within: Duration,
) -> JoinSet<Result<Bytes, CallError>> {
    (0..calls).map(|_| peer.call_bytes("get", (len as u64).to_be_bytes()).within(within)).collect()
}

#[tokio::test(start_paused = true)]
async fn turns_do_not_limit_handlers_once_the_link_is_idle() {
    let (_star, peer) = store().await;
    assert!(get(&peer, 14, MIB, 10 * SECOND).join_all().await.iter().any(Result::is_err));
    assert!(get(&peer, 32, 0, 10 * SECOND).join_all().await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn urgent_small_reads_pass_a_backlog_of_their_method() {
    // The first backlog is late. The second would exceed the peer's memory if its one buffer counted for each response.
    for (len, within) in [(250 * KIB, 10 * SECOND), (8 * MIB, 3600 * SECOND)] {
        let (_star, peer) = store().await;
        let _backlog = get(&peer, 120, len, within);
        for _ in 0..8 {
            sleep(SECOND).await;
            assert!(get(&peer, 1, 100, SECOND).join_all().await[0].is_ok());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn most_of_a_burst_over_several_methods_succeeds() {
    let mut star = Star::new(1, 40.0, |config| config);
    let names = ["a", "b", "c", "d"];
    for name in names {
        star.server.on_call_bytes(name, async |_, _| Ok::<_, String>(zeros(MIB))).unwrap();
    }
    let peer = star.client().await;
    // The link carries 45 of them in time.
    let calls = JoinSet::from_iter((0..60).map(|n| peer.call_bytes(names[n % 4], [])));
    assert!(calls.join_all().await.into_iter().flatten().count() > 30);
}
