//! The subscriptions of this node to one peer.

mod task;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::task::{Ending, run};
use super::window::{Budget, Window};
use crate::error::{AssociationError, CallError};
use crate::node_state::OpenSubscription;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::util::sync::Mutex;
use crate::wire::address::Address;
use crate::wire::items::{Frame, Header, Kind, MAX_REQUEST, MAX_SUBSCRIPTIONS, Run, WINDOW};

/// The subscriptions of a node to all peers.
#[derive(Default)]
pub(crate) struct Clients {
    by_peer: Mutex<HashMap<Address, Weak<Client>>>,
    windows: Budget,
    /// Whether the subscriptions continue gRPC calls. Those were accepted already, so neither a shutdown nor `max_streams` refuses them.
    is_grpc: bool,
}

impl Clients {
    #[cfg(feature = "tonic")]
    pub(crate) fn of_grpc() -> Self {
        Self { is_grpc: true, ..Self::default() }
    }

    /// Tells `peer` that this node will not subscribe to the [parked](super::parked) response of `token`, if there is one.
    #[cfg(feature = "tonic")]
    pub(crate) fn release(&self, peer: &Peer, token: u64) {
        /// How long the byte stream stays open after its first release, so that further ones need no new stream.
        const LINGER: std::time::Duration = std::time::Duration::from_secs(1);
        self.with_client(peer, |client, table| {
            let token = Bytes::copy_from_slice(&token.to_be_bytes());
            let _ = client.frames.send(Frame::new(Kind::Cancel, 0, token));
            if !std::mem::replace(&mut table.has_lingered, true) {
                let client = Arc::clone(client);
                peer.0.node.runtime.spawn(async move {
                    tokio::time::sleep(LINGER).await;
                    drop(client);
                });
            }
        });
    }

    /// Calls `work` with a client of `peer` that has not ended. That is a new one if the connection was replaced, so that the old
    /// connection can drain.
    fn with_client<T>(&self, peer: &Peer, work: impl FnOnce(&Arc<Client>, &mut Table) -> T) -> T {
        let association = peer.0.status().associations;
        let mut clients = self.by_peer.lock();
        if let Some(client) = clients.get(peer.address()).and_then(Weak::upgrade) {
            let mut table = client.table.lock();
            if table.ended.is_none() && table.opened_on.is_none_or(|own| own >= association) {
                return work(&client, &mut table);
            }
        }
        let (frames, queue) = mpsc::unbounded_channel();
        let client = Arc::new(Client { peer: peer.clone(), frames, table: Arc::default() });
        clients.retain(|_, client| client.strong_count() > 0);
        clients.insert(peer.address().clone(), Arc::downgrade(&client));
        // First, because during a shutdown the task ends a client without subscriptions.
        let output = work(&client, &mut client.table.lock());
        let ending = Ending(Arc::clone(&client.table));
        let continuing = self.is_grpc.then(|| peer.0.limits().continuing.subscribe());
        peer.0.node.public().runtime.spawn(run(peer.clone(), queue, ending, continuing));
        output
    }
}

/// Its byte stream ends when the last subscription has dropped it.
pub(crate) struct Client {
    peer: Peer,
    /// Unbounded, because `Drop` cannot wait. Each subscription has few frames in it.
    frames: mpsc::UnboundedSender<Frame>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    last_id: u64,
    open: BTreeMap<u64, Entry>,
    /// The requests that wait for the byte stream. In the queue, cancelled ones would pile up while the peer is away.
    unsent: BTreeMap<u64, Bytes>,
    /// The number of the association on which the byte stream has been opened. From then on, requests may have been sent.
    opened_on: Option<u64>,
    #[cfg(feature = "tonic")]
    has_lingered: bool,
    ended: Option<CallError>,
    /// Each subscription of a finite feed holds a receiver until its last frame has come.
    finite: watch::Sender<()>,
}

struct Entry {
    runs: mpsc::UnboundedSender<Run>,
    /// All credit so far, and the cost of all frames.
    granted: u64,
    used: u64,
    /// How many frames have come that are no items.
    others: u8,
    /// `None` once its last frame has come, and for a subscription to the node itself, which the server counts.
    open: Option<OpenSubscription>,
    finite: Option<watch::Receiver<()>>,
    /// Until the request is sent.
    context: CallContext,
}

