//! Sets the handlers of what a node receives: tells, gossip, calls and byte streams.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ClusterTransport;
use crate::config::Runtime;
use crate::error::{HandlerExists, HandlerId};
use crate::messaging::gossip::membership::MembershipReceiver;
use crate::messaging::rpc::call::handler::CallHandler;
use crate::messaging::rpc::stream::ByteStream;
use crate::messaging::rpc::stream::handler::StreamHandler;
use crate::messaging::sink::{GossipReceiver, TellSink};
use crate::messaging::tell::handler::Handler;
use crate::messaging::tell::received::Received;
use crate::messaging::tell::threads::Threads;
use crate::peer::Peer;
use crate::peer::pipeline::intercept::Outcome;
use crate::peer::pipeline::table::RequestKind;

impl ClusterTransport {
    /// Sets the default handler for raw tells. `handler` is an `async fn`, or a closure that returns a future.
    ///
    /// Prefer a [`Topic`](crate::Topic), which checks the message type and has a handler of its own. Use this method if you
    /// bring your own encoding. It never gets the messages of topics.
    ///
    /// Tells to one target path are handled in the order in which they were sent. A busy handler delays only its own lane,
    /// because different lanes are handled concurrently. The sender gets its acknowledgement when the handler has finished. If
    /// the handler returns an error or panics, this node logs the failure, and the sender reports the tell as lost.
    ///
    /// The node owns the handler, so a handler that captures a [`ClusterTransport`] keeps the node alive. To send from a
    /// handler, use [`Received::reply`], [`Received::peer`] or a [`WeakTransport`](crate::WeakTransport).
    ///
    /// A handler must not block a worker thread of the runtime. Use
    /// [`on_tell_blocking`](Self::on_tell_blocking) if yours may.
    ///
    /// ```
    /// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Received, SendError};
    /// async fn greet(tell: Received) -> Result<(), SendError<()>> {
    ///     let name = String::from_utf8_lossy(tell.payload());
    ///     tell.reply("text", format!("Hello, {name}!"))
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let config = Config::builder("demo").build()?;
    /// # let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "a")?;
    /// node.on_tell(greet)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: tells already have a handler.
    pub fn on_tell<F, R>(&self, handler: F) -> Result<(), HandlerExists>
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        self.0.handlers.tells.set(None, Handler::from_async(handler))
    }

    /// Like [`on_tell`](Self::on_tell), but only for the raw tells whose target path is `prefix`, or starts with `prefix`
    /// followed by `/`. If several prefixes match, the longest wins. Raw tells that match no prefix go to the default handler.
    ///
    /// Prefer a [`Topic`](crate::Topic), unless you bring your own encoding or need one handler for many paths.
    ///
    /// Once a node has a prefix handler or serves a topic, a tell that matches no handler is reported lost to its sender. Only
    /// during the first 3 s does such a tell wait for a handler to be set. If setting all handlers takes longer, configure
    /// [`defer_serving`](crate::ConfigBuilder::defer_serving).
    ///
    /// # Errors
    /// [`HandlerExists`]: this prefix already has a handler.
    pub fn on_tell_at<F, R>(&self, prefix: &str, handler: F) -> Result<(), HandlerExists>
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        self.0.handlers.tells.set(Some(prefix), Handler::from_async(handler))
    }

    /// Like [`on_tell`](Self::on_tell), but for a function that may block. The function runs on separate threads, one for each
    /// lane that currently has tells for it.
    ///
    /// The typed alternative is a [`Topic`](crate::Topic) whose handler awaits tokio's `spawn_blocking`.
    ///
    /// # Errors
    /// [`HandlerExists`]: tells already have a handler.
    pub fn on_tell_blocking<F, R>(&self, handler: F) -> Result<(), HandlerExists>
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Outcome,
    {
        self.0.handlers.tells.set(None, Handler::from_blocking(handler, self.threads()))
    }

    /// Like [`on_tell`](Self::on_tell), but with a [`RemoteMessageSink`](crate::raw::RemoteMessageSink) as the handler. This is the
    /// fastest kind of handler, because it borrows each tell. It cannot `await`.
    ///
    /// Prefer a [`Topic`](crate::Topic), unless you need the highest message rate.
    ///
    /// # Errors
    /// [`HandlerExists`]: tells already have a handler.
    pub fn on_tell_sink(&self, sink: impl Into<TellSink>) -> Result<(), HandlerExists> {
        let TellSink { sink, blocks, name } = sink.into();
        self.0
            .handlers
            .tells
            .set(None, Handler::from_sink(sink, name, blocks.then(|| self.threads())))
    }

    /// Sets what receives the gossip of an actor cluster's membership, for as long as `receiver` lives. That works only once.
    pub(crate) fn set_membership(
        &self,
        receiver: &Arc<impl MembershipReceiver>,
    ) -> Result<(), HandlerExists> {
        self.0.handlers.gossip.set_membership(receiver)
    }

    /// Sets what receives raw gossip.
    pub(crate) fn set_gossip_receiver(
        &self,
        receiver: Box<dyn GossipReceiver>,
    ) -> Result<(), HandlerExists> {
        self.0.handlers.gossip.inbox.set(HandlerId::Gossip, receiver)?;
        let _ = self.0.handlers.gossip.has_inbox.set(());
        if self.0.node.ended.initialized() {
            self.0.handlers.end();
        }
        Ok(())
    }

    /// Sets the handler for raw calls named `name`, which peers make with [`Peer::call`]. `handler` is an `async fn`, or a
    /// closure that returns a future. It gets the caller and the request, and returns the response.
    ///
    /// Prefer a [`Method`](crate::Method), which checks the types of both sides at compile time, and lets a node call itself.
    ///
    /// The handler runs like that of a method, so the rules of [`Method::serve`](crate::Method::serve) for concurrency, panics,
    /// blocking, nested calls and large responses apply.
    ///
    /// The handler's future is dropped if the caller cancels the call, the deadline passes or the connection ends. So the
    /// handler can stop at any `.await`, even between two steps of a write. Spawn work that must finish, and await the spawned
    /// task:
    ///
    /// ```
    /// # use cluster_quic::{ClusterTransport, Peer};
    /// # async fn write(_value: String) -> std::io::Result<()> { Ok(()) }
    /// # fn example(node: &ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// node.on_fallible_call("put", |_from: Peer, value: String| async move {
    ///     tokio::spawn(write(value)).await?
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A handler that captures a [`ClusterTransport`] keeps the node alive after you drop your own handle. Capture the result
    /// of [`downgrade`](Self::downgrade) instead, for example to call a third node:
    ///
    /// ```
    /// # use std::error::Error;
    /// # use cluster_quic::{Address, ClusterTransport, Peer};
    /// # fn example(node: &ClusterTransport, store: Address) -> Result<(), Box<dyn Error>> {
    /// let own = node.downgrade();
    /// node.on_fallible_call("find", move |_from: Peer, key: String| {
    ///     let (own, store) = (own.clone(), store.clone());
    ///     async move {
    ///         let node = own.upgrade().ok_or("the node is shutting down")?;
    ///         let found: Option<String> = node.peer(&store)?.call("kv/get", &key).await?;
    ///         Ok::<_, Box<dyn Error + Send + Sync>>(found)
    ///     }
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// This example shows both sides of a raw call:
    ///
    /// ```
    /// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Peer};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
    /// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
    /// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
    /// b.on_call("double", |_from: Peer, number: u32| async move { 2 * number })?;
    /// let response: u32 = a.peer(b.address())?.call("double", &21_u32).await?;
    /// assert_eq!(response, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn on_call<Q, F, R>(&self, name: &str, handler: F) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        F: Fn(Peer, Q) -> R + Send + Sync + 'static,
        R: Future<Output: Serialize> + Send + 'static,
    {
        self.0.handlers.calls.set(RequestKind::Call, name, CallHandler::from_async(handler))
    }

    /// Like [`on_call`](Self::on_call), but for a handler that may fail. The caller gets the error's text in
    /// [`CallError::Failed`](crate::CallError::Failed).
    ///
    /// Prefer a [`Method`](crate::Method), whose caller gets the error value itself. To return an error value from a raw call,
    /// use `on_call` with a handler that returns a `Result`. The caller then names that `Result` as the response type, as in
    /// `peer.call::<Result<Value, StoreError>>(..)`.
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn on_fallible_call<Q, F, R, A, E>(
        &self,
        name: &str,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        F: Fn(Peer, Q) -> R + Send + Sync + 'static,
        R: Future<Output = Result<A, E>> + Send + 'static,
        A: Serialize,
        E: fmt::Display,
    {
        self.0.handlers.calls.set(RequestKind::Call, name, CallHandler::from_fallible(handler))
    }

    /// Like [`on_fallible_call`](Self::on_fallible_call), but the request and the response are bytes. Peers call the handler
    /// with [`Peer::call_bytes`]. Prefer a [`Method`](crate::Method), unless you bring your own encoding.
    ///
    /// A response over 64 KiB is sent without a copy if it is a `Bytes`, `Vec<u8>` or `Arc<[u8]>`. It then counts as the application's
    /// memory, unless [`total_memory`](crate::ConfigBuilder::total_memory) is set.
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn on_call_bytes<F, R, A, E>(&self, name: &str, handler: F) -> Result<(), HandlerExists>
    where
        F: Fn(Peer, Bytes) -> R + Send + Sync + 'static,
        R: Future<Output = Result<A, E>> + Send + 'static,
        A: AsRef<[u8]>,
        E: fmt::Display,
    {
        self.0.handlers.calls.set(RequestKind::Call, name, CallHandler::from_bytes(handler))
    }

    /// Sets the handler for the byte streams that peers open with [`Peer::open_stream`]. `handler` is an `async fn`, or a
    /// closure that returns a future. For a stream of typed items, prefer an [`Upload`](crate::Upload), a [`Feed`](crate::Feed)
    /// or a [`Duplex`](crate::Duplex).
    ///
    /// The handler gets each stream whose name is `name`, or starts with `name` followed by `/`. So the handler for `snapshot`
    /// also gets `snapshot/17`. If several handlers match, the one with the longest name wins.
    ///
    /// Each stream runs in a task of its own. If the handler returns an error or panics, this node logs the failure. A handler
    /// that writes a response must end with `shutdown().await`. Otherwise the other side gets
    /// [`StreamError::Dropped`](crate::StreamError::Dropped) instead of the end of the stream.
    ///
    /// If the connection ends, the handler can still read the bytes that have arrived, and then gets an error. A handler that
    /// is neither reading nor writing should await [`ByteStream::closed`] and [`ByteStream::shutting_down`], so that it ends
    /// with its stream.
    ///
    /// The node cancels the handler when the node has ended. It also cancels handlers, and logs a warning, if too many of them
    /// outlive their streams. For each peer, it tolerates twice [`max_streams`](crate::ConfigBuilder::max_streams) handlers
    /// whose stream was truncated by a disconnect, and 1024 more than that whose stream the peer has dropped or reset.
    ///
    /// You can set the handler at any time. It must not block a worker thread of the runtime. It should not capture a
    /// [`ClusterTransport`] either, because that would keep the node alive.
    ///
    /// ```
    /// # use cluster_quic::{ByteStream, ClusterTransport, Config, InProcessNetwork};
    /// # use tokio::io::{AsyncReadExt, AsyncWriteExt};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
    /// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
    /// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
    /// async fn take(mut snapshot: ByteStream) -> std::io::Result<()> {
    ///     let mut content = Vec::new();
    ///     snapshot.read_to_end(&mut content).await?;
    ///     snapshot.write_all(format!("{} bytes", content.len()).as_bytes()).await?;
    ///     snapshot.shutdown().await
    /// }
    /// b.on_stream("snapshot", take)?;
    ///
    /// let mut stream = a.peer(b.address())?.open_stream("snapshot/17").await?;
    /// stream.write_all(&[7; 1_000_000]).await?;
    /// stream.shutdown().await?;
    /// let mut response = String::new();
    /// stream.read_to_string(&mut response).await?;
    /// assert_eq!(response, "1000000 bytes");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: streams of this name already have a handler.
    pub fn on_stream<F, R>(&self, name: &str, handler: F) -> Result<(), HandlerExists>
    where
        F: Fn(ByteStream) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        self.0.handlers.streams.set(RequestKind::ByteStream, name, StreamHandler::new(handler))
    }

    /// Removes the handler of a declaration, or any other handler or hook that a [`HandlerId`] names. Returns whether one was
    /// set.
    ///
    /// Requests that the handler is already serving run to completion. Until you set another handler, later requests fail with
    /// `NoHandler`, and later tells return to their senders as dead letters.
    ///
    /// ```
    /// use cluster_quic::{HandlerId, Topic};
    ///
    /// # fn example(node: &cluster_quic::ClusterTransport) {
    /// const EVICT: Topic<u64> = Topic::new("cache/evict");
    ///
    /// node.remove_handler(EVICT);
    /// node.remove_handler(HandlerId::DeadLetters);
    /// # }
    /// ```
    pub fn remove_handler<'a>(&self, handler: impl Into<HandlerId<'a>>) -> bool {
        let handlers = self.handlers();
        match handler.into() {
            HandlerId::Call(name) => handlers.calls.remove(name),
            HandlerId::ByteStream(name) => handlers.streams.remove(name),
            HandlerId::Feed(name) => handlers.feeds.remove(name),
            HandlerId::TypedStream(name) => handlers.typed_streams.remove(name),
            HandlerId::TellsAt(prefix) => handlers.tells.remove(Some(prefix)),
            HandlerId::Grpc(name) => {
                handlers.grpc.streams.remove(name) | handlers.grpc.calls.remove(name)
            }
            HandlerId::Tells => handlers.tells.remove(None),
            HandlerId::GossipTopic(name) => handlers.gossip.topics.remove(name),
            HandlerId::Gossip => handlers.gossip.inbox.remove(),
            HandlerId::DeadLetters => self.0.registry.dead_letters.hook.remove(),
            HandlerId::IncomingInterceptor => handlers.pipeline.incoming.remove(),
            HandlerId::OutgoingInterceptor => handlers.pipeline.outgoing.remove(),
        }
    }

    fn threads(&self) -> Threads {
        Threads::new(self.0.node.config.runtime == Runtime::Simulated)
    }
}
