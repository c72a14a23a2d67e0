//! [`Feed`]: a typed RPC whose response is a stream.
//!
//! All subscriptions to one peer share a byte stream, and each has its own flow control. So an idle one takes no permit,
//! and no buffers of QUIC.

mod batch;
mod client;
mod frame;
mod outlet;
mod server;
mod window;

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::coop;
use tokio::time::timeout;

use self::frame::{Frame, Kind};
use super::{MethodError, cbor, declaration};
use crate::address::Address;
use crate::error::{CallError, HandlerExists};
use crate::peer::Peer;
use crate::peer::handler::Named;
use crate::peer::limits::DEFAULT_TIMEOUT;
use crate::peer::nesting;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::wire::FrameError;
use crate::wire::bidi::Tier;

/// The name of the byte stream.
const STREAM: &str = "cluster-quic/feeds";

/// A node's state for all feeds.
#[derive(Default)]
struct Feeds {
    handlers: Named<server::Handler>,
    clients: client::Clients,
    windows: window::Budget,
}

/// An RPC with the request `Q`, whose handler returns a `Stream` of `T` or the application's error `E`. The types can change as
/// for a [`Method`](crate::Method).
///
/// The handler's stream is polled only while the subscriber has less than its window unread, so the subscriber holds that much
/// and one item. The window is 64 KiB, and grows to 1 MiB for a fast reader, out of 32 MiB per node.
/// Items to one peer are sent in turn, so large ones delay the others. The stream is dropped when the subscriber
/// drops its [`Subscription`], the connection ends, or either node shuts down. A node may have 4096 subscriptions to each peer,
/// which together count as one byte stream. A request may have 64 KiB.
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

declaration!(Feed<Q, T, E>, finite: false);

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

    /// Subscribes at the node at `to`, which may be this node itself. Waits up to 10 s until the handler has returned its
    /// stream, so that no later change is missed. Cancel-safe.
    ///
    /// # Errors
    /// The handler's error, or why it was not reached.
    pub async fn subscribe(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        request: &Q,
    ) -> Result<Subscription<T, E>, MethodError<E>>
    where
        Q: Serialize,
        E: DeserializeOwned,
    {
        tokio::task::consume_budget().await;
        let failed = |error| MethodError::Call { method: self.name, error };
        let request = frame::request(self.name, request).map_err(|error| match error {
            FrameError::TooLarge { len, .. } => {
                CallError::Encode(format!("it has {len} bytes, and a feed takes 64 KiB"))
            }
            error => CallError::Encode(error.to_string()),
        });
        let mut items = client::subscribe(&node.into(), to, request.map_err(failed)?, self.finite)
            .map_err(failed)?;
        let first = timeout(DEFAULT_TIMEOUT, poll_fn(|cx| items.poll(cx))).await;
        let first = first.unwrap_or_else(|_| Err(items.why_late())).map_err(failed)?;
        match first.kind {
            Kind::Accepted => {
                Ok(Subscription { name: self.name, items: Some(items), types: PhantomData })
            }
            Kind::Error => Err(cbor::decode(&first.body)
                .map_or_else(|error| failed(CallError::Decode(error)), MethodError::Application)),
            _ => Err(failed(first.error())),
        }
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
        let (handler, finite) = (Arc::new(handler), self.finite);
        let handle = move |from, request: bytes::Bytes, out: outlet::Out| {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                let decoded = cbor::decode(&request);
                drop(request);
                match decoded {
                    // Like a call's handler, it may call its own node during a drain.
                    Ok(request) if finite => {
                        let serving = async { out.serve(handler(from, request), true).await };
                        nesting::serve(Tier::OUTERMOST, None, serving).await;
                    }
                    Ok(request) => out.serve(handler(from, request), false).await,
                    Err(error) => out.send_text(Kind::Undecodable, &error).await,
                }
            }) as server::Handling
        };
        let feeds = node.extension::<Feeds>();
        feeds.handlers.set(self.name, Box::new(handle))?;
        let (feeds, own) = (Arc::downgrade(&feeds), Arc::clone(node.node()));
        // The node's first feed has set this already.
        let _ = node.on_stream(STREAM, move |stream| {
            server::serve(stream, feeds.clone(), Arc::clone(&own))
        });
        Ok(())
    }
}

/// The items of a [`Feed`], as a `Stream`. Dropping it cancels the handler's stream.
///
/// It ends without an error only if the handler's stream has ended. After an error it ends, unless only one item could not be
/// decoded. Subscribe again to go on; items in between are not repeated.
#[must_use = "dropping it cancels the subscription"]
pub struct Subscription<T, E = String> {
    name: &'static str,
    items: Option<client::Items>,
    types: PhantomData<fn(T, E)>,
}

impl<T: DeserializeOwned, E> Subscription<T, E> {
    /// Waits for the next item, as `StreamExt::next` does. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Result<T, MethodError<E>>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl<T: DeserializeOwned, E> Stream for Subscription<T, E> {
    type Item = Result<T, MethodError<E>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let budget = ready!(coop::poll_proceed(cx));
        let next = match &mut self.items {
            Some(items) => Some(ready!(items.poll(cx))),
            None => None,
        };
        budget.made_progress();
        let Some(next) = next else { return Poll::Ready(None) };
        if !matches!(next, Ok(Frame { kind: Kind::Item, .. })) {
            self.items = None;
        }
        let item = match next {
            Ok(Frame { kind: Kind::End, .. }) => return Poll::Ready(None),
            Ok(Frame { kind: Kind::Item, body, .. }) => {
                cbor::decode(&body).map_err(CallError::Decode)
            }
            Ok(frame) => Err(frame.error()),
            Err(error) => Err(error),
        };
        Poll::Ready(Some(item.map_err(|error| MethodError::Call { method: self.name, error })))
    }
}

impl<T, E> fmt::Debug for Subscription<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscription({})", self.name)
    }
}
