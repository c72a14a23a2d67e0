//! Interceptors: the user's hooks around all of a node's handlers, and around its calls.

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::gate::{Changed, Gate};
use super::nesting;
use super::table::{Registration, RequestKind};
use crate::error::{CallError, ContextTooLarge, HandlerId};
use crate::node_state::decisions::log_decision;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::util::tasks::{BoxFuture, until};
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

    pub(crate) fn of<T>(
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
    subject: Arc<Subject>,
    changed: Changed,
}

impl Intercepted {
    /// The name of the declaration, call or byte stream, or a tell's target path, as the sender has spelled it.
    ///
    /// Several names can lead to the same handler: the stream handler for `dump` also gets `dump/` and `dump/17`. So base an
    /// access check on [`handler`](Self::handler) instead.
    pub fn name(&self) -> &str {
        &self.subject.name
    }

    /// The handler that runs if you proceed, with the name under which it was set. `None` for an outgoing request.
    pub fn handler(&self) -> Option<HandlerId<'_>> {
        self.subject.registration.as_ref().map(Registration::id)
    }

    /// What kind of request it is.
    pub fn kind(&self) -> RequestKind {
        self.subject.kind
    }

    /// The other node, with its [identity](Peer::identity): the caller of an incoming request, or the callee of an outgoing one.
    pub fn peer(&self) -> &Peer {
        &self.subject.peer
    }

    /// The request's values and deadline.
    pub fn context(&self) -> &CallContext {
        self.changed.as_deref().unwrap_or(self.subject.context())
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
        self.changed = Some(Box::new(self.context().clone().with(name, value)?));
        Ok(())
    }

    /// Lets the request proceed, and waits until it has completed. The caller gets the result at that moment, without waiting
    /// for the rest of the interceptor.
    ///
    /// # Errors
    /// How the request has failed.
    pub async fn proceed(mut self) -> Result<(), Failure> {
        poll_fn(|cx| self.subject.gate.poll_outcome(cx, &mut self.changed)).await
    }
}

impl fmt::Debug for Intercepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Intercepted({:?} {:?}, {})", self.kind(), self.name(), self.peer().address())
    }
}

/// The request that a hook is asked about.
pub(crate) struct Subject {
    kind: RequestKind,
    name: Arc<str>,
    peer: Peer,
    registration: Option<Registration>,
    /// Of an outgoing request. That of an incoming one is in `peer`.
    context: Option<CallContext>,
    gate: Gate<Result<(), Failure>>,
}

impl Subject {
    pub(crate) fn incoming(handler: &Registration, name: Arc<str>, from: Peer) -> Arc<Self> {
        let registration = Some(handler.clone());
        Arc::new(Self {
            kind: handler.kind,
            name,
            peer: from,
            registration,
            context: None,
            gate: Gate::new(),
        })
    }

    pub(super) fn outgoing(
        kind: RequestKind,
        name: &str,
        to: &Peer,
        context: CallContext,
    ) -> Arc<Self> {
        let (name, peer, context) = (name.into(), to.clone(), Some(context));
        Arc::new(Self { kind, name, peer, registration: None, context, gate: Gate::new() })
    }

    /// Lets it stand for the next tell, if that has the same `context` and the hook has let go of it.
    pub(crate) fn reuse(this: &mut Arc<Self>, context: &CallContext) -> bool {
        let free = Arc::get_mut(this).filter(|subject| subject.context().has_same_values(context));
        free.map(|subject| subject.gate = Gate::new()).is_some()
    }

    pub(super) fn context(&self) -> &CallContext {
        self.context.as_ref().unwrap_or(self.peer.context())
    }
}

pub(crate) struct Interceptor {
    hook: Box<dyn Fn(Intercepted) -> Hooked + Send + Sync>,
    lingering: Arc<Lingering>,
}

/// Returns the hook's error, if any.
type Hooked = BoxFuture<'static, Option<String>>;

/// Counts the hooks that run on after their requests.
#[derive(Default)]
struct Lingering {
    hooks: AtomicUsize,
    ended: Notify,
}

impl Lingering {
    fn is_full(&self) -> bool {
        self.hooks.load(Ordering::SeqCst) >= MAX_LINGERING
    }

    async fn has_room(&self) {
        loop {
            let ended = self.ended.notified();
            if !self.is_full() {
                return;
            }
            ended.await;
        }
    }
}

