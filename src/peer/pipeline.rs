//! The steps around every request: the deferred start, the handler's lookup, the metrics, the deadline and the
//! interceptor.
//!
//! [`Pipeline::serve`] takes an incoming request through them, and [`Outgoing::send`] an outgoing one. Each kind of request only
//! supplies its table of handlers, and turns the resulting [`CallError`] into its own wire format. A call waits for its
//! method's limit in between, so it takes the steps one by one.

mod gate;
pub(crate) mod intercept;
pub(crate) mod nesting;
pub(crate) mod stats;
pub(crate) mod table;

use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use futures_util::future::Either;
use tokio::sync::SetOnce;

use self::gate::Changed;
use self::intercept::{Failure, Interceptor, Subject};
use self::stats::{Measured, MethodStats, Side};
use self::table::{Entry, RequestKind, Slot};
use crate::admission::DEFAULT_TIMEOUT;
use crate::admission::transfers::Transfers;
use crate::error::CallError;
use crate::node_state::NodeState;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::util::tasks::{after, has_passed, until};
use crate::wire::bidi::{MAX_DEPTH, Tier};

pub(crate) const PANICKED: &str = "the handler panicked";

/// What all requests of a node share.
#[derive(Default)]
pub(crate) struct Pipeline {
    /// Set when tells, calls and streams may go to their handlers.
    pub(crate) serving: SetOnce<()>,
    pub(crate) incoming: Slot<Interceptor>,
    pub(crate) outgoing: Slot<Interceptor>,
    pub(crate) stats: MethodStats,
    /// The large messages of incoming calls.
    pub(crate) requests: Arc<Transfers>,
    pub(crate) responses: Arc<Transfers>,
    changes: Arc<AtomicU64>,
}

/// Lets tells share one lookup. It expires when the incoming interceptor or a handler of tells changes.
pub(crate) struct Pass {
    changes: Arc<AtomicU64>,
    issued: u64,
}

impl Pass {
    #[inline]
    pub(crate) fn is_valid(&self) -> bool {
        self.changes.load(Ordering::Acquire) == self.issued
    }
}

impl Pipeline {
    /// Get this before the lookup that it is for.
    pub(crate) fn pass(&self) -> Pass {
        Pass { changes: Arc::clone(&self.changes), issued: self.changes.load(Ordering::Acquire) }
    }

    /// Call this after the change.
    pub(crate) fn expire_passes(&self) {
        self.changes.fetch_add(1, Ordering::AcqRel);
    }

    /// Waits for a deferred start. Fails if the node shuts down first.
    pub(crate) async fn started(&self, node: &NodeState) -> Result<(), CallError> {
        if self.serving.initialized() {
            return Ok(());
        }
        // Boxed, to keep the future of every call small.
        Box::pin(async {
            tokio::select! {
                biased;
                _ = self.serving.wait() => Ok(()),
                () = node.shutting_down() => Err(CallError::ShuttingDown),
            }
        })
        .await
    }

    /// Counts a request that is turned away before its handler is looked up.
    pub(crate) fn reject(&self, error: CallError) -> CallError {
        self.stats.begin(Side::Server, None).end(Err(Failure::from(&error)));
        error
    }

    /// Serves the request `name` with the handler that `lookup` finds. `from` has the request's context.
    ///
    /// `run` calls the handler, and may panic. `outcome` tells the application's errors from its other results.
    pub(crate) async fn serve<H, T, F: Future<Output = Result<T, CallError>>>(
        &self,
        (kind, name): (RequestKind, &str),
        from: Peer,
        mut lookup: impl FnMut() -> Option<Arc<Entry<H>>>,
        run: impl FnOnce(Arc<Entry<H>>, Peer) -> F,
        outcome: fn(&T) -> Result<(), Failure>,
    ) -> Result<T, CallError> {
        let deadline = from.context().deadline();
        if kind != RequestKind::Gossip && !self.serving.initialized() {
            let started = until(deadline, pin!(self.started(&from.core.node))).await;
            started.unwrap_or(Err(CallError::Expired)).map_err(|error| self.reject(error))?;
        }
        let entry = lookup();
        let mut measured = self.measure(kind, name, entry.as_deref());
        let served = pin!(async {
            self.handle(name, from, entry.ok_or(CallError::NoHandler)?, lookup, run, outcome).await
        });
        let result = until(deadline, served).await.unwrap_or(Err(CallError::DeadlinePassed));
        measured.end(Failure::of(&result, outcome));
        result
    }

