//! Serves a call from the peer.
//!
//! All of it runs on the transport's runtime, except the interceptor and the handler. So the node goes on deciding, refusing and
//! cancelling while the application is busy.

use std::future::poll_fn;
use std::mem::take;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::handler::{CallHandler, Response};
use super::large::Large;
use super::response::send_response;
use super::trace;
use crate::admission::backstop::pausable;
use crate::admission::held::Held;
use crate::admission::incoming::{Admission, Unanswered};
use crate::admission::permits::Permit;
use crate::admission::request::{LargeRequest, Received};
use crate::admission::response::{Clearance, Throttle};
use crate::admission::transfers::Flow;
use crate::backend::{BackendLink, ReceiveHalf, SendHalf, Traffic};
use crate::config::Runtime;
use crate::error::{CallError, Limit};
use crate::messaging::rpc::messages::{receive, receive_message};
use crate::node_state::NodeState;
use crate::node_state::memory::SMALL_MESSAGE;
use crate::peer::Peer;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::peer::pipeline::{Pipeline, nesting};
use crate::util::logging::unfiltered_span;
use crate::util::tasks::{after, until};
use crate::wire::bidi::Tier;
use crate::wire::call::{
    CONTINUE, Header, LIST, Refusal, Request, read_header, read_request, refuse,
};
use crate::wire::context::MAX_CONTEXT;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

/// A call of one of the library's own methods has no payload to speak of, but may have a context.
const MAX_OWN_REQUEST_BYTES: usize = SMALL_MESSAGE + MAX_CONTEXT;

/// The connection and the handlers with which calls are served.
pub(crate) trait Callee: Clone + Send + Sync + 'static {
    type Link: BackendLink;

    fn negotiated(&self) -> &NegotiatedLink<Self::Link>;
    fn pipeline(&self) -> &Pipeline;
    /// Whether the application has set a handler for any call.
    fn has_handlers(&self) -> bool;
    fn handler(&self, name: &str) -> Option<Arc<Entry<CallHandler>>>;
}

/// Serves one call.
pub(crate) struct Server<'a, C> {
    pub(crate) callee: &'a C,
    pub(crate) tier: Tier,
}

/// Where a request comes from.
pub(super) enum Source<R> {
    /// It has so many bytes, which are still to be read.
    Stream(R, usize),
    Large(Box<Large<R>>),
    Read(Bytes),
}

/// A response, and its deadline if it is a handler's.
type Responded = (Held, Option<Instant>);

/// A call whose handler may run now.
struct Admitted {
    name: Arc<str>,
    /// The handler takes these when it starts.
    unstarted: Option<(Peer, Span)>,
    request: Received,
    tier: Tier,
    time_left: Duration,
    deadline: Instant,
    /// Of the peer's `max_calls`.
    permit: Permit,
    clearance: Clearance,
}

impl<R: ReceiveHalf> Source<R> {
    /// Whether it calls one of the library's own methods whose name `is_wanted`. Reads the request if that is short enough.
    async fn calls(&mut self, is_wanted: impl Fn(&str) -> bool, node: &NodeState) -> Option<bool> {
        if let Self::Stream(arriving, len @ ..=MAX_OWN_REQUEST_BYTES) = self {
            let message = receive_message(arriving, &[], *len, &node.buffers);
            *self = Self::Read(message.await.ok()?);
        }
        let Self::Read(message) = self else { return Some(false) };
        Some(read_request(message).is_some_and(|request| is_wanted(request.name)))
    }

    /// Gets rid of a refused request. Only the caller of a large one reads a response before it has sent everything.
    async fn discard(self) -> Option<()> {
        if let Self::Stream(mut arriving, mut left) = self {
            while left > 0 {
                left -= receive(&mut arriving, left.min(SMALL_MESSAGE)).await.ok()?.len();
            }
        }
        Some(())
    }
}

