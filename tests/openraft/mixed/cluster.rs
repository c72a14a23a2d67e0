//! Three Raft nodes that also handle gossip, tells, calls and byte streams.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::bench_support::lane_of;
use cluster_quic::openraft_0_10::RaftTransport;
use cluster_quic::raw::RemoteTellRef;
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{ByteStream, ClusterTransport, Config, DevCa, Identity, Peer, Received};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{RaftNode, found, leader};
use crate::noted::{Noted, Sent};
use crate::store::{Log, State};

pub(super) const RTT: Duration = Duration::from_millis(20);

/// The longest that a small message may take beside other traffic.
pub(super) const PROMPT: Duration = RTT.saturating_add(Duration::from_millis(50));

/// The text of the gossip, and the manifest of the tells, whose arrival is reported.
pub(super) const PROBE: &str = "probe";

/// The manifest of the tells, and the name of the calls and streams, whose handlers never finish.
pub(super) const STALL: &str = "s";

/// What the handlers of all nodes share with the test.
#[derive(Default)]
pub(super) struct Arrivals {
    pub(super) gossip_probe: Notify,
    pub(super) tell_probe: Notify,
    pub(super) gossip_stalls: AtomicBool,
    pub(super) tell_bytes: AtomicUsize,
    pub(super) call_bytes: AtomicUsize,
    /// Counts only the streams with the name `sink/measured`.
    pub(super) stream_bytes: AtomicUsize,
}

pub(super) struct MixedCluster {
    load: Mutex<JoinSet<()>>,
    world: Simulation,
    identity: Identity,
    /// The first node is the leader.
    nodes: Vec<RaftNode>,
    uplinks: [PipeId; 3],
    /// The rate of each uplink, in bytes per second.
    pub(super) rate: f64,
    pub(super) arrivals: Arc<Arrivals>,
    /// What Raft has sent since the cluster settled.
    pub(super) raft: Arc<Mutex<Sent>>,
}

impl MixedCluster {
    /// Starts the cluster. All that a node sends shares one uplink of `megabits` per second, with a deep buffer.
    pub(super) async fn new(megabits: u32, config: openraft::Config) -> Self {
        let identity = DevCa::new("mixed").unwrap().identity(&["127.0.0.1"]).unwrap();
        let world = Simulation::shared(Pipe::default());
        let rate = f64::from(megabits) * 125_000.0;
        let pipe = Pipe { rate: Some(rate), delay: RTT / 2, ..Pipe::default() };
        let uplinks = [(); 3].map(|()| world.network().pipe(pipe.clone()));
        let (arrivals, raft) = (Arc::default(), Arc::<Mutex<Sent>>::default());
        let mut nodes = Vec::new();
        for (id, uplink) in (1..).zip(uplinks) {
            (1..=3).for_each(|to| world.network().route(at(1000 + id), at(1000 + to), uplink));
            let node = world.bind(Config::builder("mixed"), &identity);
            set_handlers(&node, &arrivals);
            let noted =
                Noted { network: RaftTransport::new(&node), to: 0, sent: Arc::clone(&raft) };
            let (log, state) = (Log::default(), State::default());
            nodes.push(RaftNode::with(id.into(), node, noted, config.clone(), log, state).await);
        }
        let cluster =
            Self { load: Mutex::default(), world, identity, nodes, uplinks, rate, arrivals, raft };
        for follower in [2, 3] {
            cluster.peer(1, follower).connect().await.unwrap();
        }
        found(&cluster.nodes).await;
        assert_eq!(leader(&cluster.nodes).await, 0);
        sleep(Duration::from_millis(500)).await;
        *cluster.raft.lock().unwrap() = Sent::default();
        cluster
    }

    /// Returns the handle that one node has for another. Nodes count from 1.
    pub(super) fn peer(&self, from: usize, to: usize) -> Peer {
        self.nodes[from - 1].transport.peer(self.nodes[to - 1].transport.address()).unwrap()
    }

    /// Returns the leader's handle for a simulated port, which it reaches through its uplink.
    pub(super) fn peer_at(&self, port: u16) -> Peer {
        self.world.network().route(at(1001), at(port), self.uplinks[0]);
        self.nodes[0].transport.peer_at(&at(port).to_string()).unwrap()
    }