    /// Counts an incoming request under the name of its handler, or of its gRPC method.
    pub(crate) fn measure<H>(
        &self,
        kind: RequestKind,
        name: &str,
        entry: Option<&Entry<H>>,
    ) -> Measured {
        match entry.map(|entry| &entry.registration) {
            Some(handler) if handler.kind == RequestKind::Grpc => self.stats.begin_grpc(name),
            handler => self.stats.begin(Side::serving(kind), handler.and_then(|one| one.name())),
        }
    }

    /// The last steps of [`serve`](Self::serve): the interceptor and the handler.
    pub(crate) async fn handle<H, T, F: Future<Output = Result<T, CallError>>>(
        &self,
        name: &str,
        from: Peer,
        entry: Arc<Entry<H>>,
        lookup: impl FnMut() -> Option<Arc<Entry<H>>>,
        run: impl FnOnce(Arc<Entry<H>>, Peer) -> F,
        outcome: fn(&T) -> Result<(), Failure>,
    ) -> Result<T, CallError> {
        let hook = self.incoming.get();
        match hook {
            None => start(run, entry, from).await,
            Some(_) => {
                let unstarted = &mut Some((run, from));
                Box::pin(self.intercept(hook, name, unstarted, entry, lookup, outcome)).await
            }
        }
    }

    /// Starts a handler when the interceptor proceeds. If either is replaced while the interceptor waits, that is repeated. So
    /// the handler that starts is one that the present interceptor has agreed to.
    async fn intercept<H, T, F: Future<Output = Result<T, CallError>>>(
        &self,
        mut present: Option<Arc<Interceptor>>,
        name: &str,
        unstarted: &mut Option<(impl FnOnce(Arc<Entry<H>>, Peer) -> F, Peer)>,
        mut entry: Arc<Entry<H>>,
        mut lookup: impl FnMut() -> Option<Arc<Entry<H>>>,
        outcome: fn(&T) -> Result<(), Failure>,
    ) -> Result<T, CallError> {
        while let Some((hook, (_, from))) = present.zip(unstarted.as_ref()) {
            let known = entry.registration.name.clone().filter(|known| **known == *name);
            let name = known.unwrap_or_else(|| name.into());
            let subject = Subject::incoming(&entry.registration, name, from.clone());
            let cancellable = entry.cancellable;
            let mut is_stale = false;
            let mut proceed = |changed: Changed| {
                let agreed = std::mem::replace(&mut entry, lookup().ok_or(CallError::NoHandler)?);
                is_stale = self.incoming.has_replaced(&hook) || !Arc::ptr_eq(&agreed, &entry);
                let (run, mut from) =
                    unstarted.take_if(|_| !is_stale).ok_or(CallError::Cancelled)?;
                if let Some(changed) = changed {
                    from = from.with_received(*changed);
                }
                Ok(start(run, agreed, from))
            };
            let work = |changed| or_fail(proceed(changed));
            let result = hook.around(&subject, None, cancellable, work, outcome).await;
            if !is_stale {
                return result;
            }
            present = self.incoming.get();
        }
        let (run, from) = unstarted.take().ok_or(CallError::Cancelled)?;
        start(run, entry, from).await
    }
}

/// Calls a handler unless the deadline has passed, and turns its panics into errors.
///
/// This is no `async fn`, which would keep its large arguments in the future of every request.
fn start<E, T, F: Future<Output = Result<T, CallError>>>(
    run: impl FnOnce(E, Peer) -> F,
    entry: E,
    from: Peer,
) -> impl Future<Output = Result<T, CallError>> {
    let failed = |_panic| CallError::Failed(PANICKED.into());
    let running = match has_passed(from.context().deadline()) {
        true => Err(CallError::Expired),
        false => catch_unwind(AssertUnwindSafe(|| run(entry, from))).map_err(failed),
    };
    AssertUnwindSafe(or_fail(running)).catch_unwind().map(move |ended| ended.map_err(failed)?)
}

