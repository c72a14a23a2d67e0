//! What concerns all requests of a node: when it begins to serve, their context, and interceptors.

use super::{ClusterTransport, WeakTransport};
use crate::error::{ContextTooLarge, HandlerExists, HandlerId};
use crate::payload::context::CallContext;
use crate::peer::pipeline::intercept::{Intercepted, Interceptor, Outcome};
use crate::wire::context::MAX_NODE_CONTEXT;

impl ClusterTransport {
    /// Starts passing incoming tells, calls and streams to the handlers, on a node that is configured with
    /// [`defer_serving`](crate::ConfigBuilder::defer_serving).
    ///
    /// Until you call this, tells wait at their senders, and calls and streams wait up to their deadlines. That includes the
    /// requests that the node sends to itself.
    ///
    /// ```
    /// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn load_and_serve(_: &ClusterTransport) {}
    /// let config = Config::builder("demo").defer_serving().build()?;
    /// let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "a")?;
    /// load_and_serve(&node).await;
    /// node.start_serving();
    /// # Ok(())
    /// # }
    /// ```
    pub fn start_serving(&self) {
        let _ = self.0.handlers.pipeline.serving.set(());
    }

    /// Returns a handle that attaches `context` to each request. Pass it to a declaration in place of the node, as in
    /// `METHOD.call(node.with_context(&context), to, &request)`.
    pub fn with_context(&self, context: &CallContext) -> WeakTransport {
        self.downgrade().with_context(context)
    }

    /// Attaches the values of `context`, such as a token, to every request that this node sends from now on. That covers typed
    /// and raw calls, subscriptions, streams and tells, and the messages of gossip topics. Call it again to replace the values.
    /// The deadline of `context` is ignored.
    ///
    /// The receiver's interceptors and handlers find these values in the request's context. A value that the request itself
    /// carries under the same name takes precedence. If a handler passes its context on, these values are left out.
    ///
    /// **Every peer that gets a request learns the values,** and could send them as its own. A peer that only sends requests to
    /// this node, or exchanges raw gossip with it, does not, unless it is a seed of, or may join, this node's `atomr::Cluster`.
    /// To decide who may call a handler, prefer the peer's
    /// [identity](crate::Peer::identity).
    ///
    /// The values travel before the first request of a connection, and again after a change. That request waits one RTT for
    /// them. If it is a message of a gossip topic, other gossip to that peer waits behind it.
    ///
    /// The values describe the node, so the receiver uses the latest ones even for tells that were queued earlier. For a value that
    /// belongs to a request, such as its tenant, use [`with_context`](Self::with_context).
    ///
    /// # Errors
    /// [`ContextTooLarge`]: the values take more than 8000 bytes.
    #[doc(alias("credentials", "token"))]
    pub fn set_context(&self, context: &CallContext) -> Result<(), ContextTooLarge> {
        let (node, size) = (&self.0.node, context.values().size());
        if size > MAX_NODE_CONTEXT {
            return Err(ContextTooLarge { size, max: MAX_NODE_CONTEXT });
        }
        node.context.set(context.values().clone());
        self.0.registry.all().iter().for_each(|peer| peer.send_context_for_pending_tells());
        Ok(())
    }

