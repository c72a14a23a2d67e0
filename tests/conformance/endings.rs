//! Nodes that end while tells are pending, and shutdowns that are called twice or cancelled.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::errors::{AssociationError, PeerError};
use cluster_quic::observability::{LostReason, PeerState, ShutdownReport};
use cluster_quic::raw::gossip_inbox;
use cluster_quic::{
    Address, Event, Peer, Received, RecordingSink, RemoteTell, SendError, TellSink,
};
use kit::until;
use tokio::runtime::Builder;

use crate::harness::{GateSink, Net, Node, tell, tells_of};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// The tells that came back: the receiver, and whether the tell had been sent.
type Letters = Arc<Mutex<Vec<(Address, bool)>>>;

/// The node is dropped, once after `start` was called and once without.
pub(crate) async fn dropping_the_last_handle_reports_what_is_pending(net: impl Net) {
    for started in [true, false] {
        let a = net.node(&format!("a-{started}"), |c| c.tell_lanes(1));
        let mut events = a.events();
        if started {
            a.start(gossip_inbox::<String>(1).0, RecordingSink::new()).unwrap();
        }
        let letters = Letters::default();
        let keep = Arc::clone(&letters);
        a.on_dead_letter(move |letter| {
            assert_eq!(letter.reason, LostReason::ShutDown);
            keep.lock().unwrap().push((letter.to.clone(), letter.sent));
        })
        .unwrap();
        // Tells to b are all in flight. Those to c fill the window, and the rest is queued. The third peer does
        // not exist.
        let b = net.node(&format!("b-{started}"), |c| c);
        let c = net.node(&format!("c-{started}"), |c| c.stream_window(64 * 1024));
        let mut goodbyes = [b.events(), c.events()];
        let peers = [b.address(), c.address(), &net.nobody()].map(|to| a.peer(to).unwrap());
        let counts = [20, 3_000, 100];
        for (peer, count) in peers.iter().zip(counts) {
            for n in 0..count {
                let payload = vec![0; if count > 100 { 8 * 1024 } else { 8 }];
                peer.tell(RemoteTell { payload, ..tell(n) }).unwrap();
            }
        }
        let in_flight = |peer: &Peer| peer.stats().tells().in_flight_frames;
        until("all tells are under way", || in_flight(&peers[0]) == 20 && in_flight(&peers[1]) > 0)
            .await;
        let at_least = in_flight(&peers[1]);
        drop(a);

        let mut lost: Vec<(Address, u64)> = Vec::new();
        while let Some(event) = events.recv().await {
            if let Event::TellsLost { peer, frames, reason, .. } = event {
                assert_eq!(reason, LostReason::ShutDown);
                lost.push((peer, frames));
            }
        }
        let all: u64 = counts.iter().sum();
        until("all lost tells are given back", || letters.lock().unwrap().len() as u64 >= all)
            .await;
        let letters = letters.lock().unwrap().clone();
        assert_eq!(letters.len() as u64, all);
        for (peer, count) in peers.iter().zip(counts) {
            let told = lost.iter().filter(|(of, _)| of == peer.address()).map(|(_, n)| n);
            assert_eq!(told.sum::<u64>(), count, "{}", peer.address());
            let letters = letters.iter().filter(|(to, _)| to == peer.address());
            assert_eq!(letters.count() as u64, count);
            let tells = peer.stats().tells();
            assert_eq!(
                (tells.lost(LostReason::ShutDown).frames, tells.pending_frames()),
                (count, 0)
            );
            assert!(peer.stats().is_balanced());
        }
        let sent = peers.each_ref().map(|peer| {
            letters.iter().filter(|(to, sent)| to == peer.address() && *sent).count() as u64
        });
        assert_eq!((sent[0], sent[2]), (20, 0));
        assert!((at_least..3_000).contains(&sent[1]), "{sent:?}, at least {at_least}");
        for events in &mut goodbyes {
            let down = async {
                loop {
                    if let Event::PeerDown { reason, .. } = events.recv().await.unwrap() {
                        return reason;
                    }
                }
            };
            let reason = tokio::time::timeout(MS(20_000), down).await.expect("it hears of it");
            assert_eq!(reason, AssociationError::Goodbye);
        }
    }
}

