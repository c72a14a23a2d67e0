//! What concerns all requests of a node: when it begins to serve, their context, and interceptors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{ClusterTransport, WeakTransport};
use crate::context::CallContext;
use crate::error::{ContextTooLarge, HandlerExists, HandlerId};
use crate::request::intercept::{Intercepted, Interceptor, Outcome};
use crate::wire::context::{MAX_NODE_CONTEXT, size};

impl ClusterTransport {
    /// Passes incoming tells, calls and streams to the handlers from now on, after
    /// [`defer_serving`](crate::ConfigBuilder::defer_serving). Until then tells wait at their senders, and calls and streams up
    /// to their deadlines. That includes the node's own.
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

    /// Returns a handle to pass to a declaration in place of the node. What is sent through it carries `context`.
    pub fn with_context(&self, context: &CallContext) -> WeakTransport {
        self.downgrade().with_context(context)
    }

    /// Sets values that every request of this node has from now on, such as a token: calls, subscriptions, streams, tells and
    /// gossip topics, typed or raw. Call it again to replace them. The deadline of `context` is ignored.
    ///
    /// Interceptors and handlers find the values in the request's context, unless the request has its own of the same name. A
    /// handler that passes its context on does not pass them on. Every peer gets the values, once for each connection, and requests
    /// wait one round trip for that. A peer of 0.1.2 or earlier does not get them.
    ///
    /// The receiver applies the latest values that it has. So tells that are still queued get the new ones: [`flush`](Self::flush)
    /// before you withdraw a token.
    ///
    /// # Errors
    /// [`ContextTooLarge`]: the values take more than 8000 bytes.
    #[doc(alias("credentials", "token"))]
    pub fn set_context(&self, context: &CallContext) -> Result<(), ContextTooLarge> {
        let (node, size) = (&self.0.node, size(context.values()));
        if size > MAX_NODE_CONTEXT {
            return Err(ContextTooLarge { size, max: MAX_NODE_CONTEXT });
        }
        *node.context.lock() = Arc::new(context.values().clone());
        node.context_version.fetch_add(1, Ordering::AcqRel);
        self.0.registry.all().iter().for_each(|peer| peer.inbound.ack_soon());
        Ok(())
    }

    /// Runs `hook` around each handler of this node, for authorisation, logging and limits. Only the inbox of
    /// [`on_gossip`](Self::on_gossip) is exempt, which a membership adapter takes. Once this returns, no further request is passed to a
    /// handler without it. Another thread may just be entering a handler with an earlier one.
    ///
    /// The handler runs while the hook awaits [`proceed`](Intercepted::proceed). If the hook returns or panics before it
    /// proceeds, the request is refused: the caller gets [`CallError::Refused`](crate::CallError::Refused) with the hook's error,
    /// and a tell comes back as a dead letter. If the caller cancels or its deadline passes, `proceed` fails with `cancelled`, and
    /// a hook that has not proceeded is dropped.
    ///
    /// If the hook returns while the handler runs, as after a timeout, the handler is cancelled and the request fails. A blocking
    /// handler and the reader of [`tell_channel`](Self::tell_channel) cannot be cancelled. Their lane waits for them, and their own
    /// result counts.
    ///
    /// Set it before the handlers that it guards. With [`defer_serving`](crate::ConfigBuilder::defer_serving), that order
    /// matters only for gossip. List the handlers that need no token, so that any other one is guarded:
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// const STATUS: cluster_quic::Method<(), String> = cluster_quic::Method::new("status");
    ///
    /// node.intercept_incoming(|request| async move {
    ///     let is_public = request.handler() == Some(STATUS.into());
    ///     if !is_public && request.context().get("token") != Some("secret") {
    ///         return Err("no valid token");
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

    /// Like [`intercept_incoming`](Self::intercept_incoming), and replaces any earlier hook in the same step. A request on which
    /// that hook has not yet proceeded must pass the new one too.
    pub fn replace_incoming_interceptor<F, R>(&self, hook: F)
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let _earlier = self.0.handlers.pipeline.incoming.replace(Some(Interceptor::new(hook)));
        self.0.handlers.pipeline.expire_passes();
    }

    /// Like [`intercept_incoming`](Self::intercept_incoming), around each call that this node makes, and around the opening of each
    /// subscription and stream. Tells and gossip are queued without waiting, and do not pass it. So add a token with
    /// [`set_context`](Self::set_context).
    ///
    /// The hook's own calls pass it too, and fail with [`TooDeep`](crate::CallError::TooDeep) when 16 hooks wait for each other.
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

    /// Like [`intercept_outgoing`](Self::intercept_outgoing), and replaces any earlier hook in the same step.
    pub fn replace_outgoing_interceptor<F, R>(&self, hook: F)
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        self.0.handlers.pipeline.outgoing.replace(Some(Interceptor::new(hook)));
    }
}

impl WeakTransport {
    /// See [`ClusterTransport::with_context`]. It replaces this handle's context, and [`upgrade`](Self::upgrade) leaves it behind.
    #[must_use]
    pub fn with_context(&self, context: &CallContext) -> Self {
        Self { inner: self.inner.clone(), made_in: self.made_in.clone(), context: context.clone() }
    }
}
