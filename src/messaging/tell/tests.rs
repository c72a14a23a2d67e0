use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::hand_over::{FEW, HandOver};
use super::handler::Handler;
use super::received::Received;
use super::routes::Routes;
use super::threads::Threads;
use crate::config::Config;
use crate::connection::registry::Registry;
use crate::messaging::sink::{RemoteMessageSink, TellSink};
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::peer::pipeline::Pipeline;
use crate::util::tasks::BoxFuture;
use crate::util::yielding::TURN;
use crate::wire::address::{Address, Incarnation};
use crate::wire::control::Instance;
use crate::wire::frame::{self, RemoteTellRef, Run};
use crate::wire::lane::Lane;

mod topics;

const LANE: Lane = Lane::Tell(0);
const LIMIT: Duration = Duration::from_secs(20);

/// A node that has received five tells from a peer. Their payloads are the numbers 0 to 4.
fn received() -> (Arc<NodeState>, Peer, Run) {
    let address = |host| Address::new("sys", host, 1).unwrap();
    let config = Config::builder("sys").build().unwrap();
    let node = Arc::new(NodeState::new(address("a"), config, Handle::current()));
    let registry = Registry::new(&node, &Arc::default(), None, |_| {});
    let peer = Peer::new(registry.peer(&address("b")).unwrap());
    peer.core.inbound.adopt(Instance { incarnation: Incarnation(1), session: 0 });
    (node, peer, run(5))
}

/// Tells whose payloads are their numbers.
fn run(tells: usize) -> Run {
    let mut buf = BytesMut::new();
    for n in 0..tells {
        let payload = &[n as u8];
        let tell = RemoteTellRef { target_path: "/t", manifest: "m", payload, sender_path: None };
        frame::encode_tell(&tell, tell.encoded_len() as u32, &mut buf);
    }
    let len = buf.len();
    Run { frames: tells as u64, len, pieces: [buf.freeze()].into(), ..Run::default() }
}

/// The sequence number up to which each lane was handled.
fn positions(peer: &Peer) -> Vec<(Lane, u64)> {
    peer.core.inbound.handled().iter().map(|handled| (handled.lane, handled.next)).collect()
}

async fn hand_over(peer: &Peer, run: Run) -> HandOver {
    let inbound = &peer.core.inbound;
    let epoch = inbound.fence();
    let lane = inbound.lane(epoch, LANE).unwrap();
    let taken = lane.take(epoch, 0, run).await.unwrap().unwrap();
    HandOver::new(peer.clone(), taken, Pipeline::default().pass())
}

/// Passes `tells` to a node whose only handler is `handler`.
fn take(handler: Handler, tells: HandOver) -> BoxFuture<'static, ()> {
    let routes = Routes::new(&Arc::default());
    routes.set(handler.topic, handler).unwrap();
    routes.take(tells)
}

/// A sink that returns its errors.
struct Fallible<F>(F);

impl<F> RemoteMessageSink for Fallible<F>
where
    F: Fn(&[u8]) -> Result<(), &'static str> + Send + Sync + 'static,
{
    fn deliver(&self, _: &Address, _: RemoteTellRef<'_>) {
        unreachable!("the node calls `try_deliver`");
    }

    fn try_deliver(&self, _: &Address, tell: RemoteTellRef<'_>) -> Result<(), String> {
        Ok((self.0)(tell.payload)?)
    }
}

/// Every kind of handler gets every tell once and in order, and a failure affects only its own tell.
#[tokio::test]
async fn all_kinds_of_handlers_behave_the_same() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let note = |seen: &Mutex<Vec<u8>>, payload: &[u8]| {
        seen.lock().unwrap().push(payload[0]);
        match payload[0] {
            1 => panic!("on purpose"),
            3 => Err("no threes"),
            _ => Ok(()),
        }
    };
    let asynchronous = {
        let seen = Arc::clone(&seen);
        Handler::from_async(move |tell: Received| {
            let seen = Arc::clone(&seen);
            async move {
                tokio::task::yield_now().await;
                note(&seen, tell.payload())
            }
        })
    };
    let blocking = {
        let seen = Arc::clone(&seen);
        let handler = move |tell: Received| note(&seen, tell.payload());
        Handler::from_blocking(handler, Threads::new(false))
    };
    let sink = |threads| {
        let seen = Arc::clone(&seen);
        let sink = move |_: &Address, tell: RemoteTellRef<'_>| {
            // `deliver` returns nothing, so it can only panic.
            note(&seen, tell.payload).unwrap();
        };
        let TellSink { sink, name, .. } = Arc::new(sink).into();
        Handler::from_sink(sink, name, threads)
    };
    let fallible = {
        let seen = Arc::clone(&seen);
        let TellSink { sink, name, .. } =
            Arc::new(Fallible(move |tell: &[u8]| note(&seen, tell))).into();
        Handler::from_sink(sink, name, None)
    };
    let kinds = [asynchronous, blocking, sink(None), sink(Some(Threads::new(false))), fallible];
    for handler in kinds {
        let (_node, peer, run) = received();
        let name = handler.name;
        let handling = take(handler, hand_over(&peer, run).await);
        timeout(LIMIT, handling).await.expect("all handled");
        assert_eq!(std::mem::take(&mut *seen.lock().unwrap()), [0, 1, 2, 3, 4], "{name}");
        let stats = peer.core.inbound.stats()[0].1;
        assert_eq!((stats.delivered_frames, stats.handler_failures), (5, 2), "{name}");
        // Each failed tell is acknowledged apart from the others, once.
        assert_eq!(positions(&peer), [1, 2, 3, 4, 5].map(|next| (LANE, next)));
        assert_eq!(positions(&peer), [(LANE, 5)]);
        assert!(peer.core.inbound.is_settled());
    }
}