impl<L: BackendLink, C: Callee<Link = L>> Server<'_, C> {
    /// The request has `len` bytes, of which the caller holds most back if it `expects_continue`. If the caller cancels, or its
    /// deadline passes, drops the handler's future.
    pub(crate) async fn serve(
        &self,
        mut out: L::SendHalf,
        arriving: L::ReceiveHalf,
        len: usize,
        expects_continue: bool,
    ) {
        let NegotiatedLink { peer, link, .. } = self.callee.negotiated();
        if self.tier == Tier::Reserved {
            out.set_traffic(Traffic::ReservedCall);
        }
        let charge = peer.memory.admit_call(self.tier, len);
        let (proceed, permitted) = expects_continue.then(oneshot::channel).unzip();
        let source = if len > CHUNK {
            let monitor = link.monitor(&out, &arriving);
            Source::Large(Box::new(Large::new(arriving, len, monitor, proceed)))
        } else {
            // Only a large request may wait.
            proceed.map(|proceed| proceed.send(()));
            Source::Stream(arriving, len)
        };
        let mut interim = Interim { permitted, unsent: Bytes::new() };
        let response = tokio::select! {
            biased;
            // First, so that a cancelled call takes neither a permit nor a handler.
            _ = poll_fn(|cx| interim.write(cx, &mut out).poll_done(cx)) => return,
            response = self.respond(source, Instant::now(), charge.is_none()) => response,
        };
        // A malformed request gets an empty response, like one whose deadline has passed.
        let (response, deadline) = response.unwrap_or_default();
        let _ = send_response(&mut out, response, deadline, &peer.node).await;
    }

    pub(super) async fn respond(
        &self,
        mut source: Source<L::ReceiveHalf>,
        arrived: Instant,
        overloaded: bool,
    ) -> Option<Responded> {
        let Self { callee, tier } = *self;
        let (negotiated, pipeline) = (callee.negotiated(), callee.pipeline());
        let peer = &negotiated.peer;
        let starts_early = |name: &str| callee.handler(name).is_some_and(|it| !it.awaits_start);
        let has_started = pipeline.serving.initialized()
            || Box::pin(source.calls(starts_early, &peer.node)).await?
            || pipeline.started(&peer.node).await.is_ok();
        let is_open = has_started && peer.node.is_running();
        let may_serve = callee.has_handlers()
            || Box::pin(source.calls(|name| name == LIST, &peer.node)).await?;
        let rejected = match (is_open, may_serve) {
            (false, _) => Some(CallError::ShuttingDown),
            (true, false) => Some(CallError::NoHandler),
            (true, true) => overloaded.then_some(CallError::TooMany),
        };
        if let Some(refusal) = rejected.map(|error| reject(callee, error)) {
            // Such a node holds no requests, so it needs no memory for calls.
            Box::pin(source.discard()).await?;
            return Some((refusal, None));
        }
        let permit = peer.limits().incoming.permit(tier).await;
        let request = match source {
            Source::Read(message) => Received { message, memory: None, slot: None },
            Source::Stream(mut arriving, len) => {
                let memory = peer.memory.admit_request(tier, len).await;
                let message =
                    receive_message(&mut arriving, &[], len, &peer.node.buffers).await.ok()?;
                Received { message, memory, slot: None }
            }
            Source::Large(large) => match Box::pin(self.receive(large, arrived, &permit)).await? {
                Ok(request) => request,
                Err(refusal) => return Some(refusal),
            },
        };
        self.answer(request, arrived, permit).await
    }

    /// Reads a large request, or returns its refusal.
    async fn receive(
        &self,
        mut large: Box<Large<L::ReceiveHalf>>,
        arrived: Instant,
        permit: &Permit,
    ) -> Option<Result<Received, Responded>> {
        let (negotiated, pipeline) = (self.callee.negotiated(), self.callee.pipeline());
        let header = large.header().await?;
        let Header { name, time_left, priority } = read_header(&header)?;
        let entry = name.and_then(|name| self.callee.handler(name));
        let deadline = arrived.checked_add(time_left).unwrap_or_else(|| after(time_left));
        let method = name.unwrap_or_default();
        let admission = Admission { peer: &*negotiated.peer, method, deadline, priority };
        let limit = entry.as_ref().and_then(|entry| entry.limit.as_ref());
        let unanswered = match name.is_some_and(|name| name != LIST) && entry.is_none() {
            true => CallError::NoHandler.into(),
            false => {
                let of_name = negotiated.peer.limits().incoming.calls_of(method);
                let transfer = pipeline.requests.begin(
                    Flow::new(of_name.id, time_left),
                    large.unread(),
                    deadline,
                );
                let holder = of_name.requests(&negotiated.peer.memory);
                let request = LargeRequest { admission, tier: self.tier, limit, holder, transfer };
                match large.receive(&header, request, &negotiated.peer.node.buffers).await {
                    Ok(request) => return Some(Ok(request)),
                    Err(unanswered) => unanswered,
                }
            }
        };
        pipeline
            .measure(RequestKind::Call, method, entry.as_deref())
            .end(Err(unanswered.error().into()));
        Some(Err((encode(unanswered, permit)?, Some(deadline))))
    }

    /// Takes a request through its method's limit to its handler.
    async fn answer(
        &self,
        mut request: Received,
        arrived: Instant,
        permit: Permit,
    ) -> Option<Responded> {
        let Self { callee, tier } = *self;
        let negotiated = callee.negotiated();
        let peer = &negotiated.peer;
        let Request { name, time_left, extensions, payload } = read_request(&request.message)?;
        let entry = callee.handler(name);
        let known = entry.as_ref().and_then(|entry| entry.registration.name.clone());
        let name = known.filter(|known| **known == *name).unwrap_or_else(|| name.into());
        request.message.advance(request.message.len() - payload.len());
        let deadline = arrived.checked_add(time_left).unwrap_or_else(|| after(time_left));
        let priority = extensions.priority;
        let mut from = negotiated.sender().with_request(extensions.values, Some(deadline));
        from.context_mut().priority = priority;
        let mut measured = callee.pipeline().measure(RequestKind::Call, &name, entry.as_deref());
        let served = async {
            let mut entry = entry.ok_or(CallError::NoHandler)?;
            // Only a handler's name or a well-formed gRPC path, because a peer must not put any text into a span.
            let span = unfiltered_span!(parent: &negotiated.span, "call", name = &*name);
            trace::set_parent(&span, &extensions.trace);
            let throttle = Throttle {
                limits: peer.limits(),
                responses: &callee.pipeline().responses,
                unsent: &entry.unsent,
                name: &name,
                tier,
                time_left,
            };
            let mut clearance = Clearance::default();
            if entry.limit.is_some() || throttle.may_wait() {
                let admission = Admission { peer: &**peer, method: &name, deadline, priority };
                clearance = Box::pin(throttle.admit(admission, entry.limit.as_ref())).await?;
                entry = callee.handler(&name).ok_or(CallError::NoHandler)?;
            }
            let (from, permit) = (from.for_handler(), Arc::clone(&permit));
            let mut call = Admitted {
                name,
                unstarted: Some((from, span)),
                request,
                tier,
                time_left,
                deadline,
                permit,
                clearance,
            };
            if peer.node.config.runtime != Runtime::Isolated || entry.runs_on_transport {
                let handled = until(Some(deadline), pin!(call.handle(callee, entry))).await;
                return handled.ok_or(CallError::DeadlinePassed)?;
            }
            let callee = callee.clone();
            let job = peer.node.dispatch(async move {
                // The handler may have been removed or replaced meanwhile.
                let entry = callee.handler(&call.name).ok_or(CallError::NoHandler)?;
                call.handle(&callee, entry).await
            });
            let method = entry.registration.name.as_deref().unwrap_or_default();
            Admission { peer: &**peer, method, deadline, priority }.dispatched(job).await
        };
        let (response, outcome) = match served.await {
            Ok((response, outcome)) => (Some(response), outcome),
            Err(unanswered) => {
                let failure = Failure::from(unanswered.error());
                (encode(unanswered, &permit), Err(failure))
            }
        };
        measured.end(outcome);
        Some((response?, Some(deadline)))
    }
}