    /// Sets an interceptor: `hook` runs around every handler of this node, for example for authorisation, logging or rate
    /// limits. Only raw gossip and a membership's heartbeats bypass it. To join an `atomr::Cluster` through this node, a peer has
    /// to pass the hook with the call `cluster-quic/join`.
    ///
    /// Once this method returns, every further request passes the hook. On another thread, a handler may still be starting for
    /// a request that arrived just before.
    ///
    /// The handler runs while the hook awaits [`proceed`](Intercepted::proceed). If the hook returns or panics without calling
    /// `proceed`, the request is refused. A caller then gets [`CallError::Refused`](crate::CallError::Refused) with the hook's
    /// error, and a tell returns to its sender as a dead letter.
    ///
    /// If the caller cancels the request or its deadline passes, `proceed` fails with the kind `cancelled`. A hook that has not
    /// called `proceed` by then is dropped.
    ///
    /// If the hook returns while the handler is running, as after a timeout around `proceed`, the handler is cancelled and the
    /// request fails. A blocking tell handler cannot be cancelled, so its lane waits for it, and its own result is reported.
    ///
    /// Set the interceptor before the handlers that it guards. With [`defer_serving`](crate::ConfigBuilder::defer_serving),
    /// that order matters only for gossip topics. In an access check, list the handlers that are public, so that all others are
    /// guarded by default:
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// const STATUS: cluster_quic::Method<(), String> = cluster_quic::Method::new("status");
    ///
    /// node.intercept_incoming(|request| async move {
    ///     let is_public = request.handler() == Some(STATUS.into());
    ///     let identity = request.peer().identity();
    ///     let is_admin = identity.is_some_and(|id| id.names().iter().any(|name| name == "admin.example.com"));
    ///     if !is_public && !is_admin {
    ///         return Err("only for the admin");
    ///     }
    ///     let (name, begun) = (request.name().to_owned(), std::time::Instant::now());
    ///     let outcome = request.proceed().await;
    ///     println!("{name:?}: {outcome:?} after {:?}", begun.elapsed());
    ///     Ok(())
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: the node already has such a hook.
    #[doc(alias("middleware", "interceptor", "layer", "auth"))]
    pub fn intercept_incoming<F, R>(&self, hook: F) -> Result<(), HandlerExists>
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let pipeline = &self.0.handlers.pipeline;
        pipeline.incoming.set(HandlerId::IncomingInterceptor, Interceptor::new(hook))?;
        pipeline.expire_passes();
        Ok(())
    }

    /// Like [`intercept_incoming`](Self::intercept_incoming), but atomically replaces any earlier hook, so that no request
    /// passes unchecked in between. A request for which the old hook has not called `proceed` yet must pass the new hook too.
    pub fn replace_incoming_interceptor<F, R>(&self, hook: F)
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let _earlier = self.0.handlers.pipeline.incoming.replace(Some(Interceptor::new(hook)));
        self.0.handlers.pipeline.expire_passes();
    }

    /// Like [`intercept_incoming`](Self::intercept_incoming), but `hook` runs around each call that this node makes, and around
    /// the opening of each subscription and stream.
    ///
    /// Tells and gossip bypass the hook, because sending them never waits. So to add a value to all requests, use
    /// [`set_context`](Self::set_context) instead.
    ///
    /// Calls that the hook makes itself also pass through the hook. They fail with [`TooDeep`](crate::CallError::TooDeep) once
    /// hooks are nested 16 levels deep.
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// node.intercept_outgoing(|request| async move {
    ///     let name = request.name().to_owned();
    ///     println!("{name}: {:?}", request.proceed().await);
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: the node already has such a hook.
    pub fn intercept_outgoing<F, R>(&self, hook: F) -> Result<(), HandlerExists>
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        self.0
            .handlers
            .pipeline
            .outgoing
            .set(HandlerId::OutgoingInterceptor, Interceptor::new(hook))
    }

    /// Like [`intercept_outgoing`](Self::intercept_outgoing), but atomically replaces any earlier hook.
    pub fn replace_outgoing_interceptor<F, R>(&self, hook: F)
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        self.0.handlers.pipeline.outgoing.replace(Some(Interceptor::new(hook)));
    }
}

impl WeakTransport {
    /// Returns a handle that attaches `context` to each request, as [`ClusterTransport::with_context`] does. `context` replaces
    /// any context of this handle. The result of [`upgrade`](Self::upgrade) does not carry the context.
    #[must_use]
    pub fn with_context(&self, context: &CallContext) -> Self {
        Self { inner: self.inner.clone(), made_in: self.made_in.clone(), context: context.clone() }
    }
}
