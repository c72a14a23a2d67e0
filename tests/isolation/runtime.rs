//! The transport works although the application keeps its own runtime busy.

use std::sync::{Arc, Mutex, mpsc};

use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef};
use cluster_quic::{Address, ConfigBuilder, Runtime};
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::cluster::{NEVER, Nowhere, Probe, ProbedCluster, targets, tell};

/// Each node has a thread of its own. The only thread of the application's runtime is blocked.
#[test]
fn a_transport_with_threads_of_its_own_needs_none_of_the_application_s() {
    let application = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let own = |c: ConfigBuilder| c.runtime(Runtime::Dedicated { threads: 1 });
    let world = ProbedCluster::new();
    let (_a, mut b, peer) = application.block_on(async {
        let a = world.node(own, Arc::new(Nowhere));
        let b = world.node(own, Arc::new(Nowhere));
        let peer = a.connect(&b).await;
        (a, b, peer)
    });
    // Block the application's worker until `_free` is dropped.
    let (_free, until_free) = mpsc::channel::<()>();
    let (held, holds) = mpsc::channel();
    application.spawn(async move {
        held.send(()).unwrap();
        let _ = until_free.recv();
    });
    holds.recv_timeout(NEVER).expect("the worker is held");
    let watch = Builder::new_current_thread().enable_time().build().unwrap();
    watch.block_on(async {
        peer.send_gossip(&Probe::new(1, 200)).unwrap();
        assert_eq!(b.gossip("while the application's runtime is busy").await, 1);
        targets(&peer).iter().for_each(|target| peer.tell(tell(target, &[])).unwrap());
        timeout(NEVER, peer.flush()).await.expect("acknowledgements").unwrap();
    });
}

/// The application can send from a runtime without timers.
#[test]
fn a_sender_needs_no_timers() {
    let world = ProbedCluster::new();
    let own = |c: ConfigBuilder| c.runtime(Runtime::Dedicated { threads: 1 });
    let with_timers = Builder::new_current_thread().enable_all().build().unwrap();
    let (a, _b, peer) = with_timers.block_on(async {
        let (a, b) = (world.node(own, Arc::new(Nowhere)), world.node(own, Arc::new(Nowhere)));
        let peer = a.connect(&b).await;
        (a, b, peer)
    });
    let bare = Builder::new_current_thread().build().unwrap();
    bare.block_on(async {
        // Send more than the lane can hold, so that calls have to wait.
        for _ in 0..256 {
            peer.tell_when_ready(tell("/one", &[0; 64 * 1024])).await.unwrap();
        }
        peer.flush().await.unwrap();
        assert!(peer.stats().tells().acknowledged_bytes > 16 << 20);
        assert!(a.transport.shutdown(NEVER).await.is_clean());
    });
}

/// The handler blocks the only thread of the node's runtime, and with it all of its timers.
#[test]
fn a_shutdown_ends_although_a_handler_blocks_the_node_s_only_thread() {
    for runtime in [Runtime::Dedicated { threads: 1 }, Runtime::Current] {
        let world = ProbedCluster::new();
        let own = |c: ConfigBuilder| c.runtime(runtime);
        let application =
            Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (_free, until_free) = mpsc::channel::<()>();
        let (held, holds) = mpsc::channel();
        let blocking = Blocking { held: Mutex::new(held), until_free: Mutex::new(until_free) };
        application.block_on(async {
            let (a, b) = (world.node(own, Arc::new(Nowhere)), world.node(own, Arc::new(blocking)));
            let peer = a.connect(&b).await;
            peer.tell(tell("/one", &[])).unwrap();
            holds.recv_timeout(NEVER).expect("the handler runs");
            b.transport.shutdown(std::time::Duration::ZERO).await;
        });
    }
}

struct Blocking {
    held: Mutex<mpsc::Sender<()>>,
    until_free: Mutex<mpsc::Receiver<()>>,
}

impl RemoteMessageSink for Blocking {
    fn deliver(&self, _: &Address, _: RemoteTellRef<'_>) {
        self.held.lock().unwrap().send(()).unwrap();
        let _ = self.until_free.lock().unwrap().recv();
    }
}
