//! [`Duplex`]: a typed RPC with a stream in each direction.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Cancel, ItemSender, last};
use crate::error::{CallError, HandlerExists};
use crate::peer::Peer;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::typed::opening::Shape;
use crate::typed::{ItemReceiver, Opening, declaration};
use crate::wire::address::Address;

/// Declares a bidirectional streaming RPC. After a request of the type `Q`, the caller sends items `T` and the handler sends
/// items `R`. Either side may end its items with the application's error `E`.
///
/// Payloads are encoded as CBOR, so the types can [change in a rolling upgrade](crate::manual::guide#payloads). An encoded item
/// may have up to 16 MiB. Each open stream counts against [`max_streams`](crate::ConfigBuilder::max_streams), and fails if the
/// connection ends. A [shutdown](ClusterTransport::shutdown) waits for open streams until its deadline.
///
/// Each direction has its own backpressure. So keep receiving while you send, or the two sides may deadlock, each waiting for
/// the other to read.
///
/// ```
/// use cluster_quic::{ClusterTransport, Config, Duplex, InProcessNetwork};
///
/// const SCALE: Duplex<u32, u32, u32> = Duplex::new("math/scale");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// SCALE.serve(&b, |_from, factor, mut numbers, mut products| async move {
///     loop {
///         let number = tokio::select! {
///             number = numbers.recv() => number,
///             () = products.shutting_down() => return Err("shutting down".into()),
///         };
///         let Some(number) = number else { return Ok(()) };
///         products.send(&number?.checked_mul(factor).ok_or("overflow")?).await?;
///     }
/// })?;
///
/// let (mut numbers, mut products) = SCALE.open(&a, b.address(), &2).await?;
/// numbers.send(&21).await?;
/// assert_eq!(products.recv().await, Some(Ok(42)));
/// numbers.finish().await?;
/// assert_eq!(products.recv().await, None);
/// # Ok(())
/// # }
/// ```
#[doc(alias("bidirectional", "bidi_streaming"))]
pub struct Duplex<Q, T, R, E = String> {
    name: &'static str,
    read_ahead: Option<usize>,
    types: PhantomData<fn(Q, T, R, E)>,
}

declaration!(Duplex<Q, T, R, E> is TypedStream, read_ahead: None);

type Halves<T, R, E> = (ItemSender<T, E>, ItemReceiver<R, E>);

impl<Q, T, R, E> Duplex<Q, T, R, E> {
    /// Limits how far the sender gets ahead of a slow reader, in bytes of encoded items. By default that is 4 MiB, or more if the path
    /// needs it.
    ///
    /// Each side's declaration decides for the items that this side sends.
    /// The stream's rate is at most `bytes` per RTT. The buffers of both nodes may together hold twice `bytes`, 32 KiB and two further
    /// items.
    #[must_use]
    pub const fn read_ahead(self, bytes: usize) -> Self {
        Self { read_ahead: Some(bytes), ..self }
    }

    /// Opens a stream to the node at `to`, which may be this node itself. Await the result to get the sender of your items and
    /// the receiver of the handler's items.
    ///
    /// By default, opening may take 10 s and the stream itself has no deadline. [`Opening::within`] sets a deadline for both.
    pub fn open(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        request: &Q,
    ) -> Opening<Halves<T, R, E>, E>
    where
        Q: Serialize,
        E: DeserializeOwned,
    {
        self.open_encoded(node.into(), to, super::encode_request(request))
    }

    pub(in crate::typed) fn open_encoded(
        self,
        node: WeakTransport,
        to: &Address,
        request: Result<Bytes, CallError>,
    ) -> Opening<Halves<T, R, E>, E>
    where
        E: DeserializeOwned,
    {
        let shape = Shape::Stream { read_ahead: self.read_ahead };
        Opening::new(self.name, shape, (node, to), request, |opened, errors| {
            let sender = ItemSender::new(opened.outflow, errors.clone());
            (sender, ItemReceiver::new(opened.inflow, errors))
        })
    }

    /// Sets the handler on `node`. The handler gets the caller, the request, a receiver of the caller's items and a sender for
    /// its own items. Each stream runs in a task of its own.
    ///
    /// The handler must not block its thread. It should not capture a [`ClusterTransport`] either, because that would keep the
    /// node alive. Capture the result of [`downgrade`](ClusterTransport::downgrade) instead.
    ///
    /// # The end of the handler's items
    /// If the handler returns an error, its items end at once with that error. Otherwise they end when it returns.
    /// If it has moved its sender into another task, they end when that task has called [`finish`](ItemSender::finish) too. The
    /// caller gets an error if that task drops the sender instead.
    ///
    /// # Cancellation
    /// The handler is cancelled if the deadline passes, the connection ends, or the caller drops both its sender and its
    /// receiver. But if the caller has finished its items before it drops the receiver, the handler can first read those items,
    /// and is cancelled 10 s later.
    ///
    /// # Errors
    /// [`HandlerExists`]: this name already has a handler.
    pub fn serve<F, A>(self, node: &ClusterTransport, handler: F) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: 'static,
        R: 'static,
        E: Serialize + DeserializeOwned + 'static,
        F: Fn(Peer, Q, ItemReceiver<T, E>, ItemSender<R, E>) -> A + Send + Sync + 'static,
        A: Future<Output = Result<(), E>> + Send + 'static,
    {
        let Self { name, read_ahead, .. } = self;
        super::serve(
            node,
            name,
            Cancel::AfterReading,
            read_ahead,
            move |from, request, items, outflow| {
                let monitor = outflow.writer.monitor.clone();
                let (sender, dropped) = ItemSender::of_handler(outflow, items.errors.clone());
                let (node, handling) =
                    (Arc::clone(&from.core.node), handler(from, request, items, sender));
                async move {
                    let last = last(&node, handling.await.map(|()| None::<()>))?;
                    if last.1.is_ok() && !dropped.ends_cleanly(monitor).await {
                        return Err(CallError::Failed(
                            "its items are incomplete: their sender was dropped without a call of `ItemSender::finish`".into(),
                        ));
                    }
                    Ok(last)
                }
            },
        )
    }

    /// Like [`serve`](Self::serve), but also passes the handler a clone of `state`.
    ///
    /// # Errors
    /// [`HandlerExists`]: this name already has a handler.
    pub fn serve_with<S, F, A>(
        self,
        node: &ClusterTransport,
        state: S,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: 'static,
        R: 'static,
        E: Serialize + DeserializeOwned + 'static,
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Peer, Q, ItemReceiver<T, E>, ItemSender<R, E>) -> A + Send + Sync + 'static,
        A: Future<Output = Result<(), E>> + Send + 'static,
    {
        self.serve(node, move |from, request, items, out| {
            handler(state.clone(), from, request, items, out)
        })
    }
}
