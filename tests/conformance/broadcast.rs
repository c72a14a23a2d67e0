//! A broadcast says for each member what became of its own message.

use std::future::{pending, ready};
use std::time::Duration;

use cluster_quic::{CallError, Topic};
use futures_util::future::join_all;
use tokio::sync::mpsc;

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
