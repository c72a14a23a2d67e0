//! [`Feed`]: a typed RPC whose response is a stream.

use std::fmt;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::frames;
use super::opening::Shape;
use super::{ItemReceiver, MethodError, Opening, declaration};
use crate::error::{CallError, HandlerExists};
use crate::messaging::rpc::feed::outlet::{Handling, Out};
use crate::messaging::rpc::feed::server::FeedHandler;
use crate::payload::cbor;
use crate::peer::Peer;
use crate::peer::pipeline::nesting;
use crate::peer::pipeline::table::RequestKind;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::wire::address::Address;
use crate::wire::bidi::Tier;

/// Declares a server-streaming RPC. The handler gets a request of the type `Q`, and returns a `Stream` of items `T` or the
/// application's error `E`.
///
/// One node sets a handler with [`serve`](Self::serve), and others [`subscribe`](Self::subscribe). Payloads are encoded as
/// CBOR, so the types can [change in a rolling upgrade](crate::manual::guide#payloads).
///
/// # Flow control
/// Each subscription has a QUIC stream of its own, so it delays no other. The handler's stream is no longer polled when the unread items
/// fill that stream's [read-ahead](Self::read_ahead) and one more batch. A stream that is pending at that moment is
/// polled until it yields its item, so a stalled subscriber cannot make it hold a lock, unless the node's memory is about to run out.
///
/// # Limits
/// A node may have 65 536 subscriptions to each peer, if that peer has the [memory](crate::ConfigBuilder::total_memory). They do not
/// count against `max_streams`.
///
/// # Cancellation and shutdown
/// The handler's stream is dropped when the subscriber drops its [`Subscription`], the connection ends, or either node shuts
/// down.
///
/// A server that [shuts down](ClusterTransport::shutdown) still delivers every item that the stream has yielded, unless the shutdown's
/// deadline comes first. It also sends up to 1 MiB of further items that are ready, such as those left in a channel. Each item
/// counts with 64 bytes more than its encoded length. For each subscription, the server waits up to 250 ms for a slow subscriber,
/// or for a stream that computes its items. Then the subscriber gets an error, and the
/// [shutdown report](crate::observability::ShutdownReport::interrupted_subscriptions) counts the subscription as interrupted.
/// To make a shutdown wait for the end of the stream, declare the feed [`finite`](Self::finite).
///
/// The 250 ms count the time that this subscription waits for its stream, its subscriber or the link, and not the server's other work. So on a
/// slow, long or crowded link, the subscriber can get the error before the last ready item. The stream's
/// longest poll is free too, because the host may have paused the thread. So each stream that computes its items can add 250 ms and one item's
/// time to a shutdown, up to its deadline. A stream that has just skipped many items of a channel may look
/// empty too early, so the server waits the 250 ms for it too.
///
/// On a slow link, delivering the yielded items takes as long as a few hundred KiB for each busy subscription do. A last item of over
/// 192 KiB is lost if the subscriber has no room for it within 1 s, because it has set `stream_window` or is short of memory. While the
/// server's own memory is nearly full, that applies to any item of over 1 KiB that the subscriber does not ask for.
///
/// # Example
///
/// ```
/// use cluster_quic::{ClusterTransport, Config, Feed, InProcessNetwork};
///
/// const COUNT: Feed<u32, u32> = Feed::new("math/count");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// COUNT.serve(&b, |_from, first| async move { Ok(futures_util::stream::iter(first..)) })?;
/// let mut numbers = COUNT.subscribe(&a, b.address(), &7).await?;
/// assert_eq!(numbers.recv().await, Some(Ok(7)));
/// # Ok(())
/// # }
/// ```
///
/// # A queue of jobs
///
/// Items that a subscriber has not taken when it leaves are dropped, so a feed is no queue of jobs. Let workers call a
/// [method](crate::Method) for each job, and keep the job until a worker reports it done. Then no job is lost if a worker stops or crashes.
/// A job whose worker is too slow runs twice, so make jobs idempotent.
///
/// ```rust
/// use std::collections::VecDeque;
/// use std::sync::{Arc, Mutex};
/// use std::time::Duration;
/// use cluster_quic::{Address, ClusterTransport, HandlerExists, Method, MethodError};
/// use tokio::time::{Instant, sleep};
///
/// /// The request names the job that the worker has done.
/// const NEXT: Method<Option<u64>, Option<u64>> = Method::new("render/next");
/// const LEASE: Duration = Duration::from_secs(60);
///
/// #[derive(Default)]
/// struct Queue {
///     waiting: VecDeque<u64>,
///     leased: VecDeque<(u64, Instant)>,
/// }
///
/// fn hand_out(node: &ClusterTransport, queue: Arc<Mutex<Queue>>) -> Result<(), HandlerExists> {
///     NEXT.serve_with(node, queue, |queue, _worker, done| async move {
///         let Queue { waiting, leased } = &mut *queue.lock().unwrap();
///         leased.retain(|(job, _)| Some(*job) != done);
///         let expired = leased.pop_front_if(|(_, since)| since.elapsed() > LEASE);
///         let job = expired.map(|(job, _)| job).or_else(|| waiting.pop_front());
///         leased.extend(job.map(|job| (job, Instant::now())));
///         Ok(job)
///     })
/// }
///
/// async fn work(node: &ClusterTransport, queue: &Address) -> Result<(), MethodError> {
///     let mut job = None;
///     loop {
///         job = NEXT.call(node, queue, &job).await?;
///         match job {
///             Some(job) => println!("rendering {job}"),
///             None => sleep(Duration::from_secs(1)).await,
///         }
///     }
/// }
/// ```
#[doc(alias("streaming", "server_streaming", "watch", "pubsub"))]
pub struct Feed<Q, T, E = String> {
    name: &'static str,
    finite: bool,
    counted: bool,
    read_ahead: Option<usize>,
    types: PhantomData<fn(Q, T, E)>,
}

