//! Membership in large and long-lived clusters, in simulated time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, spawn_chitchat};
use cluster_quic::chitchat::{ChitchatTransport, stay_joined};
use cluster_quic::foca::{Swim, lan};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn config() -> Config {
    Config::builder("large").build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn rejoining_node_has_all_members_when_it_has_joined() {
    const NODES: usize = 200;
    let network = InProcessNetwork::with_seed(1);
    let host = |n| format!("search-engine-{n}.search-engine-headless.production.svc.cluster.local");
    let start = |n| {
        let node = ClusterTransport::in_process(config(), &network, &host(n)).unwrap();
        let swim = Swim::start(&node, lan(NODES as u32)).unwrap();
        swim.join_at((0..3).map(|seed| format!("{}:1", host(seed)))).unwrap();
        (node, swim)
    };
    let mut nodes = Vec::from_iter((0..NODES).map(start));
    sleep(2 * SECOND).await;
    // Members that still know the old process contact the new one, but they send no list.
    for (n, has_left) in [(50, false), (51, true)] {
        if has_left {
            nodes[n].1.leave().await;
            nodes[n].0.shutdown(SECOND).await;
        } else {
            network.kill(nodes[n].0.address());
        }
        nodes[n] = start(n);
        assert_eq!(timeout(2 * SECOND, nodes[n].1.joined()).await, Ok(true));
        assert_eq!(nodes[n].1.all_members().len(), NODES);
    }
}

#[tokio::test(start_paused = true)]
async fn seeds_that_restart_together_do_not_take_their_lists_from_each_other() {
    const NODES: usize = 10;
    let simulation = Simulation::new(1, Link::new().delay(SECOND / 100));
    let start = |n| {
        let node = simulation.start(config(), &format!("n{n}")).unwrap();
        let swim = Swim::start(&node, lan(NODES as u32)).unwrap();
        swim.join_at(["n0:1", "n1:1", "n2:1"]).unwrap();
        (node, swim)
    };
    let mut nodes = Vec::from_iter((0..NODES).map(start));
    sleep(10 * SECOND).await;
    simulation.set_link(nodes[0].0.address(), nodes[1].0.address(), Link::new());
    for (node, swim) in &nodes[..2] {
        swim.leave().await;
        node.shutdown(SECOND).await;
    }
    (0..2).for_each(|n| nodes[n] = start(n));
    let members = async |n: usize| nodes[n].1.joined().await.then(|| nodes[n].1.members().len());
    let (first, second) = tokio::join!(members(0), members(1));
    assert!(first.min(second) >= Some(NODES - 2), "{first:?}, {second:?}");
}

#[tokio::test(start_paused = true)]
async fn list_is_complete_soon_after_all_seeds_have_restarted() {
    const NODES: usize = 40;
    for (has_left, away) in [(false, 0), (true, 0), (false, 30), (true, 30)] {
        let network = InProcessNetwork::with_seed(1);
        let start = |n| {
            let node = ClusterTransport::in_process(config(), &network, &format!("n{n}")).unwrap();
            let swim = Swim::start(&node, lan(NODES as u32)).unwrap();
            swim.join_at(["n0:1", "n1:1", "n2:1"]).unwrap();
            (node, swim)
        };
        let mut nodes = Vec::from_iter((0..NODES).map(start));
        sleep(20 * SECOND).await;
        for (node, swim) in &nodes[..3] {
            if has_left {
                swim.leave().await;
                node.shutdown(SECOND).await;
            } else {
                network.kill(node.address());
            }
        }
        sleep(away * SECOND).await;
        (0..3).for_each(|n| nodes[n] = start(n));
        assert!(nodes[0].1.joined().await);
        let is_complete = || nodes[..3].iter().all(|(_, swim)| swim.all_members().len() == NODES);
        let took = kit::until("the whole list", is_complete).await;
        assert!(took < 7 * SECOND, "{took:?} after {away} s, has left: {has_left}");
    }
}

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Chitchat,
    Swim,
}

/// Returns what keeps the membership running.
async fn join(node: &ClusterTransport, protocol: Protocol, seed: String) -> Option<Swim> {
    if let Protocol::Swim = protocol {
        let swim = Swim::start(node, lan(10)).unwrap();
        swim.join_at([seed]).unwrap();
        return Some(swim);
    }
    let transport = ChitchatTransport::new(node).unwrap();
    let config = ChitchatConfig {
        chitchat_id: transport.chitchat_id(node.address().host()),
        listen_addr: transport.address(),
        cluster_id: "large".into(),
        gossip_interval: SECOND,
        seed_nodes: Vec::new(),
        failure_detector_config: Default::default(),
        marked_for_deletion_grace_period: 3600 * SECOND,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let handle = Arc::new(spawn_chitchat(config, Vec::new(), &transport).await.unwrap());
    let seeds = node.seeds([seed]).unwrap();
    tokio::spawn(async move { stay_joined(&handle, seeds).await });
    None
}

#[tokio::test(start_paused = true)]
async fn departed_addresses_get_little_traffic() {
    // What a node sends to them does not depend on the number of live nodes.
    const NODES: usize = 2;
    const REPLACED: usize = 21;
    let socket = |n: usize| SocketAddr::from(([10, 0, 0, n as u8 + 1], 1));
    for protocol in [Protocol::Chitchat, Protocol::Swim] {
        let (simulation, mut nodes) = (Simulation::new(1, Link::new()), Vec::new());
        for n in 0..NODES + REPLACED {
            let node = simulation.start(config(), &socket(n).ip().to_string()).unwrap();
            let membership = join(&node, protocol, socket(0).to_string()).await;
            nodes.push((node, membership));
            if n >= NODES {
                sleep(8 * SECOND).await;
                simulation.crash(nodes[n - NODES + 1].0.address());
            }
        }
        sleep(15 * 60 * SECOND).await;
        let network = simulation.network();
        let pipe = network.pipe(Default::default());
        (1..=REPLACED).for_each(|departed| network.route(socket(0), socket(departed), pipe));
        sleep(240 * SECOND).await;
        let per_second = network.counts(pipe).bytes / 240;
        println!("{protocol:?}: {per_second} bytes a second");
        assert!((1..5000).contains(&per_second));
    }
}
