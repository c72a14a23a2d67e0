//! Runs one random path twice, with `tcp = fallback` and without. The fallback must break nothing that survives without it.
//!
//! No episode blocks UDP altogether, because a move to TCP ends the calls and byte streams that are in flight.
//!
//! ```text
//! CLUSTER_QUIC_SEEDS=100 cargo test --all-features --test hosts differential -- --nocapture
//! ```

use std::iter::from_fn;
use std::ops::Range;
use std::sync::Mutex;
use std::thread::{scope, sleep};
use std::time::Duration;

use cluster_quic::observability::Carrier;
use cluster_quic::options::Tcp;
use kit::Random;
use kit::hosts::{Lan, ipv4};
use tokio::io::{AsyncWriteExt, copy, sink};

use crate::node::{EchoNode, PORT, config};

/// A run mostly waits, so several seeds run at once. The rate is low enough for that.
const AT_ONCE: usize = 12;
const MBIT: u32 = 4;
const QUEUE_MS: u32 = 100;

const REPEATS: usize = 3;

/// A pair on TCP has tried UDP by then.
const FIRST_TRIAL: Duration = Duration::from_secs(22);

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Of UDP and TCP, in percent.
    Loss(u32),
    /// The longest UDP payload that passes.
    Mtu(u64),
    Mbit(u32),
    /// The UDP flow between the listening ports is dropped from now on.
    Filter,
}

#[derive(Debug, Clone)]
struct Episode {
    change: Change,
    /// Indexes of the hosts whose incoming packets it affects.
    receivers: Range<usize>,
    lasts: Duration,
}

/// The first one has begun before the nodes connect.
fn episodes(seed: u64) -> [Episode; 3] {
    let mut random = Random::new(seed);
    [(); 3].map(|()| Episode {
        change: match random.below(8) {
            0..3 => Change::Loss(random.pick(&[2, 5, 10, 10, 15, 20])),
            3..5 => Change::Mtu(random.between(1200, 1450)),
            5 => Change::Mbit(random.pick(&[1, 2])),
            _ => Change::Filter,
        },
        receivers: [0..2, 0..2, 0..1, 1..2][random.below(4)].clone(),
        lasts: random.millis(1500, 3000),
    })
}

#[derive(Debug)]
struct Harm {
    broken: bool,
    /// Whether a connection over TCP was replaced by another one.
    stayed_on_tcp: bool,
}

/// A byte stream fills each direction.
fn run(seed: u64, tcp: Tcp) -> Harm {
    let lan = Lan::new().unwrap();
    let hosts = [1, 2].map(|n| lan.host(n));
    let mut filters = [const { String::new() }; 2];
    let mut apply = |episode: Option<&Episode>| {
        for (n, host) in hosts.iter().enumerate() {
            let (mut rule, mut mbit) = (String::new(), MBIT);
            match episode.filter(|episode| episode.receivers.contains(&n)).map(|one| one.change) {
                Some(Change::Loss(percent)) => {
                    rule = format!(
                        "meta l4proto {{ udp, tcp }} numgen random mod 100 < {percent} drop"
                    );
                }
                Some(Change::Mtu(mtu)) => rule = format!("udp length > {} drop", mtu + 8),
                Some(Change::Mbit(slower)) => mbit = slower,
                Some(Change::Filter) => {
                    filters[n] = format!("udp sport {PORT} udp dport {PORT} drop");
                }
                None => {}
            }
            host.set_firewall(&[&filters[n], &rule]);
            lan.limit_downlink(n as u16 + 1, mbit, QUEUE_MS);
        }
    };
    let nodes = [1, 2].map(|n| {
        // Otherwise the firewall would see a batch of packets as one.
        let host = &hosts[usize::from(n) - 1];
        host.run("ip link set eth0 gso_max_segs 1");
        let node = EchoNode::with_config(host, ipv4(n), config(ipv4(n)).tcp(tcp));
        let read = async |mut stream| copy(&mut stream, &mut sink()).await.map(drop);
        node.transport.on_stream("bulk", read).unwrap();
        node
    });
    let [first, later @ ..] = episodes(seed);
    apply(Some(&first));
    let peer = nodes[0].peer(nodes[1].ip);
    nodes[0].time("connect", async { while peer.connect().await.is_err() {} });
    let streams = [0, 1].map(|n| {
        let peer = nodes[n].peer(nodes[1 - n].ip);
        nodes[n].runtime.spawn(async move {
            let Ok(mut stream) = peer.open_stream("bulk").await else { return };
            while stream.write_all(&[7; 16_384]).await.is_ok() {}
        })
    });
    sleep(first.lasts);
    for episode in &later {
        apply(Some(episode));
        sleep(episode.lasts);
    }
    apply(None);
    sleep(Duration::from_secs(1));
    let is_on_tcp = || peer.stats().link.is_some_and(|link| link.carrier == Carrier::Tcp);
    let (was_on_tcp, associations) = (is_on_tcp(), peer.stats().associations);
    if was_on_tcp {
        sleep(FIRST_TRIAL);
    }
    Harm {
        broken: streams.iter().any(|stream| stream.is_finished()),
        stayed_on_tcp: was_on_tcp && is_on_tcp() && peer.stats().associations > associations,
    }
}

/// Real packets make each run different, so a break counts only if it repeats.
fn does_harm(seed: u64) -> bool {
    (0..REPEATS).all(|_| {
        let [with, without] = scope(|threads| {
            let runs = [Tcp::Fallback, Tcp::Off].map(|tcp| threads.spawn(move || run(seed, tcp)));
            runs.map(|run| run.join().unwrap())
        });
        println!("seed {seed}: {:?}\n  with {with:?}\n  without {without:?}", episodes(seed));
        with.stayed_on_tcp || with.broken && !without.broken
    })
}

#[test]
fn the_fallback_does_no_harm() {
    let Some(_) = Lan::or_skip() else { return };
    let seeds = Mutex::new(kit::seeds::chosen(2));
    let next = || seeds.lock().unwrap().next();
    let harmed: Vec<u64> = scope(|threads| {
        let work = || from_fn(next).filter(|seed| does_harm(*seed)).collect::<Vec<_>>();
        let workers = [(); AT_ONCE].map(|()| threads.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    assert!(harmed.is_empty(), "seeds {harmed:?}");
}
