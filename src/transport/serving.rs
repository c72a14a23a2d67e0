//! What concerns all requests of a node: when it begins to serve, their context, and interceptors.

use super::{ClusterTransport, WeakTransport};
use crate::context::CallContext;
use crate::error::{HandlerExists, HandlerId};
use crate::request::intercept::{Intercepted, Interceptor};
use crate::tell::received::Outcome;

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
        let _ = self.0.handlers.serving.set(());
    }

    /// Returns a handle to pass to a declaration in place of the node. What is sent through it carries `context`.
    pub fn with_context(&self, context: &CallContext) -> WeakTransport {
        self.downgrade().with_context(context)
    }

    /// Runs `hook` around each handler of this node, for authorisation, logging and limits. Only the inbox of
    /// [`on_gossip`](Self::on_gossip) is exempt, which a membership adapter takes.
    ///
    /// The handler runs while the hook awaits [`proceed`](Intercepted::proceed). If the hook returns or panics before it
    /// proceeds, the request is refused: the caller gets [`CallError::Refused`](crate::CallError::Refused) with the hook's error,
    /// and a tell comes back as a dead letter. If it returns while the handler runs, as after a timeout, that is cancelled. If the
    /// caller cancels or its deadline passes, `proceed` fails with `cancelled`; a hook that has not proceeded is dropped.
    ///
    /// Set it before the handlers that it guards. With [`defer_serving`](crate::ConfigBuilder::defer_serving), that order
    /// matters only for gossip.
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// node.intercept_incoming(|request| async move {
    ///     if request.name().starts_with("admin/") && request.context().get("token") != Some("secret") {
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
        self.0.handlers.incoming.set(HandlerId::IncomingInterceptor, Interceptor::new(hook))
    }

    /// Like [`intercept_incoming`](Self::intercept_incoming), around each call that this node makes, and around the opening of each
    /// subscription and stream. That includes the hook's own calls. Tells and gossip are queued without waiting, and do not pass it.
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// node.intercept_outgoing(|mut request| async move {
    ///     request.set("token", "secret")?;
    ///     let _ = request.proceed().await;
    ///     Ok::<_, cluster_quic::ContextTooLarge>(())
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
        self.0.handlers.outgoing.set(HandlerId::OutgoingInterceptor, Interceptor::new(hook))
    }

    pub(crate) fn remove_dead_letter_hook(&self) -> bool {
        self.0.registry.dead_letters.hook.remove()
    }
}

impl WeakTransport {
    /// See [`ClusterTransport::with_context`]. It replaces this handle's context, and [`upgrade`](Self::upgrade) leaves it behind.
    #[must_use]
    pub fn with_context(&self, context: &CallContext) -> Self {
        Self(self.0.clone(), self.1.clone(), context.clone())
    }
}
