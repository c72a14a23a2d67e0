//! `Simulation::crash` stops all that a node runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ByteStream, Config, Method, Topic};
use tokio::time::sleep;

const TELL: Topic<u32> = Topic::new("tell");
const CALL: Method<(), ()> = Method::new("call");
const STEP: Duration = Duration::from_millis(10);

/// Counts its steps.
async fn work(steps: Arc<AtomicU32>, count: u32) {
    for _ in 0..count {
        sleep(STEP).await;
        steps.fetch_add(1, SeqCst);
    }
}

#[tokio::test(start_paused = true)]
async fn a_crashed_node_runs_no_handler_and_says_no_goodbye() {
    let simulation = Simulation::new(1, Link::new());
    let start = |host| simulation.start(Config::builder("test").build().unwrap(), host).unwrap();
    let [a, b] = ["a", "b"].map(start);
    let steps: [Arc<AtomicU32>; 3] = Default::default();
    let [tells, calls, streams] = steps.clone();
    TELL.serve(&b, move |_, _| work(Arc::clone(&tells), 3)).unwrap();
    CALL.serve_with(&b, calls, async |calls, _, ()| {
        work(calls, 500).await;
        Ok(())
    })
    .unwrap();
    let stream = move |stream: ByteStream| {
        let work = work(Arc::clone(&streams), 500);
        async move {
            work.await;
            drop(stream);
        }
    };
    b.on_stream("stream", stream).unwrap();

    let peer = a.peer(b.address()).unwrap();
    (0..100).for_each(|n| TELL.tell(&a, &peer, &n).unwrap());
    let _stream = peer.open_stream("stream").await.unwrap();
    let call = tokio::spawn(CALL.call(&a, b.address(), &()));
    sleep(20 * STEP + STEP / 2).await;
    let count = || steps.each_ref().map(|steps| steps.load(SeqCst));
    let before = count();
    assert!(before.iter().all(|steps| *steps > 0), "{before:?}");

    simulation.crash(b.address());
    sleep(100 * STEP).await;
    assert_eq!(count(), before);
    assert!(!call.is_finished(), "the caller has heard of the end");
    assert!(TELL.tell(&b, a.address(), &0).is_err());

    let successor = start("b");
    CALL.serve(&successor, async |_, ()| Ok(())).unwrap();
    assert!(call.await.unwrap().is_err());
    CALL.call(&a, b.address(), &()).await.unwrap();
}