impl Interceptor {
    pub(crate) fn new<F, R>(hook: F) -> Self
    where
        F: Fn(Intercepted) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let hook = Box::new(move |request| hook(request).map(Outcome::error).boxed());
        Self { hook, lingering: Arc::default() }
    }

    /// Runs `work` when the hook proceeds, with the context if the hook has changed it. If the hook returns before `work` does,
    /// that is dropped if it is `cancellable`, and otherwise decides the result.
    ///
    /// `outgoing` has the time by which the hook must proceed, and in how many others it is nested.
    pub(crate) async fn around<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        subject: &Arc<Subject>,
        outgoing: Option<(Instant, u8)>,
        cancellable: bool,
        work: impl FnOnce(Changed) -> F,
        outcome: fn(&T) -> Result<(), Failure>,
    ) -> Result<T, CallError> {
        let (by, outer_hooks) = outgoing.unzip();
        // A hook's own request must not wait for hooks to end.
        if self.lingering.is_full() && outer_hooks.unwrap_or(0) == 0 {
            log_decision!(
                peer = %subject.peer.address(),
                name = &*subject.name,
                state = format_args!("{MAX_LINGERING} hooks still run after their requests"),
                "a request waits for the interceptor"
            );
            rarely_until(by, self.lingering.has_room()).await?;
        }
        let request = Intercepted { subject: Arc::clone(subject), changed: None };
        let future = guarded(outer_hooks, || (self.hook)(request)).map_err(CallError::Refused)?;
        let hook = Hook { future: Some(future), outer_hooks };
        let mut running =
            Running { hook, subject, lingering: &self.lingering, stage: Stage::Asked };
        let changed = match poll_fn(|cx| Poll::Ready(running.poll_proceed(cx))).await? {
            Poll::Ready(changed) => changed,
            Poll::Pending => rarely_until(by, poll_fn(|cx| running.poll_proceed(cx))).await??,
        };
        let result = {
            let mut work = pin!(work(changed));
            poll_fn(|cx| match work.as_mut().poll(cx) {
                Poll::Ready(result) => Poll::Ready(Ok(result)),
                Poll::Pending => match running.hook.poll(cx) {
                    Poll::Ready(error) if cancellable => {
                        Poll::Ready(Err(CallError::Failed(explain(error))))
                    }
                    _ => Poll::Pending,
                },
            })
            .await?
        };
        let outcome = Failure::of(&result, outcome);
        poll_fn(|cx| running.poll_end(cx, outcome)).await;
        result
    }
}

/// A wait that few requests need. It is boxed, to keep its timer out of the future of every request.
fn rarely_until<F: Future>(
    deadline: Option<Instant>,
    wait: F,
) -> impl Future<Output = Result<F::Output, CallError>> {
    Box::pin(async move { until(deadline, pin!(wait)).await.ok_or(CallError::Expired) })
}

/// Why a hook has ended before its request.
fn explain(error: Option<String>) -> String {
    error.unwrap_or_else(|| "the interceptor returned early".into())
}

/// Runs a step of the user's hook. That of an outgoing request is nested in so many `outer_hooks`.
#[inline]
fn guarded<T>(outer_hooks: Option<u8>, step: impl FnOnce() -> T) -> Result<T, String> {
    let step = AssertUnwindSafe(|| match outer_hooks {
        Some(outer) => nesting::in_hook(outer, step),
        None => step(),
    });
    catch_unwind(step).map_err(|_| "the interceptor panicked".into())
}

struct Hook {
    /// `None` once it has ended.
    future: Option<Hooked>,
    outer_hooks: Option<u8>,
}

impl Hook {
    /// Ready with its error, if any.
    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<String>> {
        let Some(future) = &mut self.future else { return Poll::Ready(None) };
        let error = match guarded(self.outer_hooks, || future.as_mut().poll(cx)) {
            Ok(polled) => ready!(polled),
            Err(panicked) => Some(panicked),
        };
        self.future = None;
        Poll::Ready(error)
    }
}

/// A hook beside its request. If this is dropped after the hook has proceeded, the hook still runs to its end.
struct Running<'a> {
    hook: Hook,
    subject: &'a Subject,
    lingering: &'a Arc<Lingering>,
    stage: Stage,
}

#[derive(PartialEq)]
enum Stage {
    Asked,
    Proceeding,
    /// The hook was told the outcome.
    Ended,
}

impl Running<'_> {
    #[inline]
    fn poll_proceed(&mut self, cx: &mut Context<'_>) -> Poll<Result<Changed, CallError>> {
        if let Poll::Ready(error) = self.hook.poll(cx) {
            return Poll::Ready(Err(CallError::Refused(explain(error))));
        }
        let changed = ready!(self.subject.gate.poll_open(cx));
        self.stage = Stage::Proceeding;
        Poll::Ready(Ok(changed))
    }

    #[inline]
    fn poll_end(&mut self, cx: &mut Context<'_>, outcome: Result<(), Failure>) -> Poll<()> {
        if std::mem::replace(&mut self.stage, Stage::Ended) != Stage::Ended {
            self.subject.gate.end(outcome, Some(cx.waker()));
        }
        match self.hook.poll(cx) {
            // Tells wait for a slow hook, which is backpressure. Other requests have a caller who waits.
            Poll::Pending if self.subject.kind == RequestKind::Tell => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if self.stage != Stage::Ended {
            self.subject.gate.end(Err(Failure::CANCELLED), None);
        }
        if self.stage == Stage::Asked || self.hook.future.is_none() {
            return;
        }
        let mut hook = Hook { future: self.hook.future.take(), ..self.hook };
        let lingering = Arc::clone(self.lingering);
        lingering.hooks.fetch_add(1, Ordering::SeqCst);
        self.subject.peer.core.node.application.spawn(async move {
            poll_fn(|cx| hook.poll(cx)).await;
            lingering.hooks.fetch_sub(1, Ordering::SeqCst);
            lingering.ended.notify_waiters();
        });
    }
}