impl Admitted {
    /// Runs the interceptor and the handler, and waits for capacity to send the response.
    ///
    /// It borrows the call, because an `async fn` holds its arguments twice.
    async fn handle(
        &mut self,
        callee: &impl Callee,
        entry: Arc<Entry<CallHandler>>,
    ) -> Result<(Held, Result<(), Failure>), Unanswered> {
        let Self { tier, time_left, deadline, .. } = *self;
        let Self { name, unstarted, request, permit, clearance, .. } = self;
        let negotiated = callee.negotiated();
        let peer = &negotiated.peer;
        let unsent = entry.unsent.clone();
        let throttle = Throttle {
            limits: peer.limits(),
            responses: &callee.pipeline().responses,
            unsent: &unsent,
            name,
            tier,
            time_left,
        };
        match &clearance.running {
            Some(running) => running.start(Instant::now(), deadline),
            // Any number of calls may have been dispatched before the first of them has made its response.
            None if peer.node.config.runtime == Runtime::Isolated && clearance.memory.is_none() => {
                let admission = Admission { peer: &**peer, method: name, deadline, priority: None };
                clearance.memory = throttle.memory(admission).await?;
            }
            None => {}
        }
        let run = |entry: Arc<Entry<CallHandler>>, from| {
            entry.handler.respond(from, name, take(&mut request.message))
        };
        let outcome = |response: &Response| {
            if response.is_error() { Err(Failure::APPLICATION) } else { Ok(()) }
        };
        let response = {
            let (from, span) = unstarted.take().ok_or(CallError::Cancelled)?;
            let lookup = || callee.handler(name);
            let handled = pin!(callee.pipeline().handle(name, from, entry, lookup, run, outcome));
            let handled = pausable(handled, || throttle.backstop());
            nesting::serve(tier, handled).instrument(span).await
        };
        peer.node.note_progress();
        let succeeded = response.as_ref().is_ok_and(|response| !response.is_error());
        clearance.running.iter().chain(&request.slot).for_each(|permit| permit.finish(succeeded));
        request.slot = None;
        request.memory = None;
        let response = response?;
        let outcome = outcome(&response);
        let message = match response {
            Response::Raw(message) | Response::Typed(message) => message,
            Response::Continued(message, rest) => {
                Box::pin(rest.push(negotiated)).await?;
                message
            }
        };
        if message.len() <= SMALL_MESSAGE {
            peer.limits().incoming.note_small_response(name);
            if clearance.memory.is_some() {
                throttle.lower_guess();
            }
            return Ok((Held::small(message, Some(permit)), outcome));
        }
        Ok((Box::pin(throttle.reserve(message, permit, take(clearance), deadline)).await, outcome))
    }
}