/// Sends 100 tells to a sink that blocks in the 41st.
async fn blocked(net: &impl Net) -> (Node, Arc<GateSink>, Peer) {
    let a = Node::start(net.node("a", |c| c.tell_lanes(1)));
    let b = net.node("b", |c| c);
    let (sink, mut calls) = GateSink::new();
    b.on_tell_sink(TellSink::from(sink.clone()).blocking()).unwrap();
    let peer = a.transport.peer(b.address()).unwrap();
    for n in 0..100 {
        let mut tell = tell(n);
        if n == 40 {
            tell.target_path = "/user/blocked".into();
        }
        peer.tell(tell).unwrap();
    }
    calls.recv().await.unwrap();
    until("40 tells are acknowledged", || peer.stats().tells().acknowledged_frames == 40).await;
    // Keep the node running until its runtime ends.
    std::mem::forget(b);
    (a, sink, peer)
}

#[track_caller]
fn check(report: &ShutdownReport, peer: &Peer) {
    assert_eq!(report.acknowledged, 40, "{report:?}");
    let lost: Vec<_> = report.lost.iter().map(|(to, lost)| (to, lost.frames)).collect();
    assert_eq!(lost, [(peer.address(), 60)]);
    assert!(report.took < Duration::from_secs(20), "{report:?}");
}

pub(crate) async fn a_drain_past_its_deadline_reports_the_exact_loss(net: impl Net) {
    let (a, sink, peer) = blocked(&net).await;
    let begin = std::time::Instant::now();
    let report = a.transport.shutdown(MS(600)).await;
    let (took, refused) = (begin.elapsed(), peer.tell(tell(0)));
    sink.open();
    check(&report, &peer);
    assert!(took < Duration::from_secs(5), "{report:?}");
    assert!(matches!(refused, Err(SendError::ShuttingDown(_))));
}

pub(crate) async fn two_shutdowns_at_once_end_at_the_earlier_deadline(net: impl Net) {
    let (a, sink, peer) = blocked(&net).await;
    let (long, short) =
        tokio::join!(a.transport.shutdown(MS(50_000)), a.transport.shutdown(MS(100)));
    // Open the sink before checking anything, because a runtime can end only when no sink blocks.
    sink.open();
    check(&long, &peer);
    check(&short, &peer);
}

/// The receiver of tells ends at the earlier deadline too, and its handler gets nothing more.
pub(crate) async fn no_handler_is_called_after_the_earlier_of_two_deadlines(net: impl Net) {
    let a = Node::start(net.node("a", |c| c.tell_lanes(1)));
    let b = net.node("b", |c| c);
    let (called, mut calls) = tokio::sync::mpsc::unbounded_channel();
    b.on_tell(move |_| {
        called.send(()).unwrap();
        tokio::time::sleep(Duration::from_secs(2))
    })
    .unwrap();
    (0..100).for_each(|n| a.transport.tell(b.address(), tell(n)).unwrap());
    calls.recv().await.unwrap();
    let begin = std::time::Instant::now();
    tokio::join!(b.shutdown(MS(50_000)), b.shutdown(MS(100)));
    assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(calls.try_recv().is_err(), "a call after the end");
}

pub(crate) async fn a_shutdown_that_was_given_up_can_be_ended(net: impl Net) {
    let (a, sink, peer) = blocked(&net).await;
    let given_up = tokio::time::timeout(MS(100), a.transport.shutdown(MS(50_000))).await;
    let pending = peer.stats().tells().pending_frames();
    let report = a.transport.shutdown(MS(100)).await;
    sink.open();
    assert!(given_up.is_err(), "the sink blocks");
    assert_eq!(pending, 60);
    check(&report, &peer);
    let mut events = a.events;
    while events.recv().await.is_some() {}
}

/// A tell to nobody keeps the node waiting, and its caller gives up before that.
pub(crate) async fn a_shutdown_goes_on_without_its_caller(net: impl Net) {
    let a = net.node("a", |c| c);
    let mut events = a.events();
    a.tell(&net.nobody(), tell(0)).unwrap();
    tokio::time::timeout(MS(10), a.shutdown(MS(200))).await.unwrap_err();
    while events.recv().await.is_some() {}
    assert!(matches!(a.tell(&net.nobody(), tell(0)), Err(SendError::ShuttingDown(_))));
}

