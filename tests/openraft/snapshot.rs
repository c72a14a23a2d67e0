//! A large snapshot over a narrow link, while the cluster goes on.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Cursor;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::openraft_0_10::RaftTransport;
use kit::percentile;
use openraft::storage::RaftStateMachine;
use openraft::{Config, SnapshotPolicy};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::{LIMIT, RaftNode, found, leader};
use crate::noted::{Noted, Sent};
use crate::ordered::{self, Ordered, Waiting};
use crate::store::{Log, SnapshotMeta, State, Write};
use crate::uplinks::{RTT, Uplinks, uplink};

/// How many clients write during the snapshot.
const CLIENTS: usize = 20;

/// How large the snapshot is. `CLUSTER_QUIC_SNAPSHOT_MB` sets another size.
fn megabytes() -> usize {
    std::env::var("CLUSTER_QUIC_SNAPSHOT_MB").map_or(200, |text| text.parse().unwrap())
}

/// openraft's own time limits: a heartbeat every 50 ms, and an election after 150 to 300 ms without one.
fn config() -> Config {
    Config {
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        enable_pre_vote: Some(false),
        ..Config::default()
    }
}

/// A state machine that already holds so many megabytes.
async fn filled(megabytes: usize) -> State {
    let mut state = State::default();
    let value = "x".repeat(1_000_000);
    let lines: String = (0..megabytes).map(|n| format!("filling-{n} {value}\n")).collect();
    let snapshot = Cursor::new(lines.into_bytes());
    state.install_snapshot(&SnapshotMeta::default(), snapshot).await.unwrap();
    state
}

/// What happened while a snapshot was sent.
struct Outcome {
    /// How long it took; `None` if it takes more than twice as long as the link needs.
    took: Option<Duration>,
    entries: u64,
    /// How long the heartbeats to the node that receives the snapshot took until they were answered, in order.
    heartbeats: Vec<Duration>,
    /// How often a node asked another one for its vote.
    votes: usize,
    elections: u64,
}

/// Starts a node whose network notes what it sends.
trait Start: AsyncFn(u64, ClusterTransport, Log, State, Arc<Mutex<Sent>>) -> RaftNode {}

impl<F: AsyncFn(u64, ClusterTransport, Log, State, Arc<Mutex<Sent>>) -> RaftNode> Start for F {}

async fn with_adapter(
    id: u64,
    transport: ClusterTransport,
    log: Log,
    state: State,
    sent: Arc<Mutex<Sent>>,
) -> RaftNode {
    let network = Noted { network: RaftTransport::new(&transport), to: id, sent };
    RaftNode::with(id, transport, network, config(), log, state).await
}

/// With a network in which heartbeats wait for a snapshot.
async fn with_one_ordered_stream(
    id: u64,
    transport: ClusterTransport,
    log: Log,
    state: State,
    sent: Arc<Mutex<Sent>>,
) -> RaftNode {
    let waiting = Waiting::default();
    let network = Ordered { transport: transport.clone(), waiting: waiting.clone() };
    let network = Noted { network, to: id, sent };
    let node = RaftNode::with(id, transport, network, config(), log, state).await;
    ordered::serve(&node.transport, node.raft.clone(), waiting);
    node
}

