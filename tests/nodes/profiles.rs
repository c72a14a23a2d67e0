//! Long paths, with default settings and with a fixed window: measured over simulated links, in simulated time.
//!
//! ```text
//! cargo test --test nodes profiles -- --nocapture
//! ```

use std::time::Duration;

use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Config, ConfigBuilder, RemoteTell, Runtime};
use kit::new_identity;
use tokio::time::{Instant, timeout};

use crate::node::Node;

/// A link the same in both directions: bits per second, round trip, and bytes of buffer.
struct Link {
    rate: f64,
    round_trip: Duration,
    buffer: u64,
}

/// What the page calls WAN, and satellite.
const WAN: Link = Link { rate: 100e6, round_trip: Duration::from_millis(80), buffer: 1_000_000 };
const SATELLITE: Link =
    Link { rate: 20e6, round_trip: Duration::from_millis(600), buffer: 1_500_000 };

fn defaults() -> ConfigBuilder {
    Config::builder("profile")
}

fn wan() -> ConfigBuilder {
    defaults().stream_window(4 << 20)
}

fn satellite() -> ConfigBuilder {
    defaults()
        .stream_window(8 << 20)
        .dial_timeout(Duration::from_secs(15))
        .idle_timeout(Duration::from_secs(30))
        .keep_alive(Duration::from_secs(10))
        .backoff_min(Duration::from_secs(1))
}

/// The part of the link's rate that tells to one target get, payload over time, once they flow.
async fn part_of_link(link: &Link, config: fn() -> ConfigBuilder) -> f64 {
    const PAYLOAD: usize = 50_000;
    let pipe = Pipe {
        rate: Some(link.rate / 8.0),
        delay: link.round_trip / 2,
        queue: link.buffer,
        ..Pipe::default()
    };
    let identity = new_identity();
    let world = Simulation::shared(Pipe::default());
    let [a, b] =
        [(); 2].map(|()| Node::start(world.bind(config().runtime(Runtime::Simulated), &identity)));
    world.join(&a, &b, &pipe);
    let peer = a.to(&b);
    let tell = || RemoteTell::new("/user/a", "", vec![0; PAYLOAD]);
    // The startup is not what is asked for. The last round trip, in which nothing is sent, is.
    let rounds = |n: f64| (link.rate / 8.0 * link.round_trip.as_secs_f64() * n) as u64;
    let (first, count) = (rounds(6.0) / PAYLOAD as u64, rounds(12.0) / PAYLOAD as u64);
    let limit = Duration::from_secs(1200);
    for _ in 0..first {
        timeout(limit, peer.tell_when_ready(tell())).await.unwrap().unwrap();
    }
    timeout(limit, peer.flush()).await.unwrap().unwrap();
    let begin = Instant::now();
    for _ in 0..count {
        timeout(limit, peer.tell_when_ready(tell())).await.unwrap().unwrap();
    }
    timeout(limit, peer.flush()).await.unwrap().unwrap();
    let bytes = (count * PAYLOAD as u64) as f64;
    assert_eq!(peer.stats().associations, 1, "no connection was lost over it");
    bytes / begin.elapsed().as_secs_f64() / (link.rate / 8.0)
}

async fn figure(name: &str, link: &Link, config: fn() -> ConfigBuilder) -> f64 {
    let part = part_of_link(link, config).await;
    println!("{name}: {:.0} % of the link to one target", part * 100.0);
    part
}

#[tokio::test(start_paused = true)]
async fn a_wide_area_link_is_filled_by_default_and_with_a_fixed_window() {
    assert!(figure("WAN, defaults", &WAN, defaults).await > 0.75);
    assert!(figure("WAN, fixed window", &WAN, wan).await > 0.75);
}

#[tokio::test(start_paused = true)]
async fn so_is_a_satellite_link() {
    assert!(figure("satellite, defaults", &SATELLITE, defaults).await > 0.75);
    assert!(figure("satellite, fixed window", &SATELLITE, satellite).await > 0.75);
}
