//! The subscriptions of this node to one peer.

mod task;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::time::Instant;

use self::task::{Ending, run};
use super::window::Window;
use super::{GRPC_STREAM, STREAM};
use crate::error::{AssociationError, CallError};
use crate::messaging::rpc::typed_stream::Request;
use crate::messaging::rpc::typed_stream::frames::{FrameReader, Source};
use crate::node_state::OpenSubscription;
use crate::peer::Peer;
use crate::util::sync::Mutex;
use crate::util::tasks::has_passed;
use crate::wire::address::Address;
use crate::wire::codec::put_bytes;
use crate::wire::items::{
    Frame, HEADER, Header, Kind, MAX_REQUEST, MAX_SUBSCRIPTIONS, Run, WINDOW,
};

/// The subscriptions of a node, by their peer and the name of their byte stream.
#[derive(Default)]
pub(crate) struct Clients(Mutex<HashMap<(Address, &'static str), Weak<Client>>>);

impl Clients {
    /// Waits until `request` is on its way.
    pub(crate) async fn subscribe(
        &self,
        Request { peer, frame, context, .. }: Request,
        is_finite: bool,
    ) -> Result<FrameReader, CallError> {
        let body = frame.slice(HEADER..);
        if body.len() > MAX_REQUEST {
            let len = body.len();
            return Err(CallError::Encode(format!(
                "{len} bytes exceed this peer's limit of 64 KiB for a feed's request"
            )));
        }
        // Requests wait here. In the queue, cancelled ones would pile up while the peer is away.
        let (_client, services) = loop {
            let (client, opened) = self.with_client(&peer, STREAM, |client, table| {
                (Arc::clone(client), Arc::clone(&table.opened))
            });
            match opened.wait().await {
                Ok(opened) => break (client, opened.services),
                Err(CallError::NotConnected(_)) => {}
                Err(error) => return Err(error.clone()),
            }
        };
        peer.0.context_confirmed().await;
        if has_passed(context.deadline()) {
            return Err(CallError::TooMany);
        }
        let context = context.encode(services).ok_or(CallError::Unsupported)?;
        let request = if context.is_empty() {
            (Kind::Subscribe, body)
        } else {
            let mut with_context = BytesMut::new();
            put_bytes(&mut with_context, &context);
            with_context.extend_from_slice(&body);
            (Kind::SubscribeWithContext, with_context.freeze())
        };
        subscribe(self, &peer, STREAM, request, is_finite).map(FrameReader::new)
    }

    /// Tells `peer` that this node will not subscribe to the [parked](super::parked) response of `token`, if there is one.
    #[cfg(feature = "tonic")]
    pub(super) fn release(&self, peer: &Peer, token: u64) {
        /// How long the byte stream stays open after its first release, so that further ones need no new stream.
        const LINGER: std::time::Duration = std::time::Duration::from_secs(1);
        self.with_client(peer, GRPC_STREAM, |client, table| {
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
    fn with_client<T>(
        &self,
        peer: &Peer,
        stream: &'static str,
        work: impl FnOnce(&Arc<Client>, &mut Table) -> T,
    ) -> T {
        let association = peer.0.status().associations;
        let mut clients = self.0.lock();
        let key = (peer.address().clone(), stream);
        if let Some(client) = clients.get(&key).and_then(Weak::upgrade) {
            let mut table = client.table.lock();
            let is_replaced =
                matches!(table.opened.get(), Some(Ok(own)) if own.association < association);
            if table.ended.is_none() && !is_replaced {
                return work(&client, &mut table);
            }
        }
        let (frames, queue) = mpsc::unbounded_channel();
        let client = Arc::new(Client { peer: peer.clone(), frames, table: Arc::default() });
        clients.retain(|_, client| client.strong_count() > 0);
        clients.insert(key, Arc::downgrade(&client));
        // First, because during a shutdown the task ends a client without subscriptions.
        let output = work(&client, &mut client.table.lock());
        let ending = Ending(Arc::clone(&client.table));
        let continuing = (stream == GRPC_STREAM).then(|| peer.0.limits().continuing.subscribe());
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
    opened: Arc<SetOnce<Result<Opened, CallError>>>,
    #[cfg(feature = "tonic")]
    has_lingered: bool,
    ended: Option<CallError>,
    /// Each subscription of a finite feed holds a receiver until its last frame has come.
    finite: watch::Sender<()>,
}

/// The number of the association on which the byte stream is open, and whether the peer takes a context there.
struct Opened {
    association: u64,
    services: bool,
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
    window: Option<Window>,
}

/// The frames of one subscription.
pub(super) struct Items {
    client: Arc<Client>,
    id: u64,
    runs: mpsc::UnboundedReceiver<Run>,
}

pub(super) fn subscribe(
    feeds: &Clients,
    peer: &Peer,
    stream: &'static str,
    (kind, request): (Kind, Bytes),
    finite: bool,
) -> Result<Items, CallError> {
    let (node, is_own) = (peer.0.node.public(), peer.0.node.parent.is_some());
    // Those of gRPC continue calls that were accepted already, so neither a shutdown nor `max_streams` refuses them.
    let is_grpc = stream == GRPC_STREAM;
    if !node.is_running() && !is_grpc {
        return Err(CallError::ShuttingDown);
    }
    feeds.with_client(peer, stream, |client, table| {
        if table.open.len() == MAX_SUBSCRIPTIONS {
            return Err(CallError::TooManySubscriptions);
        }
        table.last_id += 1;
        let (id, (sender, runs)) = (table.last_id, mpsc::unbounded_channel());
        // A shutdown waits for the streams of gRPC only after it has begun to refuse calls, or new ones would keep it waiting.
        let open = (!is_own).then(|| OpenSubscription::new(node, finite && !is_grpc));
        let finite = finite.then(|| table.finite.subscribe());
        let window = Some(Window::new(peer.0.memory.windows.charge(0), Instant::now().into_std()));
        let entry =
            Entry { runs: sender, granted: WINDOW, used: 0, others: 0, open, finite, window };
        table.open.insert(id, entry);
        let _ = client.frames.send(Frame::new(kind, id, request));
        Ok(Items { client: Arc::clone(client), id, runs })
    })
}

impl Source for Items {
    fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Run>, CallError>> {
        let Some(run) = ready!(self.runs.poll_recv(cx)) else {
            let ended = self.client.table.lock().ended.clone();
            let shut_down = CallError::ConnectionLost(AssociationError::ShuttingDown);
            return Poll::Ready(Err(ended.unwrap_or(shut_down)));
        };
        let (now, rtt) = (Instant::now().into_std(), self.client.peer.0.rtt());
        if let Some(Entry { window: Some(window), granted, .. }) =
            self.client.table.lock().open.get_mut(&self.id)
            && window.on_read(run.headers().map(Header::cost).sum())
            && let Some(more) = window.credit(now, rtt)
        {
            *granted += more;
            let body = Bytes::copy_from_slice(&more.to_be_bytes());
            let _ = self.client.frames.send(Frame::new(Kind::Credit, self.id, body));
        }
        Poll::Ready(Ok(Some(run)))
    }
}

impl Drop for Items {
    fn drop(&mut self) {
        // Under the lock, so that the peer never counts more subscriptions than this node.
        let mut table = self.client.table.lock();
        table.open.remove(&self.id);
        let _ = self.client.frames.send(Frame::new(Kind::Cancel, self.id, Bytes::new()));
    }
}
