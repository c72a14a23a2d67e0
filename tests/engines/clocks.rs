//! A node restarts with its clock behind, so with a lower incarnation.

use std::time::Duration;

use cluster_quic::foca::{Change, Swim, lan};
use cluster_quic::{ClusterTransport, ConfigBuilder, Incarnation, RemoteTell};
use kit::{Node, until};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, config, simulate};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(30);
const NEWER: u64 = 1_800_000_000_000_000;
const OLDER: u64 = NEWER - 3_000_000;

fn start(cluster: &Cluster, number: u8, config: ConfigBuilder) -> Node {
    let node = Node::start(cluster.start(number, config));
    let incarnation = node.incarnation().0;
    node.on_call("who", move |_, (): ()| async move { incarnation }).unwrap();
    node
}

/// A second process with the address of node 1. It can dial, but dials to that address reach the other process.
fn double(cluster: &Cluster, config: ConfigBuilder) -> Node {
    start(cluster, 9, config.advertise_port(cluster.address(1).port()))
}

fn tell(from: &Node, to: &Node, n: u8) {
    from.to(to).tell(RemoteTell::new("/", "", [n])).unwrap();
}

async fn deliver(from: &Node, to: &Node, n: u8) {
    tell(from, to, n);
    timeout(LIMIT, from.to(to).flush()).await.expect("in time").unwrap();
}

fn handled(node: &Node) -> Vec<u8> {
    node.sink.records().iter().map(|(_, tell)| tell.payload[0]).collect()
}

fn known_incarnation(node: &Node, of: &Node) -> u64 {
    node.to(of).stats().incarnation.unwrap().0
}

fn is_one_cluster(nodes: &[(ClusterTransport, Swim)]) -> bool {
    nodes.iter().all(|(_, swim)| {
        let members = swim.all_members().into_iter().map(|member| member.incarnation);
        members.eq(nodes.iter().map(|(node, _)| node.incarnation()))
    })
}

fn member(cluster: &Cluster, number: u8, config: ConfigBuilder) -> (ClusterTransport, Swim) {
    let node = cluster.start(number, config);
    let swim = Swim::start(&node, lan(4)).unwrap();
    swim.join([cluster.address(0)]);
    (node, swim)
}

#[test]
fn a_swim_node_is_a_member_again() {
    #[derive(Debug)]
    enum End {
        Kill,
        Shutdown,
        Leave,
    }
    let cases = [
        (End::Kill, 1, 0, true),
        (End::Kill, 0, 2, false),
        (End::Kill, 1, 20, false),
        (End::Shutdown, 0, 0, false),
        (End::Shutdown, 1, 0, true),
        (End::Leave, 1, 0, false),
    ];
    for (end, restarted, away, quic) in cases {
        simulate(async {
            let (cluster, at) = (Cluster::new(quic), usize::from(restarted));
            let mut nodes = Vec::from_iter((0..4).map(|n| member(&cluster, n, config(NEWER))));
            until("one cluster", || is_one_cluster(&nodes)).await;
            for incarnation in [OLDER, 7] {
                sleep(5 * SECOND).await;
                let mut changes = nodes[3].1.changes();
                let (node, swim) = nodes.remove(at);
                match end {
                    End::Kill => cluster.kill(restarted),
                    End::Shutdown => {}
                    End::Leave => swim.leave().await,
                }
                node.shutdown(SECOND).await;
                sleep(away * SECOND).await;
                nodes.insert(at, member(&cluster, restarted, config(incarnation)));
                let took = until("one cluster", || is_one_cluster(&nodes)).await;
                println!("{end:?} of node {restarted}, {away} s away, QUIC {quic}: {took:?}");
                assert!(took < LIMIT);
                sleep(10 * SECOND).await;
                let mut seen = Vec::new();
                while let Ok(Some(change)) = timeout(SECOND, changes.recv()).await {
                    seen.push(change);
                }
                let once =
                    matches!(seen[..], [Change::Down(_), Change::Replaced { .. }, Change::Up(_)]);
                assert!(once && is_one_cluster(&nodes), "{seen:?}");
            }
        });
    }
}

