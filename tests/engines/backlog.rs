//! Lanes that are full of tells, while gossip engines work beside them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef};
use cluster_quic::{Address, ClusterTransport, Config, Identity, Peer, RemoteTell};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::until;

/// Held by a test with a backlog. Two at a time would use up the processor, and a node that gets none for seconds is
/// taken for dead.
pub(crate) static TURN: Mutex<()> = Mutex::const_new(());

/// With `RUST_LOG` set, what the nodes log goes to standard error.
pub(crate) fn log() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    let _ =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).try_init();
}

pub(crate) fn bind(identity: &Identity) -> ClusterTransport {
    ClusterTransport::bind(Config::builder("engines").build().unwrap(), identity).unwrap()
}

/// A sink that takes so long over each tell that its senders' lanes stay full.
#[derive(Default)]
pub(crate) struct SlowSink {
    pub(crate) handled: AtomicU64,
}

impl RemoteMessageSink for SlowSink {
    fn deliver(&self, _from: &Address, _tell: RemoteTellRef<'_>) {
        std::thread::sleep(Duration::from_millis(20));
        self.handled.fetch_add(1, Ordering::Relaxed);
    }
}

/// How many bytes of tells each node has waiting for each other.
const WAITING: u64 = 4 << 20;

/// Tells from each node to each other, more than are handled, as long as this lives.
pub(crate) struct Backlog {
    nodes: Vec<ClusterTransport>,
    senders: Vec<JoinHandle<()>>,
}

const TARGETS: [&str; 2] = ["/user/a", "/user/b"];

impl Backlog {
    pub(crate) async fn between(nodes: &[ClusterTransport]) -> Self {
        let mut senders = Vec::new();
        for (from, to) in pairs(nodes) {
            for target in TARGETS {
                let peer = from.peer(to.address()).unwrap();
                senders.push(tokio::spawn(async move {
                    let tell = RemoteTell::new(target, "bulk", [7; 4 << 10]);
                    // Until the test is over; a few at a time, since senders that are never done would keep
                    // the runtime's workers from everybody else.
                    loop {
                        for _ in 0..16 {
                            if peer.tell(tell.clone()).is_err() {
                                return;
                            }
                        }
                        tokio::time::sleep(Duration::from_millis(2)).await;
                        while waiting(&peer) > WAITING {
                            tokio::time::sleep(Duration::from_millis(5)).await;
                        }
                    }
                }));
            }
        }
        let backlog = Self { nodes: nodes.to_vec(), senders };
        until("a backlog everywhere", || backlog.stands(), || backlog.least()).await;
        backlog
    }

    /// Whether between any two nodes more waits than is on its way.
    pub(crate) fn stands(&self) -> bool {
        self.least() > WAITING / 2
    }

    /// How many bytes wait at least, of any node for any other.
    pub(crate) fn least(&self) -> u64 {
        let peer = |(from, to): (&ClusterTransport, &ClusterTransport)| {
            waiting(&from.peer(to.address()).unwrap())
        };
        pairs(&self.nodes).map(peer).min().unwrap()
    }
}

fn waiting(peer: &Peer) -> u64 {
    let tells = peer.stats().tells();
    tells.queued_bytes + tells.in_flight_bytes
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.senders.iter().for_each(JoinHandle::abort);
    }
}

fn pairs(
    nodes: &[ClusterTransport],
) -> impl Iterator<Item = (&ClusterTransport, &ClusterTransport)> {
    let all = nodes.iter().flat_map(move |from| nodes.iter().map(move |to| (from, to)));
    all.filter(|(from, to)| from.address() != to.address())
}

/// Tells were handled meanwhile: the backlog is one that moves.
pub(crate) fn handled(sinks: &[Arc<SlowSink>]) -> u64 {
    sinks.iter().map(|sink| sink.handled.load(Ordering::Relaxed)).sum()
}
