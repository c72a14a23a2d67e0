//! A broadcast says for each member what became of its own message.

use std::future::{pending, ready};
use std::time::Duration;

use cluster_quic::errors::FlushError;
use cluster_quic::{CallError, RecordingSink, RemoteTell, Topic};
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::harness::Net;
use crate::typed::pairs;

const NOTE: Topic<u32> = Topic::new("notes/number");

pub(crate) async fn a_broadcast_fails_by_its_own_message_alone(net: impl Net) {
    for [a, b] in pairs(&net) {
        let fails = |n: u32| n % 5 < 2;
        NOTE.serve(&b, move |_, n| ready(if fails(n) { Err("bad") } else { Ok(()) })).unwrap();
        let (a, to) = (&a, b.address());
        let results = join_all((0..50).map(|n| async move { NOTE.broadcast(a, [to], &n).await }));
        let failed: Vec<_> = results.await.iter().map(|failed| !failed.is_empty()).collect();
        assert_eq!(failed, Vec::from_iter((0..50).map(fails)));
    }
}

pub(crate) async fn a_broadcast_names_the_cause_of_a_loss(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    let (arrived, mut arrivals) = mpsc::unbounded_channel();
    NOTE.serve(&b, move |_, _| {
        arrived.send(()).unwrap();
        pending::<()>()
    })
    .unwrap();
    let (failed, _) = tokio::join!(NOTE.broadcast(&a, [b.address()], &1), async {
        arrivals.recv().await;
        a.shutdown(Duration::ZERO).await
    });
    assert!(matches!(failed[..], [(_, CallError::ConnectionLost(_))]), "{failed:?}");
}

pub(crate) async fn only_its_own_handler_confirms_a_topic(net: impl Net) {
    let a = &net.node("a", |c| c);
    let check = async |kind| {
        let (b, sink) = (net.node(kind, |c| c), RecordingSink::new());
        match kind {
            "async" => b.on_tell(|_| async {}).unwrap(),
            "prefix" => b.on_tell_at("notes", |_| async {}).unwrap(),
            _ => b.on_tell_sink(sink.clone()).unwrap(),
        }
        let to = b.address();
        let failed = NOTE.broadcast(a, [to], &1).await;
        assert!(matches!(failed[..], [(_, CallError::NoHandler)]), "{kind}: {failed:?}");
        // Raw tells with this manifest still pass, also if they begin like a zlib stream.
        a.tell(to, RemoteTell::new(NOTE.name(), "cbor", [0x01])).unwrap();
        NOTE.tell(a, to, &2).unwrap();
        a.tell(to, RemoteTell::new(NOTE.name(), "cbor", [0x78, 0x01, b'a'])).unwrap();
        assert_eq!(a.flush(to).await, Err(FlushError::Lost { frames: 2 }), "{kind}");
        assert_eq!(sink.len(), if kind == "sink" { 2 } else { 0 });
    };
    join_all(["async", "prefix", "sink"].map(&check)).await;
}

pub(crate) async fn a_topic_may_be_served_a_moment_after_on_tell(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    b.on_tell(|_| ready(Err("not for this handler"))).unwrap();
    let (failed, ()) = tokio::join!(NOTE.broadcast(&a, [b.address()], &1), async {
        sleep(Duration::from_millis(200)).await;
        NOTE.serve(&b, |_, _| async {}).unwrap();
    });
    assert_eq!(failed, []);
}
