//! What users register to receive messages: a sink for tells, and an inbox for gossip.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::peer::PeerCore;
use crate::peer::inbound::Taken;
use crate::util::sync::Mutex;
use crate::util::tasks::BoxFuture;
use crate::wire::address::Address;
use crate::wire::call::Refusal;
use crate::wire::frame::FrameError;
use crate::wire::frame::{self, RemoteTell, RemoteTellRef};

/// A handler for raw tells that borrows each tell from the receive buffer. This is the fastest kind of handler. Prefer a
/// [`Topic`](crate::Topic), unless you need the highest message rate.
///
/// `deliver` runs on a worker thread of the runtime, with one call at a time for each peer and lane. Tells to one target path
/// arrive in the order in which they were sent. `deliver` must not block, unless you register the sink with
/// [`TellSink::blocking`]. If your handler has to `await`, use [`on_tell`](crate::ClusterTransport::on_tell).
///
/// The sender gets its acknowledgement when `deliver` returns. A panic is caught and reported as
/// [`Event::HandlerFailed`](crate::Event::HandlerFailed).
///
/// The node owns the sink, so a sink that holds a `ClusterTransport` keeps the node alive. To send from a sink, give it a
/// [`Peer`](crate::Peer) or a [`WeakTransport`](crate::WeakTransport).
///
/// Every `Fn(&Address, RemoteTellRef<'_>)` is a sink.
pub trait RemoteMessageSink: Send + Sync + 'static {
    /// Handles one tell. The tell is only borrowed, so copy what you want to keep.
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>);

    /// The fallible form of [`deliver`](Self::deliver), and the method that the node calls for each tell. By default it calls
    /// `deliver`. Override it if your sink can fail: after an error, the sender reports the tell as lost.
    ///
    /// # Errors
    /// The text says why the sink did not handle the tell. This node logs it.
    fn try_deliver(&self, from: &Address, tell: RemoteTellRef<'_>) -> Result<(), String> {
        self.deliver(from, tell);
        Ok(())
    }

    /// What the node really calls. It lets the library's own sinks return a tell to its sender.
    #[doc(hidden)]
    fn deliver_or_return(
        &self,
        arrival: Arrival<'_>,
        tell: RemoteTellRef<'_>,
    ) -> Result<(), Undelivered> {
        let failed = |text| Undelivered::new(Refusal::Failed, text);
        self.try_deliver(arrival.peer.public_address(), tell).map_err(failed)
    }
}

/// Where a tell comes from.
#[derive(Clone, Copy)]
#[allow(
    unreachable_pub,
    reason = "in a hidden method, which users cannot override without the name"
)]
pub struct Arrival<'a> {
    pub(crate) peer: &'a PeerCore,
    /// The tell is the next one of these.
    pub(crate) tells: &'a Taken,
    /// The tell was on this node by then. A run of tells shares one reading of the clock.
    pub(crate) time: Instant,
}

/// Why a sink has not handled a tell.
#[allow(unreachable_pub, reason = "as above")]
pub struct Undelivered(pub(crate) Obstacle);

pub(crate) enum Obstacle {
    /// The sender gets the tell back, unless the handler has run and [failed](Refusal::Failed).
    Refused(Refusal, String),
    /// The lane waits for this, and then passes the tell again.
    NotYet(BoxFuture<'static, ()>),
}

impl Undelivered {
    pub(crate) fn new(refusal: Refusal, text: String) -> Self {
        Self(Obstacle::Refused(refusal, text))
    }
}

impl<F: Fn(&Address, RemoteTellRef<'_>) + Send + Sync + 'static> RemoteMessageSink for F {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        self(from, tell);
    }
}

/// A sink that keeps all tells that it gets, for tests.
#[derive(Debug, Default)]
pub struct RecordingSink {
    records: Mutex<Vec<(Address, RemoteTell)>>,
}

// A panic leaves the records valid, and programs may rely on this trait.
impl std::panic::RefUnwindSafe for RecordingSink {}

impl RecordingSink {
    /// An empty sink, ready to be shared.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// All tells so far with their senders, in order of arrival.
    pub fn records(&self) -> Vec<(Address, RemoteTell)> {
        self.records.lock().clone()
    }

    /// How many tells have arrived.
    pub fn len(&self) -> usize {
        self.records.lock().len()
    }

    /// Whether no tell has arrived.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl RemoteMessageSink for RecordingSink {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        let record = (from.clone(), tell.to_owned());
        self.records.lock().push(record);
    }
}

/// The argument of [`on_tell_sink`](crate::ClusterTransport::on_tell_sink). An `Arc` of any [`RemoteMessageSink`] converts into
/// it. With the feature `atomr`, so does an `Arc<dyn atomr_cluster::RemoteMessageSink>`.
#[derive(Clone)]
pub struct TellSink {
    pub(crate) sink: Arc<dyn RemoteMessageSink>,
    pub(crate) blocks: bool,
    /// The type of the user's sink, for the log.
    pub(crate) name: &'static str,
}

impl TellSink {
    pub(crate) fn new<S: ?Sized>(sink: Arc<dyn RemoteMessageSink>) -> Self {
        Self { sink, blocks: false, name: std::any::type_name::<S>() }
    }