    /// Connects the leader to a new node, and switches that node off.
    pub(super) async fn crashed_peer(&self) -> Peer {
        let node = self.world.bind(Config::builder("mixed"), &self.identity);
        let peer = self.peer_at(node.address().port());
        peer.connect().await.unwrap();
        self.world.network().unplug(at(node.address().port()));
        peer
    }

    /// Measures which share of an uplink's rate the payload counted by `bytes` takes.
    pub(super) async fn share(&self, bytes: &AtomicUsize, period: Duration) -> f64 {
        let before = bytes.load(Relaxed);
        sleep(period).await;
        (bytes.load(Relaxed) - before) as f64 / period.as_secs_f64() / self.rate
    }

    /// Starts a task of a load, which must never end.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.load.lock().unwrap().spawn(task);
    }

    /// Checks that the leader still has its first connection to each follower, and that the load still runs.
    pub(super) fn survived(&self) -> Result<(), String> {
        for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1)] {
            let peer = self.peer(from, to);
            let stats = peer.stats();
            if stats.associations != 1 || !peer.is_connected() {
                let (ended, error) = (stats.ended, stats.last_error);
                return Err(format!("node {from} lost node {to}: {ended:?}, {error:?}"));
            }
        }
        let ended = self.load.lock().unwrap().try_join_next();
        ended.map_or(Ok(()), |result| Err(format!("the load ended: {result:?}")))
    }
}

fn at(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn set_handlers(node: &ClusterTransport, arrivals: &Arc<Arrivals>) {
    let (inbox, mut gossip) = mpsc::channel::<String>(16);
    node.on_gossip(inbox).unwrap();
    let seen = Arc::clone(arrivals);
    tokio::spawn(async move {
        while let Some(text) = gossip.recv().await {
            if seen.gossip_stalls.load(Relaxed) {
                pending::<()>().await;
            } else if text == PROBE {
                seen.gossip_probe.notify_one();
            }
        }
    });

    let seen = Arc::clone(arrivals);
    let on_tell = move |tell: Received| {
        seen.tell_bytes.fetch_add(tell.payload().len(), Relaxed);
        if tell.manifest() == PROBE {
            seen.tell_probe.notify_one();
        }
        async move {
            if tell.manifest() == STALL {
                pending::<()>().await;
            }
        }
    };
    node.on_tell(on_tell).unwrap();

    let exchange = |_, (_, size): (String, usize)| async move { "x".repeat(size) };
    node.on_call("exchange", exchange).unwrap();
    node.on_call(STALL, |_, _: String| pending::<()>()).unwrap();

    let seen = Arc::clone(arrivals);
    node.on_stream("sink", move |stream| sink(stream, Arc::clone(&seen))).unwrap();
    let echo = |stream: ByteStream| async move {
        let (mut reader, mut writer) = stream.into_split();
        tokio::io::copy(&mut reader, &mut writer).await.map(drop)
    };
    node.on_stream("echo", echo).unwrap();
    let stall = |stream: ByteStream| async move {
        pending::<()>().await;
        drop(stream);
    };
    node.on_stream(STALL, stall).unwrap();
}

async fn sink(mut stream: ByteStream, arrivals: Arc<Arrivals>) -> io::Result<()> {
    let mut buf = vec![0; 64 * 1024];
    while let read @ 1.. = stream.read(&mut buf).await? {
        if stream.name() == "sink/measured" {
            arrivals.stream_bytes.fetch_add(read, Relaxed);
        }
    }
    Ok(())
}

/// Makes a call whose request and response have these sizes. Returns whether the response arrived.
pub(super) async fn exchange(peer: &Peer, request: usize, response: usize) -> bool {
    let call = peer.call::<String>("exchange", &("x".repeat(request), response));
    call.within(Duration::from_secs(60)).await.is_ok_and(|text| text.len() == response)
}

/// Returns a target path whose tells use `lane`.
pub(super) fn target(peer: &Peer, lane: u8) -> String {
    let lanes = peer.stats().lanes.len() as u8;
    (0..1000).map(|n| format!("/{n}")).find(|path| lane_of(path, lanes) == lane).unwrap()
}

pub(super) fn tell<'a>(
    target_path: &'a str,
    manifest: &'a str,
    payload: &'a [u8],
) -> RemoteTellRef<'a> {
    RemoteTellRef { target_path, manifest, payload, sender_path: None }
}
