//! A node restarts with its clock behind, so with a lower incarnation.

use std::time::Duration;

use cluster_quic::foca::{Change, Swim, lan};
use cluster_quic::{ClusterTransport, ConfigBuilder, Incarnation, Received, RemoteTell};
use kit::until;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, config, simulate};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(30);
const NEWER: u64 = 1_800_000_000_000_000;
const OLDER: u64 = NEWER - 3_000_000;

struct Node {
    transport: ClusterTransport,
    tells: mpsc::UnboundedReceiver<u8>,
}

impl Node {
    fn start(cluster: &Cluster, number: u8, config: ConfigBuilder) -> Self {
        let transport = cluster.start(number, config);
        let (handled, tells) = mpsc::unbounded_channel();
        let handler = move |tell: Received| std::future::ready(_ = handled.send(tell.payload()[0]));
        transport.on_tell(handler).unwrap();
        let incarnation = transport.incarnation().0;
        transport.on_call("who", move |_, (): ()| async move { incarnation }).unwrap();
        Self { transport, tells }
    }

    /// A second process with the address of node 1. It can dial, but dials to that address reach the other process.
    fn double(cluster: &Cluster, config: ConfigBuilder) -> Self {
        Self::start(cluster, 9, config.advertise_port(cluster.address(1).port()))
    }

    fn peer(&self, other: &Self) -> cluster_quic::Peer {
        self.transport.peer(other.transport.address()).unwrap()
    }

    fn tell(&self, to: &Self, n: u8) {
        self.peer(to).tell(RemoteTell::new("/", "", [n])).unwrap();
    }

    async fn deliver(&self, to: &Self, n: u8) {
        self.tell(to, n);
        timeout(LIMIT, self.peer(to).flush()).await.expect("in time").unwrap();
    }

    fn handled(&mut self) -> Vec<u8> {
        std::iter::from_fn(|| self.tells.try_recv().ok()).collect()
    }

    fn knows(&self, other: &Self) -> u64 {
        self.peer(other).stats().incarnation.unwrap().0
    }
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
            let mut a = Node::start(&cluster, 0, config(1));
            let newer = Node::start(&cluster, 1, config(NEWER));
            newer.deliver(&a, 0).await;
            a.deliver(&newer, 0).await;
            cluster.kill(1);
            sleep(15 * SECOND).await;
            let mut b = Node::start(&cluster, 1, config(OLDER));
            let (from, to) = if restarted_sends { (&b, &a) } else { (&a, &b) };
            from.deliver(to, 1).await;
            to.deliver(from, 1).await;
            assert_eq!(a.peer(&b).call::<u64>("who", &()).await.unwrap(), OLDER);
            assert_eq!((a.handled(), b.handled()), (vec![0, 1], vec![1]));
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_be_dialled_comes_back() {
    let cluster = Cluster::new(true);
    let mut a = Node::start(&cluster, 0, config(1));
    let newer = Node::start(&cluster, 1, config(NEWER));
    newer.deliver(&a, 0).await;
    cluster.kill(1);
    Node::double(&cluster, config(OLDER)).deliver(&a, 1).await;
    assert_eq!(a.handled(), [0, 1]);
}

#[test]
fn an_old_process_does_not_displace_a_live_one() {
    for idle_release in [None, Some(2 * SECOND)] {
        simulate(async {
            let cluster = Cluster::new(true);
            let mut a = Node::start(&cluster, 0, config(1).idle_release(idle_release));
            let newer = Node::start(&cluster, 1, config(NEWER));
            newer.deliver(&a, 0).await;
            let old = Node::double(&cluster, config(OLDER));
            for _ in 0..4 {
                old.tell(&a, 1);
                sleep(10 * SECOND).await;
                a.peer(&newer).disconnect();
            }
            assert_eq!((a.knows(&newer), a.handled()), (NEWER, vec![0]));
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
    let mut a = Node::start(&cluster, 0, config(1));
    let mut newer = Node::start(&cluster, 1, config(NEWER));
    newer.deliver(&a, 0).await;
    a.deliver(&newer, 0).await;
    cluster.set_cut_one_way(0, 1, true);
    newer.tell(&a, 1);
    sleep(SECOND / 10).await;
    cluster.set_cut(0, 1, true);
    let mut old = Node::double(&cluster, config(OLDER));
    old.deliver(&a, 2).await;
    a.deliver(&old, 1).await;
    cluster.set_cut(0, 1, false);
    newer.deliver(&a, 3).await;
    a.deliver(&newer, 2).await;
    assert_eq!([a.handled(), old.handled(), newer.handled()], [&[0, 1, 2, 3][..], &[1], &[0, 2]]);
}

/// It may hold tells that were handled already, or have been declared dead.
#[test]
fn a_replaced_or_quarantined_process_stays_out() {
    for (met, quarantined_before) in [(true, false), (false, true), (false, false)] {
        simulate(async {
            let cluster = Cluster::new(true);
            let mut a = Node::start(&cluster, 0, config(1));
            let old = Node::double(&cluster, config(OLDER));
            let peer = a.peer(&old);
            if met {
                old.peer(&a).connect().await.unwrap();
            } else if quarantined_before {
                peer.quarantine(Incarnation(OLDER));
            }
            let newer = Node::start(&cluster, 1, config(NEWER));
            newer.deliver(&a, 0).await;
            if !met && !quarantined_before {
                peer.quarantine(Incarnation(OLDER));
            }
            newer.transport.shutdown(SECOND).await;
            old.tell(&a, 1);
            sleep(50 * SECOND).await;
            assert_eq!((a.knows(&old), a.handled()), (NEWER, vec![0]));
        });
    }
}
