//! After a partition there is one cluster within 10 s, and no node has expelled a member of its own side.
//!
//! `CLUSTER_QUIC_SEEDS=1000` draws more cases, and `CLUSTER_QUIC_SEED=7` repeats one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, spawn_chitchat};
use cluster_quic::chitchat::{ChitchatTransport, stay_joined};
use cluster_quic::foca::{Change, Swim, lan};
use cluster_quic::{Address, ClusterTransport};
use kit::Random;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, config, simulate};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Swim,
    Chitchat,
}

#[derive(Debug, Clone, Copy)]
enum Seeds {
    First,
    FirstTwo,
    All,
    Predecessor,
    /// A further node, which is killed before the partition.
    Dead,
}

#[derive(Debug)]
struct Case {
    seed: u64,
    quic: bool,
    seeds: Seeds,
    /// For each node, its side of the partition.
    sides: Vec<u8>,
    outage: Duration,
}

impl Case {
    fn draw(seed: u64, quic: bool) -> Self {
        let mut random = Random::new(seed);
        let size = random.pick(if quic { &[2, 3, 3, 4, 5] } else { &[2, 3, 3, 4, 5, 7, 12] });
        let parts = random.pick(&[1, 2, 3]);
        let mut sides: Vec<_> = (0..size).map(|_| random.below(parts) as u8).collect();
        if sides.iter().all(|side| *side == sides[0]) {
            sides[random.below(size)] += 1;
        }
        let longest = random.pick(&[8_000, 15_000, 15_000, 40_000, 160_000]);
        let seeds = [Seeds::First, Seeds::FirstTwo, Seeds::All, Seeds::Predecessor, Seeds::Dead];
        Self { seed, quic, seeds: random.pick(&seeds), sides, outage: random.millis(500, longest) }
    }

    fn seeds_of(&self, node: u8) -> Vec<u8> {
        let size = self.sides.len() as u8;
        match self.seeds {
            Seeds::First => vec![0],
            Seeds::FirstTwo => vec![0, 1],
            Seeds::All => (0..size).collect(),
            Seeds::Predecessor => node.checked_sub(1).into_iter().collect(),
            Seeds::Dead => vec![size],
        }
    }

    fn partition(&self, cluster: &Cluster, cut: bool) {
        for (a, side) in (0..).zip(&self.sides) {
            let others = (0..a).zip(&self.sides).filter(|(_, other)| *other != side);
            others.for_each(|(b, _)| cluster.set_cut(a, b, cut));
        }
    }
}

struct Member {
    _node: ClusterTransport,
    /// Itself included.
    members: Box<dyn Fn() -> BTreeSet<Address>>,
    expelled: mpsc::UnboundedReceiver<Address>,
}

impl Member {
    async fn start(
        protocol: Protocol,
        node: ClusterTransport,
        seeds: Vec<Address>,
        size: u8,
    ) -> Self {
        let (expel, expelled) = mpsc::unbounded_channel();
        let members: Box<dyn Fn() -> _> = match protocol {
            Protocol::Swim => {
                let swim = Swim::start(&node, lan(size.into())).unwrap();
                let mut changes = swim.changes();
                swim.join(seeds);
                tokio::spawn(async move {
                    while let Some(change) = changes.recv().await {
                        if let Change::Down(member) = change {
                            let _ = expel.send(member.address);
                        }
                    }
                });
                Box::new(move || swim.all_members().into_iter().map(|id| id.address).collect())
            }
            Protocol::Chitchat => {
                let transport = ChitchatTransport::new(&node).unwrap();
                let config = ChitchatConfig {
                    chitchat_id: transport.chitchat_id(&node.address().to_string()),
                    listen_addr: transport.address(),
                    cluster_id: "cluster".into(),
                    gossip_interval: SECOND / 2,
                    seed_nodes: Vec::new(),
                    failure_detector_config: Default::default(),
                    marked_for_deletion_grace_period: 3600 * SECOND,
                    catchup_callback: None,
                    extra_liveness_predicate: None,
                };
                let handle =
                    Arc::new(spawn_chitchat(config, Vec::new(), &transport).await.unwrap());
                let mut live = handle.with_chitchat(|state| state.live_nodes_watcher()).await;
                let seeds = node.seeds(seeds).unwrap();
                tokio::spawn(async move { stay_joined(&handle, seeds).await });
                let view = live.clone();
                let members = move || -> BTreeSet<Address> {
                    view.borrow().keys().map(|id| id.node_id.parse().unwrap()).collect()
                };
                let (now, mut before) = (members.clone(), BTreeSet::new());
                tokio::spawn(async move {
                    while live.changed().await.is_ok() {
                        let gone = &std::mem::replace(&mut before, now()) - &before;
                        gone.into_iter().for_each(|member| drop(expel.send(member)));
                    }
                });
                Box::new(members)
            }
        };
        Self { _node: node, members, expelled }
    }
}

