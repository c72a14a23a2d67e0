//! An ideal transport. It has the RTT and the rate of each link and the order of tells, but no limits. It uses no code of the library.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::MS;
use crate::application::{Application, Outcome, Request, Transport};
use crate::program::{HandlerId, Kind, Link, NodeId};

/// The payload of a full packet, and what its headers add.
const PACKET_BYTES: usize = 1420;
const HEADER_BYTES: usize = 80;

type Pair = (NodeId, NodeId);

pub(crate) struct Model {
    application: Arc<Application>,
    links: Mutex<BTreeMap<Pair, mpsc::UnboundedSender<Message>>>,
    /// For each sender and topic, a channel that closes when its latest tell has been handled.
    topics: Mutex<BTreeMap<(Pair, HandlerId), oneshot::Receiver<()>>>,
}

struct Message {
    /// Messages of the same flow share one turn on the link.
    flow: Pair,
    /// Whether it follows the flow's earlier messages for this handler, instead of sharing the link with them.
    topic: Option<HandlerId>,
    bytes: usize,
    sent: oneshot::Sender<()>,
}

impl Model {
    pub(crate) fn new(application: &Arc<Application>) -> Arc<Self> {
        let application = Arc::clone(application);
        Arc::new(Self { application, links: Mutex::default(), topics: Mutex::default() })
    }

    /// Waits until a message has arrived.
    async fn carry(&self, flow: Pair, topic: Option<HandlerId>, bytes: usize) {
        let program = &self.application.program;
        let Some(link) = program.link() else { return };
        let (sent, has_left) = oneshot::channel();
        let start = || {
            let (sender, messages) = mpsc::unbounded_channel();
            tokio::spawn(transmit(link, messages));
            sender
        };
        let route = program.route(flow.0, flow.1);
        let message = Message { flow, topic, bytes, sent };
        self.links.lock().unwrap().entry(route).or_insert_with(start).send(message).unwrap();
        has_left.await.unwrap();
        sleep(link.rtt / 2).await;
    }
}

impl Transport for Model {
    fn send(self: Arc<Self>, request: Request) -> BoxFuture<'static, Outcome> {
        let Request { id, from, to, handler, kind, items, .. } = request;
        let topic = (kind == Kind::Tell).then_some(handler);
        let (handling, handled) = oneshot::channel();
        let earlier = topic
            .and_then(|topic| self.topics.lock().unwrap().insert(((from, to), topic), handled));
        Box::pin(async move {
            let _handling = handling;
            // The program awaits `open`, whose result says that the handler has accepted the stream.
            if matches!(kind, Kind::Upload | Kind::Duplex) {
                sleep(self.application.program.rtt()).await;
            }
            self.carry((from, to), topic, items.bytes()).await;
            if let Some(earlier) = earlier {
                let _ = earlier.await;
            }
            let response = self.application.handle(id, items.bytes()).await;
            if !kind.is_one_way() {
                self.carry((to, from), None, response.bytes()).await;
            }
            Ok(())
        })
    }
}

/// Messages that are transmitted one after another.
type Stream = VecDeque<Message>;

/// One direction of a link. Its flows take turns by the packet, and so do the streams of a flow.
async fn transmit(link: Link, mut messages: mpsc::UnboundedReceiver<Message>) {
    let mut flows = VecDeque::new();
    while let Some(first) = messages.recv().await {
        enqueue(&mut flows, first);
        let mut credit_bytes = 0;
        while !flows.is_empty() {
            sleep(MS(1)).await;
            while let Ok(message) = messages.try_recv() {
                enqueue(&mut flows, message);
            }
            credit_bytes += link.bytes_per_second() / 1000;
            while credit_bytes >= PACKET_BYTES + HEADER_BYTES
                && let Some(mut streams) = flows.pop_front()
            {
                credit_bytes -= send_packet(&mut streams) + HEADER_BYTES;
                if !streams.is_empty() {
                    flows.push_back(streams);
                }
            }
        }
    }
}

fn enqueue(flows: &mut VecDeque<VecDeque<Stream>>, message: Message) {
    let Some(streams) = flows.iter_mut().find(|streams| streams[0][0].flow == message.flow) else {
        return flows.push_back([[message].into()].into());
    };
    let topic = message.topic;
    match topic.and_then(|_| streams.iter_mut().find(|stream| stream[0].topic == topic)) {
        Some(stream) => stream.push_back(message),
        None => streams.push_back([message].into()),
    }
}

/// Returns the bytes of its payload.
fn send_packet(streams: &mut VecDeque<Stream>) -> usize {
    let mut stream = streams.pop_front().unwrap();
    let payload = stream[0].bytes.min(PACKET_BYTES);
    stream[0].bytes -= payload;
    if stream[0].bytes == 0 {
        let _ = stream.pop_front().unwrap().sent.send(());
    }
    if !stream.is_empty() {
        streams.push_back(stream);
    }
    payload
}
