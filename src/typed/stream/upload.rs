//! [`Upload`]: a typed RPC whose request is followed by a stream.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Cancel, encode_error, last};
use crate::error::{CallError, HandlerExists};
use crate::payload::cbor;
use crate::peer::Peer;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::typed::ending::Ending;
use crate::typed::opening::Shape;
use crate::typed::outflow::Outflow;
use crate::typed::receiver::{Errors, Inflow};
use crate::typed::{ItemReceiver, MethodError, Opening, declaration};
use crate::wire::address::Address;

/// Declares a client-streaming RPC. The caller sends a request of the type `Q`, followed by any number of items `T`. The
/// handler responds with one `R`, or with the application's error `E`.
///
/// Payloads are encoded as CBOR, so the types can [change in a rolling upgrade](crate::manual::guide#payloads). An encoded item
/// may have up to 16 MiB.
///
/// Each upload uses a [`ByteStream`](crate::ByteStream) of its own. So it has its own backpressure, counts against
/// [`max_streams`](crate::ConfigBuilder::max_streams), and fails if the connection ends. A
/// [shutdown](ClusterTransport::shutdown) waits for open uploads until its deadline.
///
/// ```
/// use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Upload};
///
/// const STORE: Upload<String, Vec<u8>, usize> = Upload::new("files/store");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// STORE.serve(&b, |_from, _name, mut chunks| async move {
///     let mut size = 0;
///     while let Some(chunk) = chunks.recv().await {
///         size += chunk?.len();
///     }
///     Ok(size)
/// })?;
///
/// let mut upload = STORE.open(&a, b.address(), &"input".into()).await?;
/// for _ in 0..3 {
///     upload.send(&vec![0; 1000]).await?;
/// }
/// assert_eq!(upload.finish().await?, 3000);
/// # Ok(())
/// # }
/// ```
#[doc(alias("client_streaming", "file_transfer"))]
pub struct Upload<Q, T, R, E = String> {
    name: &'static str,
    read_ahead: Option<usize>,
    types: PhantomData<fn(Q, T, R, E)>,
}

declaration!(Upload<Q, T, R, E> is TypedStream, read_ahead: None);

impl<Q, T, R, E> Upload<Q, T, R, E> {
    /// Limits how far the sender gets ahead of a slow reader, in bytes of encoded items. By default that is 4 MiB, or more if the path
    /// needs it.
    ///
    /// The caller's declaration decides. A small value makes `send` follow the handler's pace, so that `finish` waits less.
    /// The stream's rate is at most `bytes` per RTT. The buffers of both nodes may together hold twice `bytes`, 32 KiB and two further
    /// items.
    #[must_use]
    pub const fn read_ahead(self, bytes: usize) -> Self {
        Self { read_ahead: Some(bytes), ..self }
    }

    /// Starts an upload to the node at `to`, which may be this node itself. Await the result, [`send`](Uploading::send) the
    /// items, and call [`finish`](Uploading::finish) to get the response.
    ///
    /// By default, opening may take 10 s and the upload itself has no deadline. [`Opening::within`] sets a deadline for both.
    pub fn open(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        request: &Q,
    ) -> Opening<Uploading<T, R, E>, E>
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
    ) -> Opening<Uploading<T, R, E>, E>
    where
        E: DeserializeOwned,
    {
        let shape = Shape::Stream { read_ahead: self.read_ahead };
        Opening::new(self.name, shape, (node, to), request, |opened, errors| {
            let response = Response { inflow: opened.inflow, item: None, end: None };
            Uploading { outflow: opened.outflow, response, errors, types: PhantomData }
        })
    }

    /// Sets the handler on `node`. The handler gets the caller, the request and a receiver of the items, and returns the
    /// response or an error.
    ///
    /// Each upload runs in a task of its own. The handler is cancelled if the caller cancels the upload, the deadline passes or
    /// the connection ends.
    ///
    /// The handler must not block its thread. It should not capture a [`ClusterTransport`] either, because that would keep the
    /// node alive. Capture the result of [`downgrade`](ClusterTransport::downgrade) instead.
    ///
    /// # Errors
    /// [`HandlerExists`]: this name already has a handler.
    pub fn serve<F, A>(self, node: &ClusterTransport, handler: F) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        T: 'static,
        R: Serialize + 'static,
        E: Serialize + DeserializeOwned + 'static,
        F: Fn(Peer, Q, ItemReceiver<T, E>) -> A + Send + Sync + 'static,
        A: Future<Output = Result<R, E>> + Send + 'static,
    {
        super::serve(node, self.name, Cancel::AtOnce, None, move |from, request, items, _| {
            let (node, handling) = (Arc::clone(&from.core.node), handler(from, request, items));
            async move { last(&node, handling.await.map(Some)) }
        })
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
        R: Serialize + 'static,
        E: Serialize + DeserializeOwned + 'static,
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Peer, Q, ItemReceiver<T, E>) -> A + Send + Sync + 'static,
        A: Future<Output = Result<R, E>> + Send + 'static,
    {
        self.serve(node, move |from, request, items| handler(state.clone(), from, request, items))
    }
}

