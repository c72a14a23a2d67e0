//! kill -9, of the receiver and of the sender in mid-frame.

use std::time::{Duration, Instant};

use cluster_quic::Event;
use cluster_quic::errors::{AssociationError, FlushError};
use cluster_quic::observability::LostReason;
use kit::{Folder, free_port, identity, until};

use crate::ledger::tell;
use crate::message::{Command, Options};
use crate::process::Process;
use crate::setup::LedgerNode;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_receiver_s_return_is_noticed_by_its_reset_and_it_gets_nothing_of_the_old_one_s() {
    let folder = Folder::new();
    // A process takes seconds to start on a busy machine, and nothing else is to end the association meanwhile.
    let patient = Options { idle_timeout_ms: 60_000, ..Options::default() };
    let mut sender = LedgerNode::of(&folder, &patient);
    let takes = Options { takes: Some(100), port: free_port(), ..Options::default() };
    let first = Process::start(&folder, &takes).await;
    let (to, old) = (first.address.clone(), first.incarnation);
    let peer = sender.transport.peer(&to).unwrap();
    for n in 0..100 {
        peer.tell(tell(n, 100)).unwrap();
    }
    peer.flush().await.unwrap();
    // These are on their way, or over there, and not acknowledged. They are few, because a sender whose window is full
    // sends only probes, ever more rarely.
    for n in 100..130 {
        peer.tell(tell(n, 100)).unwrap();
    }
    let in_flight = || (peer.stats().tells().queued_frames, peer.stats().tells().in_flight_frames);
    until("30 in flight", || in_flight() == (0, 30)).await;
    first.kill().await;
    let mut second =
        Process::start(&folder, &Options { port: to.port(), ..Options::default() }).await;
    let begin = Instant::now();
    assert_eq!(second.address, to);
    // Any packet is answered by a stateless reset.
    peer.send_gossip("anybody there?").unwrap();
    let mut ended = None;
    let (was, is) = sender
        .event(|event| match event {
            Event::PeerDown { reason, .. } => {
                ended = Some(reason.clone());
                None
            }
            Event::PeerRestarted { old, new, .. } => Some((old.0, new.0)),
            _ => None,
        })
        .await;
    let noticed = begin.elapsed();
    assert_eq!((was, is), (old, second.incarnation));
    // The host responds to a packet that comes between the two processes.
    assert!(
        matches!(ended, Some(AssociationError::Reset | AssociationError::PortClosed)),
        "{ended:?}"
    );
    // Less than a second where time is simulated (row 10). Here the processes wait for a processor.
    assert!(noticed < Duration::from_secs(20), "noticed after {noticed:?}");
    for n in 130..230 {
        peer.tell(tell(n, 100)).unwrap();
    }
    assert_eq!(peer.flush().await, Err(FlushError::Lost { frames: 30 }));
    let received = second.report().await.received;
    println!(
        "kill -9 of the receiver: noticed in {noticed:?}; the new process received {received:?}"
    );
    assert_eq!((received.tells, received.lowest, received.highest), (100, Some(130), Some(229)));
    let tells = peer.stats().tells();
    assert!(peer.stats().is_balanced(), "{tells:?}");
    assert_eq!((tells.acknowledged_frames, tells.pending_frames()), (200, 0));
    assert_eq!(tells.lost(LostReason::PeerRestarted).frames, 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_a_frame_of_a_killed_sender_reaches_no_sink() {
    const LARGE: usize = 15 << 20;
    let folder = Folder::new();
    let options = Options { idle_timeout_ms: 500, port: free_port(), ..Options::default() };
    // It has no sink yet, so it takes in a window of the frame and no more.
    let mut receiver =
        LedgerNode::unstarted(&identity(&folder), &Options { port: 0, ..options.clone() });
    let to = receiver.transport.address().to_string();
    let mut first = Process::start(&folder, &options).await;
    let from = first.address.clone();
    first.tell(Command::Tell { to: to.clone(), numbers: 0..1, bytes: LARGE }).await;
    let window = options.stream_window / 6_500;
    let sent = first.until("a window of the frame is sent", |r| r.sent_packets > window).await;
    let incarnation = first.incarnation;
    first.kill().await;
    receiver.take();
    let reason = receiver.down().await;
    assert!(
        matches!(
            reason,
            AssociationError::TimedOut | AssociationError::Reset | AssociationError::PortClosed
        ),
        "{reason:?}"
    );
    let mut second = Process::start(&folder, &options).await;
    assert!(second.incarnation > incarnation);
    second.tell(Command::Tell { to: to.clone(), numbers: 1..101, bytes: 100 }).await;
    second.tell(Command::Flush { to }).await;
    let received = receiver.ledger.received();
    println!(
        "kill -9 of the sender after {} packets of a {LARGE} byte frame: received {received:?}",
        sent.sent_packets
    );
    assert_eq!((received.tells, received.lowest, received.highest), (100, Some(1), Some(100)));
    let stats = receiver.transport.peer_stats(&from).unwrap();
    assert_eq!(
        (stats.tells_received().waiting_bytes, stats.tells_received().refused_frames),
        (0, 0)
    );
}