/// The frames of one subscription.
pub(crate) struct Items {
    client: Arc<Client>,
    id: u64,
    runs: mpsc::UnboundedReceiver<Run>,
    /// The frames before those in `runs`.
    run: Run,
    window: Window,
}

pub(crate) fn subscribe(
    feeds: &Clients,
    peer: &Peer,
    request: Bytes,
    finite: bool,
    context: CallContext,
) -> Result<Items, CallError> {
    let (node, is_own) = (peer.0.node.public(), peer.0.node.parent.is_some());
    if !node.is_running() && !feeds.is_grpc {
        return Err(CallError::ShuttingDown);
    }
    if request.len() > MAX_REQUEST {
        let len = request.len();
        return Err(CallError::Encode(format!(
            "{len} bytes exceed this peer's limit of 64 KiB for a feed's request"
        )));
    }
    feeds.with_client(peer, |client, table| {
        if table.open.len() == MAX_SUBSCRIPTIONS {
            return Err(CallError::TooManySubscriptions);
        }
        table.last_id += 1;
        let (id, (sender, runs)) = (table.last_id, mpsc::unbounded_channel());
        // A shutdown waits for the streams of gRPC only after it has begun to refuse calls, or new ones would keep it waiting.
        let open = (!is_own).then(|| OpenSubscription::new(node, finite && !feeds.is_grpc));
        let finite = finite.then(|| table.finite.subscribe());
        table.open.insert(
            id,
            Entry { runs: sender, granted: WINDOW, used: 0, others: 0, open, finite, context },
        );
        if table.opened_on.is_some() {
            let _ = client.frames.send(Frame::new(Kind::Subscribe, id, request));
        } else {
            table.unsent.insert(id, request);
        }
        let window = Window::new(feeds.windows.clone(), Instant::now().into_std());
        Ok(Items { client: Arc::clone(client), id, runs, run: Run::default(), window })
    })
}

impl Client {
    /// The application has taken a frame.
    #[inline]
    fn on_read(&self, window: &mut Window, frame: Header) {
        if window.on_read(frame.cost()) {
            self.grant(window, frame.id);
        }
    }

    fn grant(&self, window: &mut Window, id: u64) {
        let Some(more) = window.credit(Instant::now().into_std(), self.peer.0.rtt()) else {
            return;
        };
        self.table.lock().open.entry(id).and_modify(|entry| entry.granted += more);
        let body = Bytes::copy_from_slice(&more.to_be_bytes());
        let _ = self.frames.send(Frame::new(Kind::Credit, id, body));
    }
}

impl Items {
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, CallError>> {
        let frame = loop {
            if let Some(frame) = self.run.next() {
                break frame;
            }
            let Some(run) = ready!(self.runs.poll_recv(cx)) else {
                return Poll::Ready(Err(self
                    .client
                    .table
                    .lock()
                    .ended
                    .clone()
                    .unwrap_or(CallError::ConnectionLost(AssociationError::ShuttingDown))));
            };
            self.run = run;
        };
        self.client.on_read(&mut self.window, frame.header());
        Poll::Ready(Ok(frame))
    }

    #[inline]
    pub(crate) fn buffered_item(&mut self) -> Option<&[u8]> {
        let item = self.run.inner_item()?;
        let header = Header { kind: Kind::Item, id: self.id, len: item.len() };
        self.client.on_read(&mut self.window, header);
        Some(item)
    }

    /// Whether the request may have reached the peer.
    pub(crate) fn is_sent(&self) -> bool {
        self.client.table.lock().opened_on.is_some()
    }
}

impl Drop for Items {
    fn drop(&mut self) {
        // Under the lock, so that the peer never counts more subscriptions than this node.
        let mut table = self.client.table.lock();
        table.open.remove(&self.id);
        if table.unsent.remove(&self.id).is_some() {
            return;
        }
        let _ = self.client.frames.send(Frame::new(Kind::Cancel, self.id, Bytes::new()));
    }
}
