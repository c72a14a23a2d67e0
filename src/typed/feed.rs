//! [`Feed`]: a typed RPC whose response is a stream.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::opening::Shape;
use super::{ItemReceiver, MethodError, Opening, declaration};
use crate::address::Address;
use crate::cbor;
use crate::error::{CallError, HandlerExists};
use crate::peer::Peer;
use crate::request::nesting;
use crate::request::table::RequestKind;
use crate::rpc::feed::outlet::Out;
use crate::rpc::feed::server::Handling;
use crate::rpc::frame;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::wire::FrameError;
use crate::wire::bidi::Tier;

/// An RPC with the request `Q`, whose handler returns a `Stream` of `T` or the application's error `E`. The types can change as
/// for a [`Method`](crate::Method).
///
/// The handler's stream is polled only while the subscriber has less than its window unread, so the subscriber holds that much
/// and one item. The window is 64 KiB, and grows to 1 MiB for a fast reader, out of 32 MiB per node. At most one
/// window arrives in a round trip.
/// Items to one peer are sent in turn, so large ones delay the others, and a feed that saturates the link does so by about a
/// round trip. The stream is dropped when the subscriber drops its [`Subscription`], the connection ends, or either node shuts down.
/// A node may have 4096 subscriptions to each peer, which together count as one byte stream. A request may have 64 KiB.
///
/// A server that [shuts down](ClusterTransport::shutdown) delivers every item that the stream has yielded. It also takes those
/// that are ready, such as the rest of a channel, up to 1 MiB, and waits up to 250 ms for a subscriber that lags. Then
/// the subscriber gets an error, and the
/// [report](crate::ShutdownReport::interrupted_subscriptions) counts it. To wait for a stream's end, declare the feed
/// [`finite`](Self::finite).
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
#[doc(alias("streaming", "server_streaming", "watch", "pubsub"))]
pub struct Feed<Q, T, E = String> {
    name: &'static str,
    finite: bool,
    types: PhantomData<fn(Q, T, E)>,
}

declaration!(Feed<Q, T, E> is Feed, finite: false);

impl<Q, T, E> Feed<Q, T, E> {
    /// Says that the handler's streams end by themselves, as the rows of a query do. A [shutdown](ClusterTransport::shutdown) of
    /// either node then waits for them until its deadline, as for a call. So keep reading such a subscription, or drop it.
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

    /// Subscribes at the node at `to`, which may be this node itself. It waits until the handler has returned its stream, so that no
    /// later change is missed. Its error is the handler's, or why that was not reached.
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
        let request = frame::request(self.name, request).map_err(|error| match error {
            FrameError::TooLarge { len, .. } => {
                CallError::Encode(format!("{len} bytes exceed a feed's request limit of 64 KiB"))
            }
            error => CallError::Encode(error.to_string()),
        });
        let shape = Shape::Feed { finite: self.finite };
        Opening::new(self.name, shape, (node.into(), to), request, |opened, errors| {
            Subscription(ItemReceiver::new(opened.inflow, errors))
        })
    }

    /// Sets the handler, which gets the subscriber and the request. Each subscription has a task of its own.
    /// An item leaves when the next poll of its stream has returned, so the stream must not block.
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

    /// Like [`serve`](Self::serve), for a stream that may fail. Its first error reaches the subscriber after the earlier items, and ends
    /// the subscription. A subscriber of 0.1.1 gets it as [`CallError::Failed`].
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

    /// Like [`serve`](Self::serve), and passes the handler a clone of `state`.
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

    /// Like [`serve_fallible`](Self::serve_fallible), and passes the handler a clone of `state`.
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
        let handle = move |from, request: bytes::Bytes, out: Out| -> Handling {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                let decoded = cbor::decode(&request).map_err(CallError::QuestionRefused)?;
                drop(request);
                let serving = async { out.serve(handler(from, decoded), split, finite).await };
                // Like a call's handler, a finite one may call its own node during a drain.
                Ok(if finite {
                    nesting::serve(Tier::OUTERMOST, None, serving).await
                } else {
                    serving.await
                })
            })
        };
        node.handlers().feeds.set(RequestKind::Feed, self.name, Box::new(handle))
    }
}

/// The items of a [`Feed`], as a `Stream`. Dropping it cancels the handler's stream.
///
/// It ends without an error only if the handler's stream has ended. After an error it ends, unless only one item could not be
/// decoded. Subscribe again to go on; items in between are not repeated.
#[must_use = "dropping it cancels the subscription"]
pub struct Subscription<T, E = String>(ItemReceiver<T, E>);

impl<T: DeserializeOwned, E> Subscription<T, E> {
    /// Waits for the next item, as `StreamExt::next` does. Cancel-safe.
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