/// The runtime that the node was started in ends before the node.
pub(crate) async fn a_node_ends_with_its_runtime(net: impl Net) {
    let b = Node::start(net.node("b", |c| c));
    let nobody = net.nobody();
    for threads in [0, 1] {
        let runtime = match threads {
            0 => Builder::new_current_thread().enable_all().build().unwrap(),
            _ => Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap(),
        };
        let a = {
            let _entered = runtime.enter();
            net.node(&format!("a-{threads}"), |c| c)
        };
        let (to_b, mut events) = (a.peer(b.address()).unwrap(), a.events());
        if threads > 0 {
            to_b.connect().await.unwrap();
        }
        a.tell(&nobody, tell(0)).unwrap();
        runtime.shutdown_background();

        let mut lost = Vec::new();
        while let Some(event) = events.recv().await {
            if let Event::TellsLost { peer, frames, reason, .. } = event {
                lost.push((peer, frames, reason));
            }
        }
        assert_eq!(lost, [(nobody.clone(), 1, LostReason::ShutDown)]);
        assert!(matches!(to_b.tell(tell(1)), Err(SendError::ShuttingDown(_))));
        assert!(matches!(a.peer(&nobody), Err(PeerError::ShuttingDown)));
        assert!(matches!(to_b.connect().await, Err(PeerError::ShuttingDown)));
        assert_eq!(to_b.stats().state, PeerState::Idle);
        let report = a.shutdown(Duration::from_secs(3600)).await;
        let lost: Vec<_> = report.lost.iter().map(|(to, lost)| (to, lost.frames)).collect();
        assert_eq!(lost, [(&nobody, 1)]);
        assert!(report.took < Duration::from_secs(20), "{report:?}");
    }
}

/// Tells to nobody keep the node waiting. Handlers can still answer.
pub(crate) async fn a_peer_that_is_away_lets_handlers_answer(net: impl Net) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c));
    b.on_tell(|tell: Received| async move { tell.reply("text", "yes") }).unwrap();
    b.peer(&net.nobody()).unwrap().tell(tell(0)).unwrap();
    let (mut answers, to_b) = (tells_of(&a), a.peer(b.address()).unwrap());
    to_b.connect().await.unwrap();
    let answered = async {
        to_b.tell(RemoteTell::new("/b", "text", "there?").with_sender("/a")).unwrap();
        answers.recv().await
    };
    tokio::select! {
        biased;
        report = b.shutdown(MS(10_000)) => panic!("no answer: {report:?}"),
        answer = answered => assert_eq!(answer.unwrap().payload(), b"yes"),
    }
}

/// A tell to nobody, or an endless call, keeps the node waiting until the deadline. Handlers that are busy then still end in
/// order.
pub(crate) async fn what_lasts_too_long_does_not_end_handlers_early(net: impl Net) {
    tokio::join!(handlers_end(&net, true), handlers_end(&net, false));
}

async fn handlers_end(net: &impl Net, call: bool) {
    let a = net.node(&format!("a-{call}"), |c| c.tell_lanes(1));
    let b = net.node(&format!("b-{call}"), |c| c);
    let (begun, done) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    b.on_tell({
        let (begun, done) = (Arc::clone(&begun), Arc::clone(&done));
        move |_| {
            begun.fetch_add(1, Ordering::Relaxed);
            let done = Arc::clone(&done);
            async move {
                tokio::time::sleep(MS(20)).await;
                done.fetch_add(1, Ordering::Relaxed);
            }
        }
    })
    .unwrap();
    let to_b = a.peer(b.address()).unwrap();
    if call {
        b.on_call("wait", |_: Peer, ()| std::future::pending::<()>()).unwrap();
        let to_b = to_b.clone();
        tokio::spawn(async move { to_b.call::<()>("wait", &()).await });
    } else {
        b.peer(&net.nobody()).unwrap().tell(tell(0)).unwrap();
    }
    let telling = tokio::spawn(async move {
        for n in 0..=u64::MAX {
            to_b.tell(tell(n)).unwrap();
            tokio::time::sleep(MS(21)).await;
        }
    });
    until("a handler is busy", || begun.load(Ordering::Relaxed) > 0).await;
    // Busy handlers get the last tenth of this. A busy machine needs that much for one that takes 20 ms.
    b.shutdown(MS(5000)).await;
    telling.abort();
    assert_eq!(begun.load(Ordering::Relaxed), done.load(Ordering::Relaxed));
}

/// The last gossip often says that the node leaves.
pub(crate) async fn gossip_before_a_shutdown_makes_a_connection(net: impl Net) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c));
    let (inbox, mut gossip) = gossip_inbox::<String>(1);
    b.on_gossip(inbox).unwrap();
    a.peer(b.address()).unwrap().send_gossip(&"leaving".to_owned()).unwrap();
    a.shutdown(MS(5000)).await;
    assert_eq!(gossip.recv().await.unwrap().message, "leaving");
}
