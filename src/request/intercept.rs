//! Interceptors: the user's hooks around all of a node's handlers, and around its calls.

use std::fmt;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::context::CallContext;
use crate::error::{CallError, ContextTooLarge};
use crate::peer::Peer;
use crate::peer::dyn_link::BoxFuture;
use crate::tell::handler::finish;
use crate::tell::received::Outcome;

/// What an [`Intercepted`] request is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RequestKind {
    /// A call of a [`Method`](crate::Method), or a raw one.
    Call,
    /// A subscription to a [`Feed`](crate::Feed).
    Feed,
    /// An [`Upload`](crate::Upload) or a [`Duplex`](crate::Duplex).
    TypedStream,
    /// A [`ByteStream`](crate::ByteStream).
    ByteStream,
    /// A message of a [`Topic`](crate::Topic), or a raw tell. Only incoming ones are intercepted.
    Tell,
    /// A message of a [`GossipTopic`](crate::GossipTopic). Only incoming ones are intercepted. Gossip never waits, so it is dropped
    /// unless the interceptor proceeds at once.
    Gossip,
}

/// How a request has failed, as an interceptor and the metrics see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub(crate) &'static str);

impl Failure {
    pub(crate) const APPLICATION: Self = Self("application");
    pub(crate) const CANCELLED: Self = Self("cancelled");
    pub(crate) const DEADLINE: Self = Self("deadline_passed");
    pub(crate) const FAILED: Self = Self("failed");
    pub(crate) const NO_HANDLER: Self = Self("no_handler");
    pub(crate) const REFUSED: Self = Self("refused");
    pub(crate) const SHUTTING_DOWN: Self = Self("shutting_down");
    pub(crate) const TOO_MANY: Self = Self("too_many");
    pub(crate) const UNDECODABLE: Self = Self("undecodable");

    /// `application` if a typed handler has returned an error, or else a [`CallError::kind`].
    pub fn kind(self) -> &'static str {
        self.0
    }
}

impl From<&CallError> for Failure {
    fn from(error: &CallError) -> Self {
        Self(error.kind())
    }
}

/// A request in the hands of an interceptor; see [`intercept_incoming`](crate::ClusterTransport::intercept_incoming).
#[must_use = "the request is refused unless you `proceed`"]
pub struct Intercepted {
    name: Box<str>,
    kind: RequestKind,
    peer: Peer,
    context: CallContext,
    proceed: oneshot::Sender<Proceeding>,
}

type Proceeding = (CallContext, oneshot::Sender<Result<(), Failure>>);

impl Intercepted {
    /// The name of the declaration, call or byte stream, or a tell's target path.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What kind of request it is.
    pub fn kind(&self) -> RequestKind {
        self.kind
    }

    /// The other node, with its [identity](Peer::identity): the caller of an incoming request, or the callee of an outgoing one.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The request's values and deadline.
    pub fn context(&self) -> &CallContext {
        &self.context
    }

    /// Sets a value in the context that the handler gets, such as a token, or the user whom a token stands for.
    ///
    /// # Errors
    /// [`ContextTooLarge`]: the context stays as it was.
    pub fn set(
        &mut self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), ContextTooLarge> {
        self.context = self.context.clone().with(name, value)?;
        Ok(())
    }

    /// Lets the request go on, and waits for its end. The caller gets the result without waiting for the rest of the interceptor.
    ///
    /// # Errors
    /// How the request has failed.
    pub async fn proceed(self) -> Result<(), Failure> {
        let (done, outcome) = oneshot::channel();
        let _ = self.proceed.send((self.context, done));
        outcome.await.unwrap_or(Err(Failure::CANCELLED))
    }
}

impl fmt::Debug for Intercepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Intercepted({:?} {:?}, {})", self.kind, self.name, self.peer.address())
    }
}

/// Its future returns the hook's error, if any.
pub(crate) struct Interceptor(Box<dyn Fn(Intercepted) -> Hooked + Send + Sync>);

type Hooked = BoxFuture<'static, Option<String>>;

/// The interceptor has returned before the request's end, with this text.
pub(crate) enum Stopped {
    /// The request has not begun.
    Refused(String),
    Abandoned(String),
}

impl From<Stopped> for CallError {
    fn from(stopped: Stopped) -> Self {
        match stopped {
            Stopped::Refused(text) => Self::Refused(text),
            Stopped::Abandoned(text) => Self::Failed(text),
        }
    }
}

impl Interceptor {
    pub(crate) fn new<F, R>(hook: F) -> Self
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let hook = Arc::new(hook);
        Self(Box::new(move |request| {
            let hook = Arc::clone(&hook);
            Box::pin(async move {
                let error = finish(|| async { hook(request).await.error() }).await;
                error.unwrap_or_else(|| Some("the interceptor panicked".into()))
            })
        }))
    }

    /// Runs `work` when the hook proceeds, with the context as the hook has left it.
    pub(crate) async fn around<F: Future>(
        &self,
        (kind, name): (RequestKind, &str),
        peer: &Peer,
        context: CallContext,
        work: impl FnOnce(CallContext) -> F,
        outcome: impl FnOnce(&F::Output) -> Result<(), Failure>,
    ) -> Result<F::Output, Stopped> {
        let (proceed, proceeding) = oneshot::channel();
        let request = Intercepted { name: name.into(), kind, peer: peer.clone(), context, proceed };
        let mut hook = (self.0)(request);
        let text = |error: Option<String>| error.unwrap_or("the interceptor returned early".into());
        let (context, done) = tokio::select! {
            biased;
            error = &mut hook => return Err(Stopped::Refused(text(error))),
            Ok(proceeding) = proceeding => proceeding,
        };
        let mut rest = Rest { hook: Some(hook), runtime: &peer.0.node.runtime };
        let result = {
            let mut work = pin!(work(context));
            tokio::select! {
                biased;
                result = &mut work => result,
                error = rest.finish() => return Err(Stopped::Abandoned(text(error))),
            }
        };
        let _ = done.send(outcome(&result));
        tokio::select! {
            biased;
            _ = rest.finish() => {}
            // Tells wait for a slow hook, which is backpressure. Other requests have a caller who waits.
            () = ready(()), if kind != RequestKind::Tell => {}
        }
        Ok(result)
    }
}

/// A hook that has proceeded. If this is dropped, the hook still runs to its end, and holds up nothing.
struct Rest<'a> {
    hook: Option<Hooked>,
    runtime: &'a Handle,
}

impl Rest<'_> {
    /// Cancel-safe.
    async fn finish(&mut self) -> Option<String> {
        let error = self.hook.as_mut()?.await;
        self.hook = None;
        error
    }
}

impl Drop for Rest<'_> {
    fn drop(&mut self) {
        if let Some(hook) = self.hook.take() {
            self.runtime.spawn(hook);
        }
    }
}

/// Runs `work` within the interceptor, if there is one.
pub(crate) async fn intercept<F: Future>(
    interceptor: Option<Arc<Interceptor>>,
    request: (RequestKind, &str),
    peer: &Peer,
    context: CallContext,
    work: impl FnOnce(CallContext) -> F,
    outcome: impl FnOnce(&F::Output) -> Result<(), Failure>,
) -> Result<F::Output, Stopped> {
    match interceptor {
        None => Ok(work(context).await),
        // Boxed, to keep the future of other requests small.
        Some(hook) => Box::pin(hook.around(request, peer, context, work, outcome)).await,
    }
}