declaration!(Feed<Q, T, E> is Feed, finite: false, counted: false, read_ahead: None);

impl<Q, T, E> Feed<Q, T, E> {
    /// Declares that the handler's streams end by themselves, as the rows of a query do.
    ///
    /// A [shutdown](ClusterTransport::shutdown) of either node then waits for the feed's subscriptions until the shutdown's
    /// deadline, as it does for calls. So keep reading such a subscription, or drop it. The running handlers of calls and
    /// streams may still subscribe to it during that wait, on other nodes.
    ///
    /// ```
    /// use std::time::Duration;
    /// use cluster_quic::{ClusterTransport, Config, Feed, InProcessNetwork};
    /// use futures_util::{StreamExt, stream};
    ///
    /// const EXPORT: Feed<u32, u32> = Feed::new("db/export").finite();
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
    /// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
    /// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
    /// # async fn read_row(n: u32) -> u32 { tokio::time::sleep(Duration::from_millis(1)).await; n }
    /// EXPORT.serve(&b, |_from, rows| async move { Ok(stream::iter(0..rows).then(read_row)) })?;
    /// let rows = EXPORT.subscribe(&a, b.address(), &10).await?;
    /// let (report, rows) = tokio::join!(b.shutdown(Duration::from_secs(15)), rows.collect::<Vec<_>>());
    /// assert_eq!((rows.len(), report.interrupted_subscriptions), (10, 0));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub const fn finite(self) -> Self {
        Self { finite: true, ..self }
    }

    /// Makes the server emit [`Event::ItemsNotTaken`](crate::Event::ItemsNotTaken) for each subscription that ends before the
    /// subscriber's application has taken all items that the handler's stream has yielded. Both nodes must declare it.
    ///
    /// The server then keeps a subscription until the subscriber has read or dropped it. Unless the feed is
    /// [`finite`](Self::finite), the server's shutdown waits only 1 s for that, and a subscriber on another node gets no further item
    /// once that node shuts down, not even one that has arrived.
    #[must_use]
    pub const fn counted(self) -> Self {
        Self { counted: true, ..self }
    }

    /// Limits how far the sender gets ahead of a slow reader, in bytes of encoded items. By default that is 4 MiB, or more if the path
    /// needs it.
    ///
    /// The server's declaration decides.
    /// The stream's rate is at most `bytes` per RTT. The buffers of both nodes may together hold twice `bytes`, 32 KiB and two further
    /// items.
    #[must_use]
    pub const fn read_ahead(self, bytes: usize) -> Self {
        Self { read_ahead: Some(bytes), ..self }
    }

    /// Subscribes to this feed on the node at `to`, which may be this node itself. Await the result to get the
    /// [`Subscription`].
    ///
    /// The future completes once the handler has returned its stream, so the subscriber misses no change that happens after
    /// that. By default, opening may take 10 s and the subscription itself has no deadline. [`Opening::within`] sets a deadline
    /// for both.
    ///
    /// # Errors
    /// [`MethodError::Application`] holds the error that the handler returned in place of a stream. [`MethodError::Call`] says
    /// why the subscription could not be opened.
    pub fn subscribe(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        request: &Q,
    ) -> Opening<Subscription<T, E>, E>
    where
        Q: Serialize,
        E: DeserializeOwned,
    {
        self.open_encoded(node.into(), to, self.encode_request(request))
    }

    /// Subscribes as a handler does, which may open a finite feed while its node shuts down.
    pub(crate) async fn subscribe_despite_drain(
        self,
        node: WeakTransport,
        to: &Address,
        request: &Q,
    ) -> Result<Subscription<T, E>, MethodError<E>>
    where
        Q: Serialize,
        T: 'static,
        E: DeserializeOwned + Send + 'static,
    {
        nesting::serve(Tier::OUTERMOST, async { self.subscribe(node, to, request).await }).await
    }

    pub(super) fn encode_request(self, request: &Q) -> Result<Bytes, CallError>
    where
        Q: Serialize,
    {
        frames::request(self.name, request).map_err(CallError::unsendable)
    }

    pub(super) fn open_encoded(
        self,
        node: WeakTransport,
        to: &Address,
        request: Result<Bytes, CallError>,
    ) -> Opening<Subscription<T, E>, E>
    where
        E: DeserializeOwned,
    {
        let shape = Shape::Feed { finite: self.finite, counted: self.counted };
        Opening::new(self.name, shape, (node, to), request, |opened, errors| {
            Subscription(ItemReceiver::new(opened.inflow, errors))
        })
    }

    /// Sets this feed's handler on `node`. The handler gets the subscriber and the request, and returns the stream of items.
    /// Each subscription runs in a task of its own.
    ///
    /// The stream must not block its thread. Items are sent in batches, so an item may not be sent until the next poll of the
    /// stream has returned.
    ///
    /// The subscriber gets a clean end when the stream ends, and a channel also ends when its producer fails. So let a producer that can
    /// fail send `Result`s, and use [`serve_fallible`](Self::serve_fallible).
    ///
    /// The node owns the handler, so a handler that captures a [`ClusterTransport`] keeps the node alive. Capture the result of
    /// [`downgrade`](ClusterTransport::downgrade) instead.
    ///
    /// # Errors
    /// [`HandlerExists`]: this feed already has a handler.
    pub fn serve<F, A, S>(self, node: &ClusterTransport, handler: F) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        E: Serialize + Send + 'static,
        F: Fn(Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<S, E>> + Send + 'static,
        S: Stream<Item = T> + Send + 'static,
    {
        self.set_handler(node, handler, Ok)
    }

    /// Like [`serve`](Self::serve), but for a stream of `Result`s. The stream's first error ends the subscription, and the
    /// subscriber gets that error after all earlier items.
    ///
    /// # Errors
    /// [`HandlerExists`]: this feed already has a handler.
    pub fn serve_fallible<F, A, S>(
        self,
        node: &ClusterTransport,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        E: Serialize + Send + 'static,
        F: Fn(Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<S, E>> + Send + 'static,
        S: Stream<Item = Result<T, E>> + Send + 'static,
    {
        self.set_handler(node, handler, |item| item)
    }

    /// Like [`serve`](Self::serve), but also passes the handler a clone of `state`.
    ///
    /// # Errors
    /// [`HandlerExists`]: this feed already has a handler.
    pub fn serve_with<C, F, A, S>(
        self,
        node: &ClusterTransport,
        state: C,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        E: Serialize + Send + 'static,
        C: Clone + Send + Sync + 'static,
        F: Fn(C, Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<S, E>> + Send + 'static,
        S: Stream<Item = T> + Send + 'static,
    {
        self.serve(node, move |from, request| handler(state.clone(), from, request))
    }

    /// Like [`serve_fallible`](Self::serve_fallible), but also passes the handler a clone of `state`.
    ///
    /// # Errors
    /// [`HandlerExists`]: this feed already has a handler.
    pub fn serve_fallible_with<C, F, A, S>(
        self,
        node: &ClusterTransport,
        state: C,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        E: Serialize + Send + 'static,
        C: Clone + Send + Sync + 'static,
        F: Fn(C, Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<S, E>> + Send + 'static,
        S: Stream<Item = Result<T, E>> + Send + 'static,
    {
        self.serve_fallible(node, move |from, request| handler(state.clone(), from, request))
    }

    fn set_handler<F, A, S>(
        self,
        node: &ClusterTransport,
        handler: F,
        split: impl Fn(S::Item) -> Result<T, E> + Copy + Send + Sync + 'static,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        E: Serialize + Send + 'static,
        F: Fn(Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<S, E>> + Send + 'static,
        S: Stream<Item: Send> + Send + 'static,
    {
        let (handler, finite) = (Arc::new(handler), self.finite);
        let read_ahead = self.read_ahead;
        let handle = move |from, request: Bytes, out: Box<Out>| -> Handling {
            let handler = Arc::clone(&handler);
            out.writer.set_read_ahead(read_ahead);
            Box::pin(async move {
                let decoded = cbor::decode(&request).map_err(CallError::QuestionRefused)?;
                drop(request);
                let serving =
                    pin!(async { out.serve(handler(from, decoded), split, finite).await });
                // Like a call's handler, a finite one may call its own node during a drain.
                Ok(if finite {
                    nesting::serve(Tier::OUTERMOST, serving).await
                } else {
                    serving.await
                })
            })
        };
        let handler =
            FeedHandler { is_finite: finite, is_counted: self.counted, handle: Box::new(handle) };
        node.handlers().feeds.set(RequestKind::Feed, self.name, handler)
    }
}

/// The items of a [`Feed`], as a `Stream`. Dropping it cancels the handler's stream.
///
/// The subscription ends without an error only if the handler's stream has ended. If one item cannot be decoded, you get an
/// error for that item, and the subscription continues. Any other error, such as a lost connection, ends the subscription. You
/// can then subscribe again, but the items that you missed are not resent.
#[must_use = "dropping it cancels the subscription"]
pub struct Subscription<T, E = String>(pub(super) ItemReceiver<T, E>);

impl<T: DeserializeOwned, E> Subscription<T, E> {
    /// Waits for the next item, as `StreamExt::next` does. Returns `None` when the subscription has ended. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Result<T, MethodError<E>>> {
        self.0.recv().await
    }
}

impl<T: DeserializeOwned, E> Stream for Subscription<T, E> {
    type Item = Result<T, MethodError<E>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx)
    }
}

impl<T, E> fmt::Debug for Subscription<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscription({})", self.0.errors.name)
    }
}