/// The caller's side of an [`Upload`] in progress.
///
/// Dropping it without [`finish`](Self::finish) cancels the handler. The handler never mistakes that for the end of the items.
#[must_use = "dropping it cancels the upload"]
pub struct Uploading<T, R, E = String> {
    outflow: Outflow,
    response: Response,
    errors: Errors<E>,
    types: PhantomData<fn(T, R)>,
}

struct Response {
    inflow: Inflow,
    item: Option<Bytes>,
    end: Option<Result<Bytes, Ending>>,
}

impl Response {
    /// Cancel-safe, and returns the same each time.
    async fn get(&mut self) -> Result<Bytes, Ending> {
        loop {
            if let Some(end) = &self.end {
                return end.clone();
            }
            match poll_fn(|cx| self.inflow.poll(cx)).await {
                Ok(Some(item)) if self.item.is_none() => self.item = Some(item),
                Ok(None) if self.item.is_some() => self.end = self.item.take().map(Ok),
                Ok(_) => {
                    self.end =
                        Some(Err(CallError::Decode("expected exactly one response".into()).into()))
                }
                Err(ending) => self.end = Some(Err(ending)),
            }
        }
    }
}

impl<T, R, E> Uploading<T, R, E> {
    pub(in crate::typed) fn inflow(&mut self) -> &mut Inflow {
        &mut self.response.inflow
    }

    /// Waits until this node begins to [shut down](ClusterTransport::shutdown). Cancel-safe.
    ///
    /// A shutdown waits for open uploads, so end a long-lived upload when this future completes. The future does not borrow the
    /// upload.
    pub fn shutting_down(&self) -> impl Future<Output = ()> + Send + use<T, R, E> {
        self.outflow.writer.node.shutting_down()
    }

    /// Sends an item. Applies backpressure: it waits while the handler reads too slowly.
    ///
    /// Cancel-safe: a cancelled send has sent nothing. After `Ok`, the item is transmitted without any further call, so you
    /// need not flush.
    ///
    /// # Errors
    /// Fails if the item cannot be encoded, the handler has returned an error, or the stream has ended. After
    /// [`CallError::Cancelled`], the handler may have responded without reading all items. Call [`finish`](Self::finish) to get
    /// that response.
    pub fn send(
        &mut self,
        item: &T,
    ) -> impl Future<Output = Result<(), MethodError<E>>> + Send + use<'_, T, R, E>
    where
        T: Serialize,
    {
        let frame = self.outflow.encode(item);
        async {
            let ending = match async { self.outflow.send(frame?).await }.await {
                Ok(()) => return Ok(()),
                Err(error @ CallError::Cancelled) => {
                    self.response.get().await.err().unwrap_or(error.into())
                }
                Err(error) => error.into(),
            };
            Err(self.errors.of(ending))
        }
    }

    /// Ends the items, and waits for the handler's response.
    ///
    /// # Errors
    /// [`MethodError::Application`] holds the error that the handler returned. [`MethodError::Call`] says why there is no
    /// response.
    pub async fn finish(self) -> Result<R, MethodError<E>>
    where
        R: DeserializeOwned,
    {
        self.end(Ok(Bytes::new())).await
    }

    /// Ends the items with the application's error, and waits for the handler's response. The handler gets the error after all
    /// earlier items.
    ///
    /// # Errors
    /// [`MethodError::Application`] holds the error that the handler returned. [`MethodError::Call`] says why there is no
    /// response.
    pub fn fail(
        self,
        error: &E,
    ) -> impl Future<Output = Result<R, MethodError<E>>> + Send + use<T, R, E>
    where
        R: DeserializeOwned,
        E: Serialize,
    {
        let last = encode_error(&self.outflow.writer.node, error);
        self.end(last)
    }

    async fn end(self, last: Result<Bytes, CallError>) -> Result<R, MethodError<E>>
    where
        R: DeserializeOwned,
    {
        let Self { outflow, mut response, errors, .. } = self;
        let last = last.map_err(|error| errors.of(error))?;
        // If this fails, the response says why.
        let _ = outflow.finish(last).await;
        let response = response.get().await.map_err(|ending| errors.of(ending))?;
        cbor::decode(&response).map_err(|error| errors.of(CallError::Decode(error)))
    }
}

impl<T, R, E> fmt::Debug for Uploading<T, R, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Uploading({})", self.errors.name)
    }
}