#[test]
fn tells_and_calls_resume_whichever_side_sends() {
    for (quic, restarted_sends) in [(false, false), (false, true), (true, false), (true, true)] {
        simulate(async {
            let cluster = Cluster::new(quic);
            let a = start(&cluster, 0, config(1));
            let newer = start(&cluster, 1, config(NEWER));
            deliver(&newer, &a, 0).await;
            deliver(&a, &newer, 0).await;
            cluster.kill(1);
            sleep(15 * SECOND).await;
            let b = start(&cluster, 1, config(OLDER));
            let (from, to) = if restarted_sends { (&b, &a) } else { (&a, &b) };
            deliver(from, to, 1).await;
            deliver(to, from, 1).await;
            assert_eq!(a.to(&b).call::<u64>("who", &()).await.unwrap(), OLDER);
            assert_eq!((handled(&a), handled(&b)), (vec![0, 1], vec![1]));
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_be_dialled_comes_back() {
    let cluster = Cluster::new(true);
    let a = start(&cluster, 0, config(1));
    let newer = start(&cluster, 1, config(NEWER));
    deliver(&newer, &a, 0).await;
    cluster.kill(1);
    deliver(&double(&cluster, config(OLDER)), &a, 1).await;
    assert_eq!(handled(&a), [0, 1]);
}

#[test]
fn an_old_process_does_not_displace_a_live_one() {
    for idle_release in [None, Some(2 * SECOND)] {
        simulate(async {
            let cluster = Cluster::new(true);
            let a = start(&cluster, 0, config(1).idle_release(idle_release));
            let newer = start(&cluster, 1, config(NEWER));
            deliver(&newer, &a, 0).await;
            let old = double(&cluster, config(OLDER));
            for _ in 0..4 {
                tell(&old, &a, 1);
                sleep(10 * SECOND).await;
                a.to(&newer).disconnect();
            }
            assert_eq!((known_incarnation(&a, &newer), handled(&a)), (NEWER, vec![0]));
        });
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_process_does_not_displace_a_live_member() {
    let cluster = Cluster::new(true);
    let nodes = Vec::from_iter((0..3).map(|n| member(&cluster, n, config(NEWER))));
    until("one cluster", || is_one_cluster(&nodes)).await;
    let _old = member(&cluster, 9, config(OLDER).advertise_port(cluster.address(1).port()));
    for _ in 0..300 {
        sleep(SECOND / 10).await;
        assert!(is_one_cluster(&nodes));
    }
}

/// The newer process was only cut off, and has missed an acknowledgement.
#[tokio::test(start_paused = true)]
async fn a_newer_process_that_returns_has_no_tell_handled_twice() {
    let cluster = Cluster::new(true);
    let a = start(&cluster, 0, config(1));
    let newer = start(&cluster, 1, config(NEWER));
    deliver(&newer, &a, 0).await;
    deliver(&a, &newer, 0).await;
    cluster.set_cut_one_way(0, 1, true);
    tell(&newer, &a, 1);
    sleep(SECOND / 10).await;
    cluster.set_cut(0, 1, true);
    let old = double(&cluster, config(OLDER));
    deliver(&old, &a, 2).await;
    deliver(&a, &old, 1).await;
    cluster.set_cut(0, 1, false);
    deliver(&newer, &a, 3).await;
    deliver(&a, &newer, 2).await;
    assert_eq!([handled(&a), handled(&old), handled(&newer)], [&[0, 1, 2, 3][..], &[1], &[0, 2]]);
}

/// It may hold tells that were handled already, or have been declared dead.
#[test]
fn a_replaced_or_quarantined_process_stays_out() {
    for (met, quarantined_before) in [(true, false), (false, true), (false, false)] {
        simulate(async {
            let cluster = Cluster::new(true);
            let a = start(&cluster, 0, config(1));
            let old = double(&cluster, config(OLDER));
            let peer = a.to(&old);
            if met {
                old.to(&a).connect().await.unwrap();
            } else if quarantined_before {
                peer.quarantine(Incarnation(OLDER));
            }
            let newer = start(&cluster, 1, config(NEWER));
            deliver(&newer, &a, 0).await;
            if !met && !quarantined_before {
                peer.quarantine(Incarnation(OLDER));
            }
            newer.transport.shutdown(SECOND).await;
            tell(&old, &a, 1);
            sleep(50 * SECOND).await;
            assert_eq!((known_incarnation(&a, &old), handled(&a)), (NEWER, vec![0]));
        });
    }
}