/// Awaits a step that may have failed to begin.
fn or_fail<T, F: Future<Output = Result<T, CallError>>>(
    step: Result<F, CallError>,
) -> impl Future<Output = Result<T, CallError>> {
    match step {
        Ok(step) => Either::Left(step),
        Err(error) => Either::Right(ready(Err(error))),
    }
}

/// A call, or the opening of a stream or subscription, that this node makes.
pub(crate) struct Outgoing<'a> {
    pub(crate) kind: RequestKind,
    pub(crate) name: &'a str,
    /// Whether `name` is that of a declaration, and so may be a label of the metrics.
    pub(crate) declared: bool,
    pub(crate) peer: &'a Peer,
    pub(crate) context: CallContext,
    /// `None` if it is nested too deep.
    pub(crate) tier: Option<Tier>,
    /// In how many outgoing interceptors it was made.
    pub(crate) hooks: u8,
}

/// The last steps before a request is sent.
fn check(peer: &Peer, context: &CallContext, tier: Tier) -> Result<(), CallError> {
    // A node that drains refuses new requests from itself too, unless a handler makes them.
    let own = peer.core.node.parent.as_ref();
    if tier == Tier::OUTERMOST && own.is_some_and(|own| !own.is_running()) {
        return Err(CallError::ShuttingDown);
    }
    if has_passed(context.deadline()) { Err(CallError::Expired) } else { Ok(()) }
}

impl Outgoing<'_> {
    /// The request's tier and the node's pipeline, if no step would delay or refuse it. After `None`, use [`send`](Self::send).
    pub(crate) fn unhindered(&self) -> Option<(Tier, Arc<Pipeline>)> {
        let pipeline =
            self.peer.core.pipeline.upgrade().filter(|steps| !steps.outgoing.is_set())?;
        let tier = self.tier.filter(|_| self.hooks.max(nesting::hooks()) < MAX_DEPTH)?;
        check(self.peer, &self.context, tier).ok()?;
        Some((tier, pipeline))
    }

    /// Counts a request that does not pass [`send`](Self::send).
    pub(crate) fn measure(&self, pipeline: &Pipeline) -> Measured {
        pipeline.stats.begin(Side::Client, self.declared.then_some(self.name))
    }

    /// Runs `work`, which must keep the deadline itself, because its error says how far it got. The request stays in the
    /// metrics until the caller ends the [`Measured`].
    ///
    /// This is no `async fn`, which would hold its arguments twice.
    pub(crate) fn send<T, F: Future<Output = Result<T, CallError>>>(
        self,
        work: impl FnOnce(CallContext, Tier) -> F,
        outcome: fn(&T) -> Result<(), Failure>,
    ) -> impl Future<Output = Result<(T, Measured), CallError>> {
        let Self { kind, name, declared, peer, context, tier, hooks } = self;
        let context = context.outgoing();
        async move {
            let begin = |pipeline: Arc<Pipeline>| {
                (
                    pipeline.stats.begin(Side::Client, declared.then_some(name)),
                    pipeline.outgoing.get(),
                )
            };
            let (mut measured, hook) = peer.core.pipeline.upgrade().map(begin).unwrap_or_default();
            let hooks = hooks.max(nesting::hooks());
            let start = |context: CallContext, tier| {
                or_fail(check(peer, &context, tier).map(|()| work(context, tier)))
            };
            let result = match (tier.filter(|_| hooks < MAX_DEPTH), hook) {
                (None, _) => Err(CallError::TooDeep),
                (Some(tier), None) => start(context, tier).await,
                (Some(tier), Some(hook)) => {
                    let by = context.deadline().unwrap_or_else(|| after(DEFAULT_TIMEOUT));
                    let subject = Subject::outgoing(kind, name, peer, context);
                    let work = |changed: Changed| {
                        start(
                            changed.map_or_else(|| subject.context().clone(), |changed| *changed),
                            tier,
                        )
                    };
                    hook.around(&subject, Some((by, hooks)), true, work, outcome).await
                }
            };
            measured.end_if_failed(&result, outcome);
            result.map(|value| (value, measured))
        }
    }
}