    /// Declares that the sink may block, for example on a lock, a disk or a full queue. The node then calls it on separate
    /// threads.
    ///
    /// ```
    /// # use cluster_quic::{RecordingSink, TellSink};
    /// let sink = TellSink::from(RecordingSink::new()).blocking();
    /// ```
    #[must_use]
    pub fn blocking(self) -> Self {
        Self { blocks: true, ..self }
    }
}

impl fmt::Debug for TellSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TellSink({})", self.name)
    }
}

impl<S: RemoteMessageSink> From<Arc<S>> for TellSink {
    fn from(sink: Arc<S>) -> Self {
        Self::new::<S>(sink)
    }
}

impl From<Arc<dyn RemoteMessageSink>> for TellSink {
    fn from(sink: Arc<dyn RemoteMessageSink>) -> Self {
        Self::new::<dyn RemoteMessageSink>(sink)
    }
}

/// A received gossip message, and who sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gossip<G> {
    /// The peer that sent it. The address is authenticated, whatever the message itself says.
    pub from: Address,
    /// The message.
    pub message: G,
}

/// The destination of received raw gossip of the type `G`. In new code, prefer a [`GossipTopic`](crate::GossipTopic).
///
/// Make an inbox with [`gossip_inbox`], or convert the sender of a tokio channel with `into()`. The channel may be bounded, or
/// unbounded like that of `atomr-cluster`'s daemon.
pub struct GossipInbox<G>(Inbox<G>);

enum Inbox<G> {
    Named(mpsc::Sender<Gossip<G>>),
    Bounded(mpsc::Sender<G>),
    Unbounded(mpsc::UnboundedSender<G>),
}

impl<G> fmt::Debug for GossipInbox<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipInbox")
    }
}

/// Makes an inbox for [`on_gossip`](crate::ClusterTransport::on_gossip) that holds up to `capacity` messages (at least 1), each
/// with its sender's address.
///
/// While the inbox is full, the node stops reading the gossip lanes of all peers. The senders then drop their oldest queued
/// gossip. So memory is bounded on both sides, and the latest gossip still arrives.
///
/// A node that serves a [`GossipTopic`](crate::GossipTopic) keeps reading the lanes, so that a full inbox does not hold up its
/// topics. It buffers each peer's latest [`gossip_budget`](crate::ConfigBuilder::gossip_budget) bytes of raw gossip, and counts
/// the older messages that it drops in [`gossip_displaced`](crate::observability::PeerStats::gossip_displaced).
pub fn gossip_inbox<G>(capacity: usize) -> (GossipInbox<G>, mpsc::Receiver<Gossip<G>>) {
    let (sender, receiver) = mpsc::channel(capacity.max(1));
    (GossipInbox(Inbox::Named(sender)), receiver)
}

/// While the channel is full, the node applies backpressure to the gossip of all peers, as described at [`gossip_inbox`].
impl<G> From<mpsc::Sender<G>> for GossipInbox<G> {
    fn from(sender: mpsc::Sender<G>) -> Self {
        Self(Inbox::Bounded(sender))
    }
}

/// The node applies no backpressure, so the channel grows without bound if its reader falls behind.
impl<G> From<mpsc::UnboundedSender<G>> for GossipInbox<G> {
    fn from(sender: mpsc::UnboundedSender<G>) -> Self {
        Self(Inbox::Unbounded(sender))
    }
}

/// A gossip inbox without its message type, because lanes carry bytes.
pub(crate) trait GossipReceiver: Any + Send + Sync {
    /// Decodes one frame and puts it into the inbox. Waits while the inbox is full.
    fn receive<'a>(&'a self, from: &'a Address, frame: &'a [u8], checksum: u64) -> Handover<'a>;
}

pub(crate) type Handover<'a> =
    std::pin::Pin<Box<dyn Future<Output = Result<(), FrameError>> + Send + 'a>>;

impl<G: Serialize + DeserializeOwned + Send + 'static> GossipReceiver for GossipInbox<G> {
    fn receive<'a>(&'a self, from: &'a Address, frame: &'a [u8], checksum: u64) -> Handover<'a> {
        Box::pin(async move {
            // Decoding runs the user's code on a worker thread. A panic in it must not end the lane.
            let message =
                catch_unwind(AssertUnwindSafe(|| frame::decode_checked_gossip(frame, checksum)))
                    .unwrap_or_else(|_| Err(FrameError::Decode("the decoder panicked".into())))?;
            self.put(from, message).await;
            Ok(())
        })
    }
}

impl<G> GossipInbox<G> {
    /// Waits while the inbox is full. If its receiver is gone, nobody wants the gossip, and that is not the peer's fault.
    pub(crate) async fn put(&self, from: &Address, message: G) {
        match &self.0 {
            Inbox::Named(sender) => {
                let _ = sender.send(Gossip { from: from.clone(), message }).await;
            }
            Inbox::Bounded(sender) => {
                let _ = sender.send(message).await;
            }
            Inbox::Unbounded(sender) => {
                let _ = sender.send(message);
            }
        }
    }
}
