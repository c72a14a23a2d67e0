use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::messaging::tell::routes::Routes;
use crate::wire::context::Values;
use crate::wire::typed::{MAGIC, MANIFEST, with_context};

/// What becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Handled,
    Waits,
    Fails,
    Undecodable,
    DecodePanics,
    CallPanics,
    PollPanics,
    DropPanics,
}

const FATES: [Fate; 8] = {
    use Fate::*;
    [Handled, Waits, Fails, Undecodable, DecodePanics, CallPanics, PollPanics, DropPanics]
};

struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        panic!("on purpose");
    }
}

fn message(topic: &str, number: u8, has_context: bool) -> BytesMut {
    let plain = BytesMut::from_iter(MAGIC.into_iter().chain([number]));
    let payload = &if has_context { with_context(&Values::new(), &plain) } else { plain };
    let tell = RemoteTellRef { target_path: topic, manifest: MANIFEST, payload, sender_path: None };
    let mut buf = BytesMut::new();
    frame::encode_tell(&tell, tell.encoded_len() as u32, &mut buf);
    buf
}

fn run_of(frames: &[BytesMut], per_piece: usize) -> Run {
    let pieces = frames.chunks(per_piece).map(|frames| Bytes::from(frames.concat())).collect();
    let len = frames.iter().map(BytesMut::len).sum();
    Run { frames: frames.len() as u64, len, pieces, ..Run::default() }
}

fn handle(_: Peer, mut fate: Fate) -> impl Future<Output = Result<(), &'static str>> {
    assert_ne!(fate, Fate::CallPanics, "on purpose");
    let guard = (fate == Fate::DropPanics).then(|| PanicsOnDrop);
    poll_fn(move |cx| match (std::mem::replace(&mut fate, Fate::Handled), &guard) {
        (Fate::Waits, _) => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
        (Fate::Fails, _) => Poll::Ready(Err("on purpose")),
        (Fate::PollPanics, _) => panic!("on purpose"),
        _ => Poll::Ready(Ok(())),
    })
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check_delivery(sent: &[(&'static str, Fate, bool)], per_piece: usize) {
    let (handlers, seen) = (Routes::new(&Arc::default()), Arc::new(Mutex::new(Vec::new())));
    handlers.pipeline.serving.set(()).unwrap();
    for topic in ["a", "ab"] {
        let (seen, sent) = (Arc::clone(&seen), sent.to_vec());
        let decode = move |payload: &[u8]| {
            let number = payload[MAGIC.len()];
            seen.lock().unwrap().push((number, topic));
            match sent[usize::from(number)].1 {
                Fate::Undecodable => Err("on purpose".into()),
                Fate::DecodePanics => panic!("on purpose"),
                fate => Ok(fate),
            }
        };
        handlers.set(Some(topic), Handler::from_topic(topic, decode, handle)).unwrap();
    }
    let numbered = || (0_u8..).zip(sent.iter().copied());
    let frames: Vec<_> = numbered().map(|(n, m)| message(m.0, n, m.2)).collect();
    let (_node, peer, _) = received();
    handlers.take(hand_over(&peer, run_of(&frames, per_piece)).await).await;

    let served = || numbered().filter(|(_, (topic, ..))| *topic != "a/");
    assert_eq!(*seen.lock().unwrap(), served().map(|(n, m)| (n, m.0)).collect::<Vec<_>>());
    let handled = served().filter(|(_, m)| matches!(m.1, Fate::Handled | Fate::Waits)).count();
    let stats = peer.core.inbound.stats()[0].1;
    assert_eq!(
        [stats.delivered_frames, stats.delivered_bytes, stats.handler_failures],
        [sent.len(), frames.concat().len(), sent.len() - handled].map(|n| n as u64),
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn messages_arrive_in_order_and_a_failure_costs_one(
        sent in prop::collection::vec(
            (
                prop_oneof![6 => Just("a"), 2 => Just("ab"), 1 => Just("a/")],
                prop_oneof![Just(Fate::Handled), prop::sample::select(&FATES[..])],
                prop::bool::weighted(0.2),
            ),
            1..24,
        ),
        per_piece in 1..6_usize,
    ) {
        check_delivery(&sent, per_piece);
    }
}

#[tokio::test]
async fn a_handler_that_waits_or_computes_pins_no_packets() {
    let computes = |_, ()| {
        std::thread::sleep(2 * TURN);
        ready(())
    };
    let waits = Handler::from_topic("a", |_| Ok(Fate::Waits), handle);
    for route in [waits, Handler::from_topic("a", |_| Ok(()), computes)] {
        let (_node, peer, _) = received();
        let run = run_of(&[0, 1, 2].map(|n| message("a", n, false)), 3);
        let packet = run.pieces[0].clone();
        let mut handling = take(route, hand_over(&peer, run).await);
        assert!(handling.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(packet.is_unique());
        handling.await;
        assert_eq!(positions(&peer), [(LANE, 3)]);
    }
}