/// Returns how long after the heal the nodes last disagreed.
async fn run(protocol: Protocol, case: &Case) -> Result<Duration, String> {
    let (cluster, size) = (Cluster::new(case.quic), case.sides.len() as u8);
    let mut nodes = Vec::new();
    for n in 0..size + u8::from(matches!(case.seeds, Seeds::Dead)) {
        let node = cluster.start(n, config(case.seed * 100 + u64::from(n)));
        let seeds = case.seeds_of(n).into_iter().map(|seed| cluster.address(seed));
        nodes.push(Member::start(protocol, node, seeds.collect(), size).await);
    }
    sleep(5 * SECOND).await;
    cluster.kill(size);
    nodes.truncate(size.into());
    let all: BTreeSet<_> = (0..size).map(|n| cluster.address(n)).collect();
    let agree = |nodes: &[Member]| nodes.iter().all(|node| (node.members)() == all);
    let begin = Instant::now();
    while !agree(&nodes) {
        if begin.elapsed() > 115 * SECOND {
            return Err("no cluster forms".into());
        }
        sleep(SECOND).await;
    }
    sleep(Random::new(case.seed).millis(0, 2000)).await;
    case.partition(&cluster, true);
    sleep(case.outage).await;
    case.partition(&cluster, false);
    let (healed, mut took) = (Instant::now(), Duration::ZERO);
    while healed.elapsed() < 20 * SECOND {
        sleep(SECOND / 10).await;
        if !agree(&nodes) {
            took = healed.elapsed();
        }
    }
    for ((n, node), side) in nodes.iter_mut().enumerate().zip(&case.sides) {
        while let Ok(member) = node.expelled.try_recv() {
            if (0..).zip(&case.sides).any(|(m, its)| its == side && cluster.address(m) == member) {
                return Err(format!("node {n} expelled {member}"));
            }
        }
    }
    if took < 10 * SECOND { Ok(took) } else { Err(format!("no agreement after {took:?}")) }
}

fn check(protocol: Protocol, cases: impl Iterator<Item = Case>) {
    let (mut longest, mut failures) = (Duration::ZERO, Vec::new());
    for case in cases {
        match simulate(run(protocol, &case)) {
            Ok(took) => longest = longest.max(took),
            Err(failure) => failures.push(format!("{failure}: {case:?}")),
        }
    }
    println!("one cluster after at most {longest:?}");
    assert!(failures.is_empty(), "{} cases:\n{}", failures.len(), failures.join("\n"));
}

fn sweep(protocol: Protocol, quic: bool, count: u64) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number("CLUSTER_QUIC_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("CLUSTER_QUIC_SEEDS").unwrap_or(count),
    };
    check(protocol, seeds.map(|seed| Case::draw(seed, quic)));
}

#[test]
fn swim_keeps_the_member_that_was_never_cut_off() {
    let case = |seed| {
        let quic = seed % 2 == 1;
        let outage = if quic { 8 * SECOND } else { 30 * SECOND };
        Case { seed, quic, seeds: Seeds::First, sides: vec![0, 0, 1], outage }
    };
    check(Protocol::Swim, (0..2).map(case));
}

#[test]
fn swim_heals_in_process() {
    sweep(Protocol::Swim, false, 8);
}

#[test]
fn swim_heals_over_quic() {
    sweep(Protocol::Swim, true, 4);
}

#[test]
fn chitchat_heals_in_process() {
    sweep(Protocol::Chitchat, false, 2);
}

#[test]
fn chitchat_heals_over_quic() {
    sweep(Protocol::Chitchat, true, 1);
}
