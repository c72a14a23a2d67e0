//! Sets the handlers of what a node receives: tells, gossip, calls and byte streams.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::ClusterTransport;
use crate::config::Runtime;
use crate::error::{HandlerExists, HandlerId};
use crate::peer::Peer;
use crate::request::intercept::Outcome;
use crate::request::table::RequestKind;
use crate::rpc::call::handler::CallHandler;
use crate::rpc::stream::ByteStream;
use crate::rpc::stream::handler::StreamHandler;
use crate::sink::{GossipInbox, TellSink};
use crate::tell::handler::Handler;
use crate::tell::received::{Received, Tells};
use crate::tell::threads::Threads;

impl ClusterTransport {
    /// Calls `handler` for each tell that arrives. It is an `async fn`, or a closure that returns a future.
    ///
    /// While a handler is busy, only its lane waits. Tells to one target path are handled in the order in which
    /// they were sent; handlers of different lanes run at the same time. The sender gets its acknowledgement
    /// when the handler has finished. If the handler returns an error or panics, this node logs it, and the
    /// sender learns that the tell was not handled. The messages of a [`Topic`](crate::Topic) do not come here.
    ///
    /// The node holds the handler, so a handler that held a [`ClusterTransport`] would keep the node alive. To
    /// send, use [`Received::reply`], [`Received::peer`] or a
    /// [`WeakTransport`](crate::WeakTransport).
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

    /// Like [`on_tell`](Self::on_tell), for the tells whose target path is `prefix`, or continues it after a `/`. The longest
    /// prefix counts, and `on_tell` or its relatives get the rest.
    ///
    /// Once a node has such a handler or a [`Topic`](crate::Topic), a tell without any handler is reported lost to its sender.
    /// It waits for one only during the first 3 s. For a longer start, use [`defer_serving`](crate::ConfigBuilder::defer_serving).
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

    /// Like [`on_tell`](Self::on_tell), for a function that may block. It runs on threads of its own, one for
    /// each lane that has tells for it at the moment.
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

    /// Calls a [`RemoteMessageSink`](crate::RemoteMessageSink) for each tell that arrives. This is the fastest
    /// kind of handler, because it borrows the tell. It cannot `await`.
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

    /// Returns a channel of the tells that arrive, instead of calling a handler. A tell counts as handled when
    /// you drop it. Until then the next tell of its lane waits.
    ///
    /// # Errors
    /// [`HandlerExists`]: tells already have a handler.
    pub fn tell_channel(&self) -> Result<Tells, HandlerExists> {
        // Unbounded, but it never holds more than one tell of each lane.
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.handlers.tells.set(None, Handler::from_channel(sender))?;
        Ok(Tells::new(receiver, Arc::clone(&self.0.node)))
    }