/// Two of three members have a large state. The third one comes late, and gets the state as a snapshot.
async fn a_member_comes_late(megabytes: usize, start: impl Start) -> Outcome {
    let world = Uplinks::new();
    let sent = Arc::<Mutex<Sent>>::default();
    let mut nodes = Vec::new();
    for id in [1, 2] {
        let state = filled(megabytes).await;
        nodes.push(
            start(id, world.node(id, uplink()), Log::default(), state, Arc::clone(&sent)).await,
        );
    }
    let late = world.node(3, uplink());
    let members = nodes.iter().map(RaftNode::member).chain([RaftNode::member_at(3, &late)]);
    nodes[0].raft.initialize(members.collect::<BTreeMap<_, _>>()).await.unwrap();
    let leader = leader(&nodes).await;
    nodes[leader].write("color", "red").await;
    nodes[leader].snapshot_only().await;
    let term = |node: &RaftNode| node.metrics().current_term;
    let before = term(&nodes[leader]);
    *sent.lock().unwrap() = Sent::default();

    let begin = Instant::now();
    let late = start(3, late, Log::default(), State::default(), Arc::clone(&sent)).await;
    let written = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let (written, rafts) = (Arc::clone(&written), [0, 1].map(|n| nodes[n].raft.clone()));
        clients.spawn(async move {
            for raft in rafts.iter().cycle().skip(leader) {
                let write = || Write { key: format!("client-{client}"), value: "x".repeat(1000) };
                while raft.client_write(write()).await.is_ok() {
                    written.fetch_add(1, Relaxed);
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
    }
    // Twice as long as the link needs.
    let patience = Duration::from_millis(160) * megabytes as u32;
    let installed =
        late.raft.wait(Some(patience)).metrics(|now| now.snapshot.is_some(), "it").await;
    let took = installed.is_ok().then(|| begin.elapsed());
    drop(clients);

    let sent = std::mem::take(&mut *sent.lock().unwrap());
    let to_late = sent.heartbeats.iter().filter(|(to, _)| *to == late.id);
    let heartbeats = to_late.map(|(_, took)| *took).collect();
    let elections = nodes.iter().chain([&late]).map(term).max().unwrap() - before;
    Outcome { took, entries: written.load(Relaxed), heartbeats, votes: sent.votes, elections }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let took = self.took.map_or("did not arrive".into(), |took| format!("took {took:.1?}"));
        let [median, p99, most] = [50, 99, 100].map(|percent| self.heartbeat(percent));
        write!(
            f,
            "the snapshot {took}, beside {} entries and {} elections. Half of {} heartbeats on the same connection were \
             answered or given up in {median:?}, 99 % in {p99:?}, all in {most:?}.",
            self.entries,
            self.elections,
            self.heartbeats.len()
        )
    }
}

impl Outcome {
    /// The time within which so many percent of the heartbeats were answered.
    fn heartbeat(&self, percent: u8) -> Duration {
        assert!(!self.heartbeats.is_empty());
        percentile(self.heartbeats.iter().copied(), percent.into())
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_snapshot_causes_no_election() {
    let outcome = a_member_comes_late(megabytes(), with_adapter).await;
    println!("{outcome}");
    assert!(outcome.took.is_some(), "the snapshot arrives");
    assert_eq!((outcome.votes, outcome.elections), (0, 0), "nobody asks for votes");
    let p99 = outcome.heartbeat(99);
    assert!(p99 <= RTT + Duration::from_millis(20), "a round trip of {p99:?}");
}

/// Returns how many votes were requested during the snapshot, and by how much the term has risen.
///
/// No client writes meanwhile, so only heartbeats tell the follower that its leader is alive.
async fn a_follower_comes_back(start: impl Start) -> (usize, u64) {
    let world = Uplinks::new();
    let sent = Arc::<Mutex<Sent>>::default();
    let logs: [Log; 3] = Default::default();
    let start = async |id: u64| {
        let log = logs[id as usize - 1].clone();
        start(id, world.node(id, uplink()), log, State::default(), Arc::clone(&sent)).await
    };
    let mut nodes = vec![start(1).await, start(2).await, start(3).await];
    found(&nodes).await;
    let leads = nodes[leader(&nodes).await].id;
    let away = nodes.remove(nodes.iter().position(|node| node.id != leads).unwrap());
    let leader = nodes.iter().find(|node| node.id == leads).unwrap();
    leader.write("color", "red").await;
    away.knows("color", "red").await;
    let id = away.id;
    away.kill().await;
    for n in 0..200 {
        leader.write(&format!("filling-{n}"), &"x".repeat(100_000)).await;
    }
    leader.snapshot_only().await;
    // Long enough for the leader to try more and more rarely.
    sleep(Duration::from_secs(30)).await;
    let term = leader.metrics().current_term;
    sent.lock().unwrap().votes = 0;

    let back = start(id).await;
    let waiting = back.raft.wait(Some(LIMIT));
    waiting
        .metrics(|now| now.snapshot.is_some() || now.current_term > term, "a snapshot")
        .await
        .unwrap();
    let votes = sent.lock().unwrap().votes;
    (votes, back.metrics().current_term - term)
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_away_gets_a_snapshot_and_keeps_its_leader() {
    assert_eq!(a_follower_comes_back(with_adapter).await, (0, 0));
}

/// openraft sends it again, over the next connection.
#[tokio::test(start_paused = true)]
async fn a_snapshot_survives_a_broken_connection() {
    let late = std::sync::OnceLock::new();
    let outcome = a_member_comes_late(
        40,
        async |id, transport: ClusterTransport, log: Log, state: State, sent: Arc<Mutex<Sent>>| {
            let node = with_adapter(id, transport, log, state, sent).await;
            if node.id == 3 {
                let transport = late.get_or_init(|| node.transport.clone()).clone();
                tokio::spawn(async move {
                    sleep(Duration::from_secs(1)).await;
                    for peer in transport.peers() {
                        transport.peer(&peer.address).unwrap().disconnect();
                    }
                });
            }
            node
        },
    );
    let outcome = outcome.await;
    println!("{outcome}");
    outcome.took.expect("the snapshot arrives");
    let streams: u64 =
        late.get().unwrap().peers().iter().map(|peer| peer.calls.streams_accepted).sum();
    assert_eq!(streams, 2, "it was sent for a second, and then from the beginning");
    assert_eq!((outcome.votes, outcome.elections), (0, 0), "nobody asks for votes");
}

/// Shows that the tests above can fail.
#[tokio::test(start_paused = true)]
async fn over_one_ordered_stream_it_delays_heartbeats_and_causes_elections() {
    let outcome = a_member_comes_late(megabytes() / 4, with_one_ordered_stream).await;
    assert!(outcome.heartbeat(50) > RTT + Duration::from_millis(20), "{outcome}");
    let (votes, elections) = a_follower_comes_back(with_one_ordered_stream).await;
    assert!(elections > 0, "{votes} votes, {elections} elections");
}
