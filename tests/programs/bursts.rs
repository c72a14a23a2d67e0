//! The default congestion controller carries bursts about as soon as Cubic does, and both forget what has happened long before.

use std::time::Duration;

use bytes::Bytes;
use cluster_quic::Config;
use cluster_quic::options::Congestion;
use cluster_quic::simulation::{Link, Simulation};
use futures_util::future::join_all;
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::time::{Instant, sleep};

use crate::{KIB, MIB, MS, SECOND, zeros};

/// On a link of 1 Gbit/s, small calls run for a second with some `loss`. Then so many `calls` follow, each after a `pause`.
#[derive(Debug, Clone, Copy)]
struct Bursts {
    rtt: Duration,
    loss: f64,
    pause: Duration,
    calls: usize,
    len: usize,
}

impl Bursts {
    fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed);
        Self {
            rtt: MS(random.pick(&[1, 2, 4, 10, 20, 80])),
            loss: random.pick(&[0.0, 0.0, 0.05, 0.2]),
            pause: MS(random.pick(&[0, 50, 1000, 120_000])),
            calls: random.pick(&[1, 3, 11]),
            len: random.pick(&[50 * KIB, 200 * KIB, MIB, 4 * MIB]),
        }
    }

    /// How long the last call takes.
    fn time(self, congestion: Congestion) -> Duration {
        simulate(async || {
            let link = || Link::new().delay(self.rtt / 2).rate(125_000_000);
            let simulation = Simulation::new(1, link());
            let config = Config::builder("test").congestion(congestion).build().unwrap();
            let [a, b] = ["a", "b"].map(|host| simulation.start(config.clone(), host).unwrap());
            b.on_call_bytes("put", async |_, _| Ok::<_, String>(Bytes::new())).unwrap();
            let peer = a.peer(b.address()).unwrap();
            let put =
                async |len| peer.call_shared("put", zeros(len)).within(60 * SECOND).await.unwrap();
            put(100).await;
            simulation.set_link(a.address(), b.address(), link().loss(self.loss));
            let mut begin = Instant::now();
            while begin.elapsed() < SECOND {
                join_all([100; 4].map(&put)).await;
            }
            simulation.set_link(a.address(), b.address(), link());
            for _ in 0..self.calls {
                sleep(self.pause).await;
                begin = Instant::now();
                put(self.len).await;
            }
            begin.elapsed()
        })
    }

    fn relative_to_cubic(self) -> f64 {
        let [ours, cubic] = [Congestion::LowDelay, Congestion::Cubic].map(|one| self.time(one));
        println!("{:.2}: {ours:?} and {cubic:?} for {self:?}", ours.div_duration_f64(cubic));
        ours.div_duration_f64(cubic)
    }
}

#[test]
fn past_losses_are_forgotten() {
    let bursts = Bursts { rtt: MS(1), loss: 0.2, pause: 120 * SECOND, calls: 1, len: MIB };
    assert!(bursts.relative_to_cubic() <= 1.5);
}

/// The time of a large call with Cubic, a minute after an `outage` that has hit small calls.
fn time_with_cubic_after(outage: Duration) -> Duration {
    simulate(async || {
        let simulation = Simulation::new(1, Link::new().delay(MS(10)).rate(125_000_000));
        let config = Config::builder("test").congestion(Congestion::Cubic).build().unwrap();
        let [a, b] = ["a", "b"].map(|host| simulation.start(config.clone(), host).unwrap());
        b.on_call_bytes("put", async |_, _| Ok::<_, String>(Bytes::new())).unwrap();
        let peer = a.peer(b.address()).unwrap();
        let put = async |len| peer.call_shared("put", zeros(len)).await.unwrap();
        put(KIB).await;
        let outage = async {
            simulation.partition(a.address(), b.address());
            sleep(outage).await;
            simulation.heal(a.address(), b.address());
        };
        tokio::join!(biased; outage, put(KIB));
        sleep(60 * SECOND).await;
        let begin = Instant::now();
        put(8 * MIB).await;
        begin.elapsed()
    })
}

#[test]
fn cubic_has_a_slow_start_after_an_outage() {
    let [usual, after] = [MS(0), SECOND].map(time_with_cubic_after);
    assert!(after <= usual.mul_f64(1.5), "{after:?}, and {usual:?} without the outage");
}

#[test]
fn the_first_burst_has_a_slow_start() {
    let bursts = Bursts { rtt: MS(2), loss: 0.0, pause: MS(0), calls: 1, len: MIB };
    assert!(bursts.relative_to_cubic() <= 1.5);
}

#[test]
fn bursts_that_are_shorter_than_a_round_trip_raise_the_rate() {
    let bursts = Bursts { rtt: MS(20), loss: 0.0, pause: MS(0), calls: 11, len: 200 * KIB };
    let time = bursts.time(Congestion::LowDelay);
    assert!(time <= MS(27), "{time:?}");
}

#[test]
fn drawn_bursts_keep_up_with_cubic() {
    let run = |seed| {
        let bursts = Bursts::draw(seed);
        // The startup on a longer path is paced, to keep its queue short.
        let is_paced_startup = bursts.calls == 1 && bursts.rtt >= MS(10);
        assert!(bursts.relative_to_cubic() <= if is_paced_startup { 2.0 } else { 1.5 });
    };
    over_seeds("drawn_bursts", 40, run, |seed| format!("{:?}", Bursts::draw(seed)));
}

/// Twenty calls of 20 kB, and then ten of 300 kB after a `pause` each. Returns the slowest of those, relative to its transmission.
async fn slowest_burst(megabits_per_second: u64, queue_bytes: u64, pause: Duration) -> f64 {
    const BURST_BYTES: usize = 300_000;
    let rate = megabits_per_second * 125_000;
    let simulation = Simulation::new(1, Link::new().delay(MS(1)).rate(rate).queue(queue_bytes));
    let config = Config::builder("test").build().unwrap();
    let [a, b] = ["a", "b"].map(|host| simulation.start(config.clone(), host).unwrap());
    b.on_call_bytes("put", async |_, _| Ok::<_, String>(Bytes::new())).unwrap();
    let peer = a.peer(b.address()).unwrap();
    peer.connect().await.unwrap();
    let mut slowest = Duration::ZERO;
    for (calls, len, pause) in [(20, 20_000, MS(50)), (10, BURST_BYTES, pause)] {
        for _ in 0..calls {
            sleep(pause).await;
            let begin = Instant::now();
            peer.call_shared("put", zeros(len)).await.unwrap();
            slowest = slowest.max(begin.elapsed());
        }
    }
    slowest.as_secs_f64() * rate as f64 / BURST_BYTES as f64
}

/// Each timestamp waits behind its own burst, so the flow never sees that the link is empty in between.
#[test]
fn a_flow_does_not_take_its_own_bursts_for_a_competitor() {
    for megabits in [10, 20, 50] {
        for queue_bytes in [16_000, 32_000, 64_000] {
            for pause in [MS(50), MS(300), SECOND] {
                let slowdown = simulate(async || slowest_burst(megabits, queue_bytes, pause).await);
                assert!(
                    slowdown < 2.5,
                    "{slowdown:.1} at {megabits} Mbit/s, {queue_bytes} B, {pause:?}"
                );
            }
        }
    }
}
