//! The subscriptions of this node to one peer.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::window::{Budget, Window};
use super::{GRPC_STREAM, STREAM};
use crate::error::{AssociationError, CallError, StreamError};
use crate::messaging::rpc::zero_copy;
use crate::node_state::OpenSubscription;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::limits::DEFAULT_TIMEOUT;
use crate::util::sync::Mutex;
use crate::util::tasks::{after, has_passed};
use crate::wire::MAX_FRAME;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::codec::put_bytes;
use crate::wire::items::{
    Abort, Frame, Header, Kind, MAX_SUBSCRIPTIONS, READ_BUFFER, Run, WINDOW, breach,
};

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
        /// How long a new byte stream stays open for further releases.
        const LINGER: std::time::Duration = std::time::Duration::from_secs(1);
        let client = self.client_of(peer, |new| {
            peer.0.node.runtime.spawn(async move {
                tokio::time::sleep(LINGER).await;
                drop(new);
            });
        });
        let token = Bytes::copy_from_slice(&token.to_be_bytes());
        let _ = client.frames.send(Frame::new(Kind::Cancel, 0, token));
    }

    /// If `peer` has no client, starts one and passes it to `on_new`.
    fn client_of(&self, peer: &Peer, on_new: impl FnOnce(Arc<Client>)) -> Arc<Client> {
        let mut clients = self.by_peer.lock();
        let known = clients
            .get(peer.address())
            .and_then(Weak::upgrade)
            .filter(|client| client.table.lock().ended.is_none());
        known.unwrap_or_else(|| {
            let (frames, queue) = mpsc::unbounded_channel();
            let client = Arc::new(Client { peer: peer.clone(), frames, table: Arc::default() });
            let ending = Ending(Arc::clone(&client.table));
            peer.0.node.public().runtime.spawn(run(peer.clone(), queue, ending, self.is_grpc));
            clients.retain(|_, client| client.strong_count() > 0);
            clients.insert(peer.address().clone(), Arc::downgrade(&client));
            on_new(Arc::clone(&client));
            client
        })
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
    /// Whether the byte stream has been opened, so that requests may have been sent.
    opened: bool,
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
    let client = feeds.client_of(peer, |_| {});
    let mut table = client.table.lock();
    if table.open.len() == MAX_SUBSCRIPTIONS {
        return Err(CallError::TooManySubscriptions);
    }
    table.last_id += 1;
    let (id, (sender, runs)) = (table.last_id, mpsc::unbounded_channel());
    if table.ended.is_none() {
        let open = (!is_own).then(|| OpenSubscription::new(node, finite));
        let finite = finite.then(|| table.finite.subscribe());
        table.open.insert(
            id,
            Entry { runs: sender, granted: WINDOW, used: 0, others: 0, open, finite, context },
        );
    }
    if table.opened {
        let _ = client.frames.send(Frame::new(Kind::Subscribe, id, request));
    } else {
        table.unsent.insert(id, request);
    }
    drop(table);
    let window = Window::new(feeds.windows.clone(), Instant::now().into_std());
    Ok(Items { client, id, runs, run: Run::default(), window })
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
        let rtt = self.peer.0.status().link.as_ref().map(|link| link.stats().rtt);
        let Some(more) = window.credit(Instant::now().into_std(), rtt.unwrap_or_default()) else {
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
        self.client.table.lock().opened
    }

    /// Makes precise why the wait for the first frame has ended.
    pub(crate) fn explain(&self, error: CallError) -> CallError {
        let peer = &self.client.peer;
        match (error, self.is_sent()) {
            (CallError::Unreachable { reason, .. }, sent) => {
                CallError::Unreachable { reason, sent }
            }
            (error, true) => error,
            _ if peer.is_connected() => CallError::TooMany,
            _ => CallError::NotConnected(peer.0.status().why_not_connected()),
        }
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

/// Ends all subscriptions, at the latest when it is dropped with the runtime.
struct Ending(Arc<Mutex<Table>>);

impl Ending {
    fn end(&self, error: CallError) {
        let mut table = self.0.lock();
        table.ended.get_or_insert(error);
        table.open.clear();
    }

    /// Ends the subscriptions that a shutdown does not wait for, and waits for the others.
    async fn drain(&self) {
        let finite = {
            let mut table = self.0.lock();
            let (finite, others): (_, BTreeMap<_, _>) = std::mem::take(&mut table.open)
                .into_iter()
                .partition(|(_, entry)| entry.finite.is_some());
            table.open = finite;
            others
                .into_values()
                .filter_map(|entry| entry.open)
                .for_each(OpenSubscription::interrupt);
            table.finite.clone()
        };
        finite.closed().await;
    }

    /// The frame for a request. `None` if the subscription is cancelled or past its deadline, or ends now because the peer would lose its context.
    fn request(&self, id: u64, request: Bytes, services: bool) -> Option<Frame> {
        let mut table = self.0.lock();
        let entry =
            table.open.get_mut(&id).filter(|entry| !has_passed(entry.context.deadline()))?;
        let Some(context) = std::mem::take(&mut entry.context).encode(services) else {
            let _ = entry.runs.send(Run::of(&Abort::Unsupported));
            return None;
        };
        if context.is_empty() {
            return Some(Frame::new(Kind::Subscribe, id, request));
        }
        let mut body = BytesMut::new();
        put_bytes(&mut body, &context);
        body.extend_from_slice(&request);
        Some(Frame::new(Kind::SubscribeWithContext, id, body.freeze()))
    }

    fn deliver(&self, run: Run) -> io::Result<()> {
        let mut table = self.0.lock();
        // Frames of a cancelled subscription may still be in flight.
        let Some(entry) = table.open.get_mut(&run.id) else { return Ok(()) };
        for header in run.headers() {
            let in_excess = match header.kind {
                Kind::Item => entry.used >= entry.granted,
                // `Accepted`, an end, and a panic while the handler's stream is dropped.
                _ => {
                    entry.others += 1;
                    entry.others > 3
                }
            };
            if in_excess {
                return Err(breach("a subscription exceeded its flow control credit"));
            }
            entry.used += header.cost();
            if !matches!(header.kind, Kind::Accepted | Kind::Item) {
                (entry.open, entry.finite) = (None, None);
            }
        }
        let _ = entry.runs.send(run);
        Ok(())
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.end(CallError::ConnectionLost(AssociationError::ShuttingDown));
    }
}

async fn run(peer: Peer, mut queue: mpsc::UnboundedReceiver<Frame>, ending: Ending, is_grpc: bool) {
    let (name, tier) =
        if is_grpc { (GRPC_STREAM, Tier::Depth(1)) } else { (STREAM, Tier::OUTERMOST) };
    let mut shutting_down = std::pin::pin!(peer.0.node.shutting_down());
    let (services, (reader, writer)) = loop {
        let opened = tokio::select! {
            biased;
            opened = peer.open_with(name, CallContext::new(), tier, after(DEFAULT_TIMEOUT)) => opened,
            () = &mut shutting_down, if !is_grpc => Err(StreamError::ShuttingDown),
        };
        match opened {
            Ok(stream) => break (stream.extensions.services, stream.into_split()),
            // Each subscription has its own deadline.
            Err(StreamError::NotConnected(_)) if !ending.0.lock().open.is_empty() => {}
            Err(error) => return ending.end(call_error(&error.into())),
        }
    };
    let unsent = {
        let mut table = ending.0.lock();
        table.opened = true;
        std::mem::take(&mut table.unsent)
    };
    let (mut reader, mut writer) =
        (BufReader::with_capacity(READ_BUFFER, reader), BufWriter::new(writer));
    let (reading_ends, mut reading_ended) = mpsc::channel::<()>(1);
    let reading = async {
        let _ends = reading_ends;
        let is_zero_copy = is_grpc && zero_copy::is_allowed(&peer.0.node);
        while let Some(run) = match is_zero_copy {
            true => zero_copy::read(&mut reader, |_| async {}).await?,
            false => Run::read(&mut reader, MAX_FRAME).await?,
        } {
            ending.deliver(run)?;
        }
        ending.end(CallError::ConnectionLost(AssociationError::Goodbye));
        Ok(())
    };
    let drained = async {
        shutting_down.await;
        // The node's own server ends the byte stream, after its last items.
        if peer.0.node.parent.is_some() { pending().await } else { ending.drain().await }
    };
    let writing = async {
        peer.0.context_confirmed().await;
        for (id, body) in unsent {
            if let Some(frame) = ending.request(id, body, services) {
                frame.write(&mut writer).await?;
            }
        }
        writer.flush().await?;
        let mut drained = std::pin::pin!(drained);
        loop {
            let frame = tokio::select! {
                biased;
                _ = reading_ended.recv() => None,
                () = &mut drained => None,
                frame = queue.recv() => frame,
            };
            let Some(frame) = frame else { break };
            let frame = match frame.kind {
                Kind::Subscribe => {
                    peer.0.context_confirmed().await;
                    ending.request(frame.id, frame.body, services)
                }
                _ => Some(frame),
            };
            if let Some(frame) = frame {
                frame.write(&mut writer).await?;
            }
            if queue.is_empty() {
                writer.flush().await?;
            }
        }
        ending.end(CallError::ConnectionLost(AssociationError::ShuttingDown));
        writer.shutdown().await
    };
    if let Err(error) = tokio::try_join!(biased; reading, writing) {
        ending.end(call_error(&error));
    }
}

fn call_error(error: &io::Error) -> CallError {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        // A server drops the stream at its shutdown's deadline.
        Some(StreamError::Dropped) => CallError::ConnectionLost(AssociationError::Goodbye),
        None | Some(StreamError::Reset(_)) => {
            CallError::ConnectionLost(AssociationError::Protocol(error.to_string()))
        }
        Some(error) => error.clone().into(),
    }
}