/// Tells a caller to continue, once its request may.
struct Interim {
    permitted: Option<oneshot::Receiver<()>>,
    unsent: Bytes,
}

impl Interim {
    fn write<'a, S: SendHalf>(&mut self, cx: &mut Context<'_>, out: &'a mut S) -> &'a mut S {
        if let Some(Poll::Ready(permitted)) = self.permitted.as_mut().map(|p| Pin::new(p).poll(cx))
        {
            self.permitted = None;
            self.unsent = Bytes::from_static(if permitted.is_ok() { &CONTINUE } else { &[] });
        }
        while !self.unsent.is_empty() && out.poll_write(cx, &mut self.unsent) == Poll::Ready(Ok(()))
        {
        }
        out
    }
}

/// The response to a call that is turned away before its handler is looked up.
pub(super) fn reject(callee: &impl Callee, error: CallError) -> Held {
    Held::small(refusal_of(&callee.pipeline().reject(error).into()), None)
}

/// `None` if the caller waits for no response any more.
fn encode(unanswered: Unanswered, permit: &Permit) -> Option<Held> {
    let is_late = matches!(unanswered.error(), CallError::DeadlinePassed | CallError::Expired);
    (!is_late).then(|| Held::small(refusal_of(&unanswered), Some(permit)))
}

fn refusal_of(unanswered: &Unanswered) -> Message {
    let limit = match unanswered {
        Unanswered::Shed(limit) => *limit,
        Unanswered::Error(CallError::TooMany) => Limit::TotalMemory,
        Unanswered::Error(error) => {
            let (refusal, text) = error.refusal();
            return refuse(refusal, text);
        }
    };
    refuse(Refusal::Overloaded, limit.code())
}
