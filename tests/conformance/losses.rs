//! Quarantined peers are refused, and lost tells come back to the sender.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::errors::{AssociationError, FlushError};
use cluster_quic::observability::{DeadLetter, LostReason};
use cluster_quic::{Event, RemoteTell, SendError};
use kit::until;

use crate::harness::{Net, Node, number, tell};

const MS: fn(u64) -> Duration = Duration::from_millis;

pub(crate) async fn a_quarantined_peer_is_refused_until_it_restarts(net: impl Net) {
    let mut a = Node::start(net.node("a", |c| c));
    let mut b = Node::start(net.node("b", |c| c));
    let (address, life) = (b.address().clone(), b.transport.incarnation());
    let peer = a.to(&b);
    let letters = Arc::new(Mutex::new(Vec::new()));
    let keep = Arc::clone(&letters);
    a.transport
        .on_dead_letter(move |letter| {
            keep.lock().unwrap().push((number(letter.tell.payload), letter.reason));
        })
        .unwrap();
    for n in 0..100 {
        peer.tell(tell(n)).unwrap();
    }
    peer.flush().await.unwrap();
    peer.tell(tell(100)).unwrap();
    peer.quarantine(life);
    let quarantined = |event: &Event| match event {
        Event::PeerQuarantined { incarnation, .. } => Some(*incarnation),
        _ => None,
    };
    assert_eq!(a.event(quarantined).await, life);
    assert_eq!(b.down().await, AssociationError::Quarantined, "it is told why");
    assert_eq!(peer.stats().quarantined, Some(life));
    match peer.tell(tell(101)) {
        Err(SendError::Quarantined(back)) => assert_eq!(back, tell(101)),
        other => panic!("{other:?}"),
    }
    assert!(matches!(peer.tell_when_ready(tell(101)).await, Err(SendError::Quarantined(_))));
    // The quarantined peer's own dials are refused.
    b.transport.tell(a.address(), tell(0)).unwrap();
    let refused = a.event(kit::incoming_refused).await;
    assert_eq!(refused, AssociationError::Quarantined);
    assert!(a.sink.is_empty());
    // Tells that were not acknowledged are reported lost, and come back.
    let tells = peer.stats().tells();
    assert!(peer.stats().is_balanced() && tells.pending_frames() == 0, "{tells:?}");
    let lost = tells.lost(LostReason::Quarantined).frames;
    assert_eq!(tells.acknowledged_frames + lost, 101);
    until("all lost tells are given back", || letters.lock().unwrap().len() as u64 == lost).await;
    assert!(letters.lock().unwrap().iter().all(|(_, why)| *why == LostReason::Quarantined));

    // A new process at the same address is accepted.
    b.transport.shutdown(Duration::ZERO).await;
    let b = Node::start(net.reborn(&address, |c| c));
    peer.send_gossip(&"are you there?").unwrap();
    until("the quarantine ends", || peer.stats().quarantined.is_none()).await;
    peer.tell(tell(102)).unwrap();
    assert_eq!(peer.flush().await, Err(FlushError::Lost { frames: lost }));
    b.check_received(a.address(), 1);
}

pub(crate) async fn what_is_lost_in_a_drain_is_given_back(net: impl Net) {
    let a = Node::start(net.node("a", |c| c.dial_timeout(MS(100))));
    let letters = Arc::new(Mutex::new(Vec::new()));
    let keep = Arc::clone(&letters);
    let hook = move |letter: DeadLetter<'_>| {
        assert_eq!((letter.reason, letter.sent), (LostReason::ShutDown, false));
        keep.lock().unwrap().push(letter.tell.to_owned());
    };
    a.transport.on_dead_letter(hook).unwrap();
    assert!(a.transport.on_dead_letter(|_| {}).is_err(), "set once");
    let to = net.nobody();
    let tells: Vec<_> =
        (0..10).map(|n| RemoteTell { target_path: "/one".into(), ..tell(n) }).collect();
    for tell in &tells {
        a.transport.tell(&to, tell).unwrap();
    }
    // The hook gets the last tenth of this, which a busy machine needs.
    let report = a.transport.shutdown(MS(2000)).await;
    assert_eq!(report.lost.iter().map(|(_, lost)| lost.frames).sum::<u64>(), 10);
    assert_eq!(*letters.lock().unwrap(), tells, "before the shutdown returns");
}
