//! A stalled consumer that is fed a trickle of mixed sizes delays only its own stream, and loses nothing.
//!
//! quinn closes a connection when one stream has too many unread chunks, also without packet loss.

use std::time::Duration;

use cluster_quic::observability::Events;
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ByteStream, ClusterTransport, Config, DevCa, Event, Peer, Received};
use kit::trickle::{seeded, trickle};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cluster::{NEVER, tell};

/// The messages of a trickle. They overfill the default window, but not also the gossip budget.
const MESSAGES: usize = 3_500;

/// Longer than a trickle takes.
const STALL: Duration = Duration::from_secs(20);

struct Pair {
    _sender: ClusterTransport,
    receiver: ClusterTransport,
    peer: Peer,
    events: Events,
}

impl Pair {
    async fn new(window: Option<u64>) -> Self {
        let identity = DevCa::new("stalled").unwrap().identity(&["127.0.0.1"]).unwrap();
        let world = Simulation::shared(Pipe::default());
        let [sender, receiver] = [(); 2].map(|()| {
            let config = Config::builder("stalled");
            match window {
                Some(window) => world.bind(config.stream_window(window), &identity),
                None => world.bind(config, &identity),
            }
        });
        receiver.on_call("ping", |_, (): ()| async {}).unwrap();
        let (peer, events) = (sender.peer(receiver.address()).unwrap(), sender.events());
        peer.connect().await.unwrap();
        Self { _sender: sender, receiver, peer, events }
    }

    /// Sends a trickle, and returns its messages.
    async fn feed(&mut self, send: impl Fn(&Peer, &str)) -> Vec<String> {
        let (mut random, mut sent) = (seeded(), Vec::new());
        for _ in 0..MESSAGES {
            let text = trickle(&mut random).await;
            send(&self.peer, &text);
            sent.push(text);
        }
        self.assert_healthy().await;
        sent
    }

    /// Asserts that the first connection is still up, and that a call is prompt.
    async fn assert_healthy(&mut self) {
        while let Ok(Some(event)) = timeout(Duration::ZERO, self.events.recv()).await {
            assert!(!matches!(event, Event::PeerDown { .. }), "{event:?}");
        }
        self.peer.call::<()>("ping", &()).within(Duration::from_millis(50)).await.unwrap();
        assert_eq!(self.peer.stats().associations, 1);
    }

    async fn assert_delivered(&mut self, sent: Vec<String>, mut inbox: mpsc::Receiver<String>) {
        for (number, text) in sent.into_iter().enumerate() {
            assert_eq!(timeout(NEVER, inbox.recv()).await, Ok(Some(text)), "message {number}");
        }
        self.assert_healthy().await;
    }

    /// Sets a tell handler that takes `delay`, and then waits for capacity in the returned channel.
    fn tell_inbox(&self, capacity: usize, delay: Duration) -> mpsc::Receiver<String> {
        let (sender, inbox) = mpsc::channel(capacity);
        let handler = move |tell: Received| {
            let sender = sender.clone();
            async move {
                sleep(delay).await;
                sender.send(String::from_utf8_lossy(tell.payload()).into_owned()).await.unwrap();
            }
        };
        self.receiver.on_tell(handler).unwrap();
        inbox
    }

    fn gossip_inbox(&self) -> mpsc::Receiver<String> {
        let (sender, inbox) = mpsc::channel::<String>(1);
        self.receiver.on_gossip(sender).unwrap();
        inbox
    }

    /// Returns the opener's and the handler's end of a byte stream.
    async fn stream(&self) -> (ByteStream, ByteStream) {
        let (sender, mut accepted) = mpsc::unbounded_channel();
        let handler = move |stream: ByteStream| {
            sender.send(stream).unwrap();
            std::future::pending::<()>()
        };
        self.receiver.on_stream("stream", handler).unwrap();
        (self.peer.open_stream("stream").await.unwrap(), accepted.recv().await.unwrap())
    }

    async fn read_late(&mut self, mut writer: ByteStream, mut reader: ByteStream) {
        let (mut random, mut sent, mut read) = (seeded(), String::new(), String::new());
        let write = async {
            for _ in 0..MESSAGES {
                let text = trickle(&mut random).await;
                writer.write_all(text.as_bytes()).await.unwrap();
                sent += &text;
            }
            writer.shutdown().await.unwrap();
        };
        let resume = async {
            sleep(STALL).await;
            self.assert_healthy().await;
            reader.read_to_string(&mut read).await.unwrap();
        };
        timeout(2 * STALL, async { tokio::join!(write, resume) }).await.expect("the stream's end");
        assert!(read == sent, "the bytes differ: {} read, {} sent", read.len(), sent.len());
    }
}

fn send_tell(peer: &Peer, text: &str) {
    peer.tell(tell("/a", text.as_bytes())).unwrap();
}

fn send_gossip(peer: &Peer, text: &str) {
    peer.send_gossip(text).unwrap();
}

async fn a_tell_handler_waits(mut pair: Pair) {
    let inbox = pair.tell_inbox(1, Duration::ZERO);
    let sent = pair.feed(send_tell).await;
    pair.assert_delivered(sent, inbox).await;
}

async fn a_tell_handler_takes_100_ms(mut pair: Pair) {
    let inbox = pair.tell_inbox(MESSAGES, Duration::from_millis(100));
    let sent = pair.feed(send_tell).await;
    pair.assert_delivered(sent, inbox).await;
}

async fn tells_have_no_handler_yet(mut pair: Pair) {
    let sent = pair.feed(send_tell).await;
    let inbox = pair.tell_inbox(1, Duration::ZERO);
    pair.assert_delivered(sent, inbox).await;
}

async fn the_gossip_inbox_is_full(mut pair: Pair) {
    let inbox = pair.gossip_inbox();
    let sent = pair.feed(send_gossip).await;
    pair.assert_delivered(sent, inbox).await;
}

async fn gossip_has_no_inbox_yet(mut pair: Pair) {
    let sent = pair.feed(send_gossip).await;
    let inbox = pair.gossip_inbox();
    pair.assert_delivered(sent, inbox).await;
}

async fn a_stream_s_handler_does_not_read(mut pair: Pair) {
    let (opener, handler) = pair.stream().await;
    pair.read_late(opener, handler).await;
}

async fn a_stream_s_opener_does_not_read(mut pair: Pair) {
    let (opener, handler) = pair.stream().await;
    pair.read_late(handler, opener).await;
}

macro_rules! with_both_windows {
    ($($case:ident),* $(,)?) => {$(
        mod $case {
            #[tokio::test(start_paused = true)]
            async fn default_window() {
                super::$case(super::Pair::new(None).await).await;
            }

            #[tokio::test(start_paused = true)]
            async fn window_of_8_mib() {
                super::$case(super::Pair::new(Some(8 << 20)).await).await;
            }
        }
    )*};
}

with_both_windows!(
    a_tell_handler_waits,
    a_tell_handler_takes_100_ms,
    tells_have_no_handler_yet,
    the_gossip_inbox_is_full,
    gossip_has_no_inbox_yet,
    a_stream_s_handler_does_not_read,
    a_stream_s_opener_does_not_read,
);
