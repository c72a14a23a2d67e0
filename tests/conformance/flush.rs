//! A flush reports every loss that no earlier flush has reported.

use std::future::ready;
use std::time::Duration;

use cluster_quic::errors::FlushError;
use cluster_quic::{ClusterTransport, RemoteTell, Topic};
use futures_util::FutureExt;
use kit::until;
use tokio::time::sleep;

use crate::harness::{Net, tell};
use crate::typed::pairs;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// Its handler fails on `false`.
const CHECK: Topic<bool> = Topic::new("check");

fn serve(node: &ClusterTransport) {
    CHECK.serve(node, |_, good| ready(good.then_some(()).ok_or("bad"))).unwrap();
}

fn lost(frames: u64) -> Result<(), FlushError> {
    Err(FlushError::Lost { frames })
}

pub(crate) async fn an_earlier_loss_is_reported_once(net: impl Net) {
    for [a, b] in pairs(&net) {
        serve(&b);
        let to = b.address();
        CHECK.tell(&a, to, &false).unwrap();
        sleep(MS(200)).await;
        // A broadcast neither takes the report nor fails by it.
        assert_eq!(CHECK.broadcast(&a, [to], &true).await, []);
        assert_eq!(a.flush(to).await, lost(1));
        assert_eq!(a.flush(to).await, Ok(()));
    }
}

pub(crate) async fn the_first_of_many_tells_fails(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    b.on_tell(|tell| ready(if tell.payload().is_empty() { Err("empty") } else { Ok(()) })).unwrap();
    let peer = a.peer(b.address()).unwrap();
    for n in 0..100_000 {
        let payload = &[0; 32][..if n == 0 { 0 } else { 32 }];
        peer.tell_when_ready(RemoteTell::new("/a", "", payload)).await.unwrap();
    }
    assert_eq!(peer.flush().await, lost(1));
}

pub(crate) async fn concurrent_flushes_all_report_and_a_cancelled_one_does_not(net: impl Net) {
    for [a, b] in pairs(&net) {
        serve(&b);
        let to = b.address();
        CHECK.tell(&a, to, &false).unwrap();
        assert_eq!(tokio::join!(a.flush(to), a.flush(to)), (lost(1), lost(1)));

        CHECK.tell(&a, to, &false).unwrap();
        let mut cancelled = Box::pin(a.flush(to));
        assert_eq!((&mut cancelled).now_or_never(), None);
        sleep(MS(200)).await;
        drop(cancelled);
        assert_eq!(a.flush(to).await, lost(1));
    }
}

pub(crate) async fn a_loss_outlives_the_record_of_its_peer(net: impl Net) {
    let a = net.node("a", |c| c.retention(MS(100)).dial_timeout(MS(100)));
    let to = net.nobody();
    let forgotten = async || until("it is forgotten", || a.peer_stats(&to).is_none()).await;
    for n in 0..2 {
        a.tell(&to, tell(n)).unwrap();
        forgotten().await;
    }
    assert_eq!(a.flush(&to).await, lost(2));
    forgotten().await;
    assert_eq!(a.flush(&to).await, Ok(()));
}

pub(crate) async fn a_shutdown_leaves_its_losses_to_the_next_flush(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    serve(&b);
    let peer = a.peer(b.address()).unwrap();
    CHECK.tell(&a, b.address(), &false).unwrap();
    assert!(!a.shutdown(MS(20_000)).await.is_clean());
    assert_eq!(peer.flush().await, lost(1));
}