/// A handler that computes for long lets other tasks run between two tells. Gossip may need the same thread.
#[tokio::test]
async fn slow_tells_do_not_add_up() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let slow = |seen: &Mutex<Vec<&str>>| {
        seen.lock().unwrap().push("tell");
        std::thread::sleep(2 * TURN);
    };
    let asynchronous = {
        let seen = Arc::clone(&seen);
        Handler::from_async(move |_: Received| {
            slow(&seen);
            std::future::ready(())
        })
    };
    let sink = {
        let seen = Arc::clone(&seen);
        let TellSink { sink, name, .. } =
            Arc::new(move |_: &Address, _: RemoteTellRef<'_>| slow(&seen)).into();
        Handler::from_sink(sink, name, None)
    };
    // A sink gets a few tells at a time.
    for (handler, tells) in [(asynchronous, 5), (sink, 3 * FEW)] {
        let (_node, peer, _) = received();
        let handling = tokio::spawn(take(handler, hand_over(&peer, run(tells)).await));
        while !handling.is_finished() {
            seen.lock().unwrap().push("others");
            tokio::task::yield_now().await;
        }
        let seen = std::mem::take(&mut *seen.lock().unwrap());
        let mut turns = seen.split(|what| *what == "others").map(<[_]>::len);
        let most = if tells == 5 { 1 } else { FEW };
        assert!(turns.all(|turn| turn <= most), "{seen:?}");
    }
}

/// A large tell that is handled keeps no room from others, although small ones came with it.
#[tokio::test]
async fn a_large_tell_gives_its_room_back_when_it_is_handled() {
    let (_node, peer, run) = received();
    let room = Arc::new(());
    let mut tells = hand_over(&peer, Run { held: Some(room.clone()), ..run }).await;
    assert!(tells.next().is_some());
    assert_eq!(Arc::strong_count(&room), 2);
    tells.handled(None);
    assert_eq!(Arc::strong_count(&room), 1);
}

/// An error that cannot be printed costs one tell, and none of those behind it.
#[tokio::test]
async fn an_error_that_panics_costs_one_tell() {
    struct Unprintable;
    impl std::fmt::Display for Unprintable {
        fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            panic!("on purpose");
        }
    }
    let (_node, peer, run) = received();
    let fails = |tell: Received| async move {
        if tell.payload()[0] == 1 { Err(Unprintable) } else { Ok(()) }
    };
    take(Handler::from_async(fails), hand_over(&peer, run).await).await;
    let stats = peer.core.inbound.stats()[0].1;
    assert_eq!((stats.delivered_frames, stats.handler_failures), (5, 1));
}

/// If a handler's future ends early, what it leaves behind is reported, and not acknowledged with the next tells.
#[tokio::test]
async fn what_a_lost_handler_leaves_behind_counts_as_failed() {
    let (_node, peer, run) = received();
    let len = run.len as u64;
    let mut tells = hand_over(&peer, run).await;
    assert!(tells.next().is_some());
    tells.handled(None);
    drop(tells);
    let handled = peer.core.inbound.handled().pop().unwrap();
    assert_eq!((handled.next, handled.failed.frames, handled.failed.bytes), (5, 4, len / 5 * 4));
}

#[tokio::test]
async fn no_handler_is_called_after_the_end() {
    let (_node, peer, run) = received();
    let (seen, inbound) = (Arc::new(Mutex::new(Vec::new())), Arc::clone(&peer.core));
    let numbers = Arc::clone(&seen);
    let sink = move |_: &Address, tell: RemoteTellRef<'_>| {
        numbers.lock().unwrap().push(tell.payload[0]);
        if tell.payload[0] == 2 {
            inbound.inbound.end();
        }
    };
    let TellSink { sink, name, .. } = Arc::new(sink).into();
    take(Handler::from_sink(sink, name, None), hand_over(&peer, run).await).await;
    assert_eq!(*seen.lock().unwrap(), [0, 1, 2]);
    assert_eq!(positions(&peer), [(LANE, 3)], "the others are not acknowledged");
}

#[tokio::test]
async fn a_reply_goes_to_the_actor_that_sent_the_tell() {
    let (_node, peer, _) = received();
    let tell = |sender_path| {
        let tell = RemoteTellRef { target_path: "/b", manifest: "m", payload: b"x", sender_path };
        let mut buf = BytesMut::new();
        frame::encode_tell(&tell, tell.encoded_len() as u32, &mut buf);
        let frame = buf.split_off(frame::PREFIX).freeze();
        Received::new(peer.clone(), frame).unwrap()
    };
    tell(Some("/a")).reply("text", "hello").unwrap();
    assert_eq!(peer.stats().tells().accepted_frames, 1);
    let error = tell(None).reply("text", "hello").unwrap_err();
    assert!(matches!(error, crate::SendError::NoSender(_)), "{error:?}");
}