    /// Puts received gossip of type `G` into `inbox`: the sender of a tokio channel, or what
    /// [`gossip_inbox`](crate::gossip_inbox) makes if you want to know who sent each message. The channel closes when
    /// the node has ended.
    ///
    /// ```
    /// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
    /// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
    /// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
    /// let (inbox, mut news) = tokio::sync::mpsc::channel::<String>(64);
    /// b.on_gossip(inbox)?;
    /// a.peer(b.address())?.send_gossip("a node joined")?;
    /// assert_eq!(news.recv().await.as_deref(), Some("a node joined"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: gossip already has an inbox.
    pub fn on_gossip<G: DeserializeOwned + Send + 'static>(
        &self,
        inbox: impl Into<GossipInbox<G>>,
    ) -> Result<(), HandlerExists> {
        self.0.handlers.gossip.inbox.set(HandlerId::Gossip, Box::new(inbox.into()))?;
        let _ = self.0.handlers.gossip.has_inbox.set(());
        if self.0.node.ended.initialized() {
            self.0.handlers.end();
        }
        Ok(())
    }

    /// Sets both handlers: [`on_gossip`](Self::on_gossip) and [`on_tell_sink`](Self::on_tell_sink) in one call, as in
    /// `atomr-cluster`. It does not start the node, which has been running since `bind`.
    ///
    /// # Errors
    /// [`HandlerExists`]: one of the two was set before.
    pub fn start<G: DeserializeOwned + Send + 'static>(
        &self,
        inbox: impl Into<GossipInbox<G>>,
        sink: impl Into<TellSink>,
    ) -> Result<(), HandlerExists> {
        self.on_gossip(inbox)?;
        self.on_tell_sink(sink)
    }

    /// Handles the calls of `name`. `handler` is an `async fn`, or a closure that returns a future. It gets the
    /// caller and the request. What it returns is the response.
    ///
    /// Each call has a task of its own, so handlers run at the same time, and none waits for a tell. If the
    /// caller cancels, if its deadline passes, or if the connection ends, the handler's future is dropped. If
    /// the handler panics, the caller gets [`CallError::Failed`](crate::CallError::Failed).
    ///
    /// So a handler can end at any `.await`, also between two steps of a write. Give what must not stop halfway a task of its
    /// own, and wait for that:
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
    /// A handler may make calls too, nested up to 16 deep. They have permits and capacity of their own, so they never wait
    /// for the calls that wait for them. The node recognises them by the task: to run one in another task, make the
    /// [`Call`](crate::Call) in the handler, and spawn that.
    ///
    /// Responses over 64 KiB to one peer take 16 MiB together. While a further one waits, that peer's other calls of this
    /// name pause, except for `Bytes`, `Vec<u8>` and `Arc<[u8]>` from [`on_call_bytes`](Self::on_call_bytes), which are not copied.
    ///
    /// You can set handlers at any time. As with [`on_tell`](Self::on_tell), a handler must not block a worker thread of
    /// the runtime: if yours has to block, put that part into tokio's `spawn_blocking`. And it must not hold a
    /// [`ClusterTransport`], because the node would not end when you drop it. It can hold what [`downgrade`](Self::downgrade) returns, for
    /// example to ask a third node:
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
    /// The encoding is bincode, with [its limits](Peer::call), and a node cannot call itself this way.
    /// [`Method`](crate::Method) has neither restriction.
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

    /// Like [`on_call`](Self::on_call), for a handler that may fail. The caller gets the error's text, with
    /// [`CallError::Failed`](crate::CallError::Failed). If the caller needs the error itself, use `on_call` with a
    /// handler that returns a `Result`: it is a response like any other `serde` type. The caller names it, as in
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

    /// Like [`on_fallible_call`](Self::on_fallible_call), for applications with a codec of their own. The
    /// request and the response are bytes, as in [`Peer::call_bytes`].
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

    /// Calls `handler` for each byte stream that a peer opens with this `name`, or with a longer one that
    /// continues it after a `/`: the handler for `snapshot` also gets `snapshot/17`. If several fit, the longest
    /// name counts. `handler` is an `async fn`, or a closure that returns a future.
    ///
    /// Each stream has a task of its own. If the connection ends, the handler can still read what has arrived, and
    /// then gets an error. An idle handler learns of the end from [`ByteStream::closed`] and [`ByteStream::shutting_down`].
    /// Its future is dropped when this node has ended, and with a warning if too many outlive their streams: 1024 that the
    /// peer has left, or twice [`max_streams`](crate::ConfigBuilder::max_streams) that a disconnect has truncated. If the handler
    /// returns an error or panics, this node logs it. A handler that responds must end with `shutdown().await`, or the other side gets
    /// [`StreamError::Dropped`](crate::StreamError::Dropped) in place of the end.
    ///
    /// As with [`on_call`](Self::on_call), you can set handlers at any time. A handler must not hold a
    /// [`ClusterTransport`], and must not block a worker thread of the runtime.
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

    /// Removes the handlers of calls and byte streams with this name, so that you can set others. What they are busy with
    /// goes on. [`remove_handler`](Self::remove_handler) removes any other.
    pub fn remove_handlers(&self, name: &str) {
        self.0.handlers.calls.remove(name);
        self.0.handlers.streams.remove(name);
    }

    /// Removes the handler of a declaration, or any other that a [`HandlerId`] names. Returns whether there was one.
    ///
    /// What it is busy with goes on. Later requests fail with `NoHandler`, and tells come back as dead letters, until you set another.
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
