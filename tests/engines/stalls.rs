//! One task keeps its worker thread, or all of them do. Gossip and new connections go on.
//!
//! The tasks block instead of computing. To the runtime that is the same, and it leaves the CPUs to the other tests.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use cluster_quic::options::Tcp;
use cluster_quic::{Address, ClusterTransport, Config, GossipTopic, Identity, Method, Topic};
use kit::new_identity;
use tokio::io::AsyncWriteExt;
use tokio::runtime::{Builder, Runtime};

const PROBE: GossipTopic<()> = GossipTopic::new("probe");
const NOTE: Topic<()> = Topic::new("note");
const NOTHING: Method<(), ()> = Method::new("nothing");

/// How long a task keeps its thread if no gossip arrives.
const STALL: Duration = Duration::from_secs(5);

/// A node on a runtime of its own.
struct Node {
    transport: ClusterTransport,
    runtime: Runtime,
}

impl Node {
    /// Also returns what signals each gossip that arrives.
    fn start(identity: &Identity, workers: usize, tcp: Tcp) -> (Self, Receiver<()>) {
        let runtime = Builder::new_multi_thread().worker_threads(workers).enable_all().build();
        let runtime = runtime.unwrap();
        let config = Config::builder("sys").tcp(tcp).build().unwrap();
        let transport = runtime.block_on(async { ClusterTransport::bind(config, identity) });
        let transport = transport.unwrap();
        let (arrive, arrivals) = channel();
        PROBE.serve(&transport, move |_, ()| _ = arrive.send(())).unwrap();
        NOTE.serve(&transport, async |_, ()| {}).unwrap();
        NOTHING.serve(&transport, async |_, ()| Ok(())).unwrap();
        transport.on_stream("sink", async |stream| stream.closed().await).unwrap();
        (Self { transport, runtime }, arrivals)
    }

    fn gossip_to(&self, other: &Self) {
        PROBE.send(&self.transport, other.transport.address(), &()).unwrap();
    }

    /// Blocks a worker thread after `action`, until the result is dropped.
    fn stall_after<F>(&self, action: F) -> impl Sized + use<F>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (release, released) = channel::<()>();
        let (stall, stalled) = channel();
        self.runtime.spawn(async move {
            let _kept = action.await;
            stall.send(()).unwrap();
            let _ = released.recv();
        });
        stalled.recv_timeout(crate::LIMIT).unwrap();
        release
    }
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Gossip,
    Tell,
    StreamWrite,
    Call,
}

async fn act(action: Action, node: ClusterTransport, to: Address) -> impl Send {
    let mut stream = node.peer(&to).unwrap().open_stream("sink").await.unwrap();
    // The node's tasks come to rest, so that this one wakes them.
    tokio::time::sleep(Duration::from_millis(100)).await;
    match action {
        Action::Gossip => GossipTopic::new("other").send(&node, &to, &()).unwrap(),
        Action::Tell => NOTE.tell(&node, &to, &()).unwrap(),
        Action::StreamWrite => stream.write_all(b"bytes").await.unwrap(),
        Action::Call => NOTHING.call(&node, &to, &()).await.unwrap(),
    }
    stream
}

#[test]
fn gossip_passes_a_task_that_keeps_its_worker_after_any_call() {
    let identity = new_identity();
    for action in [Action::Gossip, Action::Tell, Action::StreamWrite, Action::Call] {
        let (busy, at_busy) = Node::start(&identity, 4, Tcp::Off);
        let (other, at_other) = Node::start(&identity, 1, Tcp::Off);
        busy.gossip_to(&other);
        at_other.recv_timeout(crate::LIMIT).unwrap();
        let to = other.transport.address().clone();
        let _stall = busy.stall_after(act(action, busy.transport.clone(), to));
        for _ in 0..3 {
            busy.gossip_to(&other);
            assert!(at_other.recv_timeout(STALL).is_ok(), "no gossip leaves after {action:?}");
            other.gossip_to(&busy);
            assert!(at_busy.recv_timeout(STALL).is_ok(), "no gossip arrives after {action:?}");
        }
    }
}

#[test]
fn node_without_a_free_worker_accepts_and_dials_over_each_carrier() {
    let identity = new_identity();
    for (own, others) in [(Tcp::Off, Tcp::Off), (Tcp::Fallback, Tcp::Only), (Tcp::Only, Tcp::Only)]
    {
        let (busy, at_busy) = Node::start(&identity, 1, own);
        let _stall = busy.stall_after(async {});
        let (dialler, _) = Node::start(&identity, 1, others);
        dialler.gossip_to(&busy);
        assert!(at_busy.recv_timeout(2 * STALL).is_ok(), "it does not accept with {own:?}");
        let (acceptor, at_acceptor) = Node::start(&identity, 1, others);
        busy.gossip_to(&acceptor);
        assert!(at_acceptor.recv_timeout(2 * STALL).is_ok(), "it does not dial with {own:?}");
    }
}
