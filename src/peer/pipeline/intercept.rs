//! Interceptors: the user's hooks around all of a node's handlers, and around its calls.

use std::fmt;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::nesting;
use super::table::{Registration, RequestKind};
use crate::error::{CallError, ContextTooLarge, HandlerId};
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::util::tasks::{BoxFuture, catch_panic, until};
use crate::util::text::error_text;

/// While so many hooks run on after their requests, new requests wait. No permit limits those hooks any more.
const MAX_LINGERING: usize = 16_384;

/// The return type of a tell handler, a byte stream's handler or an interceptor: `()` or a `Result`.
///
/// If a handler returns an error, this node logs it. For a tell, the sender also reports the tell as lost.
pub trait Outcome {
    /// The error's text; `None` if all went well.
    fn error(self) -> Option<String>;
}

impl Outcome for () {
    fn error(self) -> Option<String> {
        None
    }
}

impl<E: fmt::Display> Outcome for Result<(), E> {
    fn error(self) -> Option<String> {
        self.err().map(error_text)
    }
}

/// How a request has failed, as an interceptor and the metrics see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Failure(&'static str);

impl Failure {
    pub(crate) const APPLICATION: Self = Self("application");
    pub(crate) const CANCELLED: Self = Self("cancelled");
    pub(crate) const FAILED: Self = Self("failed");

    /// `application` if a typed handler has returned an error, or else a [`CallError::kind`].
    pub fn kind(self) -> &'static str {
        self.0
    }

    pub(super) fn of<T>(
        result: &Result<T, CallError>,
        outcome: fn(&T) -> Result<(), Self>,
    ) -> Result<(), Self> {
        outcome(result.as_ref()?)
    }
}

impl From<&CallError> for Failure {
    fn from(error: &CallError) -> Self {
        Self(error.kind())
    }
}

/// A request as an interceptor sees it; see [`intercept_incoming`](crate::ClusterTransport::intercept_incoming).
#[must_use = "the request is refused unless you `proceed`"]
pub struct Intercepted {
    name: Box<str>,
    kind: RequestKind,
    registration: Option<Registration>,
    peer: Peer,
    context: CallContext,
    proceed: oneshot::Sender<Proceeding>,
}

type Proceeding = (CallContext, oneshot::Sender<Result<(), Failure>>);

impl Intercepted {
    /// The name of the declaration, call or byte stream, or a tell's target path, as the sender has spelled it.
    ///
    /// Several names can lead to the same handler: the stream handler for `dump` also gets `dump/` and `dump/17`. So base an
    /// access check on [`handler`](Self::handler) instead.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The handler that runs if you proceed, with the name under which it was set. `None` for an outgoing request.
    pub fn handler(&self) -> Option<HandlerId<'_>> {
        self.registration.as_ref().map(Registration::id)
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

    /// Sets a value in the context that the handler gets, such as a token, or the user that a token has authenticated.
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

    /// Lets the request proceed, and waits until it has completed. The caller gets the result at that moment, without waiting
    /// for the rest of the interceptor.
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

pub(crate) struct Interceptor {
    hook: Box<dyn Fn(Intercepted) -> Hooked + Send + Sync>,
    /// How many hooks run on after their requests.
    lingering: watch::Sender<usize>,
}

/// Returns the hook's error, if any.
type Hooked = BoxFuture<'static, Option<String>>;

/// The request that a hook is asked about.
pub(super) struct Subject<'a> {
    pub(super) kind: RequestKind,
    pub(super) name: &'a str,
    pub(super) peer: &'a Peer,
    pub(super) registration: Option<Registration>,
}

impl Interceptor {
    pub(crate) fn new<F, R>(hook: F) -> Self
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let hook = Arc::new(hook);
        let hook = Box::new(move |request| -> Hooked {
            let hook = Arc::clone(&hook);
            Box::pin(async move {
                let error = catch_panic(|| async { hook(request).await.error() }).await;
                error.unwrap_or_else(|| Some("the interceptor panicked".into()))
            })
        });
        Self { hook, lingering: watch::Sender::new(0) }
    }

    /// Runs `work` when the hook proceeds, with the context as the hook has left it. If the hook returns before `work` does,
    /// that is dropped if it is `cancellable`, and otherwise decides the result.
    ///
    /// `outgoing` has the time by which the hook must proceed, and in how many others it is nested.
    pub(super) async fn around<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        Subject { kind, name, peer, registration }: Subject<'_>,
        context: CallContext,
        outgoing: Option<(Instant, u8)>,
        cancellable: bool,
        work: impl FnOnce(CallContext) -> F,
        outcome: fn(&T) -> Result<(), Failure>,
    ) -> Result<T, CallError> {
        let text = |error: Option<String>| error.unwrap_or("the interceptor returned early".into());
        let agreed = async {
            // A hook's own request must not wait for hooks to end.
            let is_nested = outgoing.is_some_and(|(_, hooks)| hooks > 0);
            if !is_nested && *self.lingering.borrow() >= MAX_LINGERING {
                let _ = self.lingering.subscribe().wait_for(|hooks| *hooks < MAX_LINGERING).await;
            }
            let ((proceed, proceeding), name, peer) =
                (oneshot::channel(), name.into(), peer.clone());
            let mut hook =
                (self.hook)(Intercepted { name, kind, registration, peer, context, proceed });
            if let Some((_, hooks)) = outgoing {
                hook = Box::pin(nesting::in_hook(hooks, hook));
            }
            tokio::select! {
                biased;
                error = &mut hook => Err(CallError::Refused(text(error))),
                Ok(proceeding) = proceeding => Ok((hook, proceeding)),
            }
        };
        let agreed = until(outgoing.map(|(by, _)| by), pin!(agreed)).await;
        let (hook, (context, done)) = agreed.unwrap_or(Err(CallError::Expired))?;
        let (runtime, lingering) = (&peer.0.node.application, &self.lingering);
        let mut rest = Rest { hook: Some(hook), runtime, lingering };
        let result = {
            let mut work = pin!(work(context));
            tokio::select! {
                biased;
                result = &mut work => result,
                error = rest.finish() => match cancellable {
                    true => return Err(CallError::Failed(text(error))),
                    false => work.await,
                },
            }
        };
        let _ = done.send(Failure::of(&result, outcome));
        tokio::select! {
            biased;
            _ = rest.finish() => {}
            // Tells wait for a slow hook, which is backpressure. Other requests have a caller who waits.
            () = ready(()), if kind != RequestKind::Tell => {}
        }
        result
    }
}

/// A hook that has proceeded. If this is dropped, the hook still runs to its end.
struct Rest<'a> {
    hook: Option<Hooked>,
    runtime: &'a Handle,
    lingering: &'a watch::Sender<usize>,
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
            let lingering = self.lingering.clone();
            lingering.send_modify(|hooks| *hooks += 1);
            self.runtime.spawn(async move {
                hook.await;
                lingering.send_modify(|hooks| *hooks -= 1);
            });
        }
    }
}
