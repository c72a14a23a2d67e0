//! What a node in `node.rs` does in place of its other work if it runs atomr: a `Cluster`, or atomr's daemon.

use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{ClusterEventBus, DaemonConfig, Member, MemberStatus, spawn_daemon};
use atomr_core::prelude::ActorSystem;
use cluster_quic::atomr::{Cluster, join_through};
use cluster_quic::{ClusterTransport, Peer};

use super::DEADLINE;

/// Prints the node's address, and reads the peer's. Returns that peer and the further lines.
fn commands(node: &ClusterTransport) -> (Peer, impl Iterator<Item = String>) {
    println!("{}", node.address());
    let mut lines = std::io::stdin().lines().map(Result::unwrap);
    let peer = node.peer(&lines.next().unwrap().parse().unwrap()).unwrap();
    println!("ok");
    (peer, lines)
}

/// The node founds a cluster on `found`, unless it knows of another one. The peer is its other seed.
pub(super) async fn run_cluster(node: &ClusterTransport) {
    let system = ActorSystem::create(node.address().system(), Default::default()).await.unwrap();
    let (peer, lines) = commands(node);
    let mut cluster = None;
    for line in lines {
        let mut output = "ok".to_owned();
        match (&*line, &cluster) {
            ("found" | "found-alone", None) => {
                let other = (line == "found").then(|| peer.address());
                let seeds = other.into_iter().chain([node.address()]);
                cluster.insert(Cluster::builder(&system, node).join(seeds).unwrap()).found();
            }
            ("members?", Some(cluster)) => {
                output = cluster.snapshot().state.members.len().to_string()
            }
            // That is longer than a founder looks for a cluster.
            ("waits-for?", Some(cluster)) => {
                output = format!("{:?}", cluster.joined_within(Duration::from_secs(8)).await);
            }
            _ => panic!("unknown command {line}"),
        }
        println!("{output}");
    }
}

/// The peer is the seed.
pub(super) async fn run_daemon(node: &ClusterTransport) {
    let config = DaemonConfig { gossip_interval: Duration::from_millis(50) };
    let transport = Arc::new(node.clone());
    let daemon = spawn_daemon(node.address().into(), transport, ClusterEventBus::new(), config);
    node.on_gossip(daemon.gossip_inbox()).unwrap();

    let (seed, lines) = commands(node);
    for line in lines {
        let mut output = "ok".to_owned();
        match &*line {
            "up?" => {
                let members = daemon.snapshot().state.members.into_iter();
                let up = members.filter(|member| member.status == MemberStatus::Up);
                let mut up: Vec<_> = up.map(|member| member.address.to_string()).collect();
                up.sort();
                output = up.join(" ");
            }
            "found" => daemon.join(Member::new(node.address().into(), Vec::new())),
            "join" => {
                let seed = seed.address().into();
                join_through(node, &daemon, Vec::new(), &seed, DEADLINE).await.unwrap();
            }
            _ => panic!("unknown command {line}"),
        }
        println!("{output}");
    }
}
