//! Serves a call from the peer.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::{Buf, Bytes};
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::handler::CallHandler;
use super::trace;
use crate::backend::{BackendLink, ReceiveHalf, SendHalf, Traffic};
use crate::config::memory_plan::SMALL_MESSAGE;
use crate::error::CallError;
use crate::messaging::rpc::messages::{receive, receive_message, write_message};
use crate::node_state::NodeState;
use crate::node_state::memory::{Class, PeerMemory};
use crate::peer::limits::{Budgets, Held};
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::permits::Permit;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::peer::pipeline::{Pipeline, nesting};
use crate::util::logging::unfiltered_span;
use crate::util::tasks::{BoxFuture, after, until};
use crate::wire::bidi::Tier;
use crate::wire::call::{LIST, MAX_CONCURRENCY, Refusal, Request, Response, read_request, refuse};
use crate::wire::context::MAX_CONTEXT;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

/// A call of [`LIST`] has no payload to speak of, but may have a context.
const MAX_LIST_REQUEST: usize = SMALL_MESSAGE + MAX_CONTEXT;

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
    Read(Bytes),
}

impl<R: ReceiveHalf> Source<R> {
    /// Whether it is a call of [`LIST`]. Reads the request if that is short enough to be one.
    async fn asks_for_list(&mut self, node: &NodeState) -> Option<bool> {
        if let Self::Stream(arriving, len @ ..=MAX_LIST_REQUEST) = self {
            *self = Self::Read(receive_message(arriving, *len, None, &node.buffers).await.ok()?);
        }
        let Self::Read(message) = self else { return Some(false) };
        Some(read_request(message).is_some_and(|request| request.name == LIST))
    }
}

impl<L: BackendLink, C: Callee<Link = L>> Server<'_, C> {
    /// The request has `len` bytes. If the caller cancels, or its deadline passes, drops the handler's future.
    pub(crate) async fn serve(&self, mut out: L::SendHalf, arriving: L::ReceiveHalf, len: usize) {
        let peer = &self.callee.negotiated().peer;
        if self.tier == Tier::Reserved {
            out.set_traffic(Traffic::ReservedCall);
        }
        // A small request itself, or the window of one that may have to wait, with slack.
        let buffered = (len as u64).min(2 * peer.node.config.stream_window);
        let charge = peer.memory.as_ref().map(|memory| memory.admit(self.tier, buffered));
        let response = tokio::select! {
            biased;
            // First, so that a cancelled call takes neither a permit nor a handler.
            _ = poll_fn(|cx| out.poll_done(cx)) => return,
            response = self.respond(Source::Stream(arriving, len), Instant::now(), matches!(charge, Some(None))) => response,
        };
        // A malformed request gets an empty response, like one whose deadline has passed.
        let (response, deadline) = response.unwrap_or_default();
        send_response(&mut out, response, deadline, &peer.node).await;
    }

    /// Returns the response, and its deadline if it is a handler's.
    pub(super) async fn respond(
        &self,
        mut source: Source<L::ReceiveHalf>,
        arrived: Instant,
        overloaded: bool,
    ) -> Option<(Held, Option<Instant>)> {
        let Self { callee, tier } = *self;
        let (negotiated, pipeline) = (callee.negotiated(), callee.pipeline());
        let peer = &negotiated.peer;
        let is_open = pipeline.started(&peer.node).await.is_ok() && peer.node.is_running();
        let may_serve = callee.has_handlers() || Box::pin(source.asks_for_list(&peer.node)).await?;
        let rejected = match (is_open, may_serve) {
            (false, _) => Some(CallError::ShuttingDown),
            (true, false) => Some(CallError::NoHandler),
            (true, true) => overloaded.then_some(CallError::TooMany),
        };
        if let Some(refusal) = rejected.map(|error| encode_error(&pipeline.reject(error))) {
            // Such a node holds no requests, so it needs no memory for calls.
            if let Source::Stream(mut arriving, mut left) = source {
                while left > 0 {
                    left -= receive(&mut arriving, left.min(SMALL_MESSAGE)).await.ok()?.len();
                }
            }
            return Some((Held::small(refusal, None), None));
        }
        let limits = &peer.limits().incoming;
        limits.count.fetch_add(1, Ordering::Relaxed);
        let permit = limits.permits.acquire(tier).await;
        let budgets = limits.budgets(tier);
        let (mut message, capacity) = match source {
            Source::Read(message) => (message, None),
            Source::Stream(mut arriving, len) => {
                let capacity = budgets.received.grant(len).await;
                let message =
                    receive_message(&mut arriving, len, capacity.as_ref(), &peer.node.buffers);
                (message.await.ok()?, capacity)
            }
        };
        let Request { name, time_left, trace, values, payload } = read_request(&message)?;
        let mut entry = callee.handler(name);
        let known = entry.as_ref().and_then(|entry| entry.registration.name.clone());
        let (name, start) = (known.unwrap_or_else(|| name.into()), message.len() - payload.len());
        message.advance(start);
        let deadline = arrived.checked_add(time_left).unwrap_or_else(|| after(time_left));
        let from = negotiated.sender().with_request(values, Some(deadline)).for_handler();
        let throttle = &Throttle { budgets, memory: peer.memory.as_deref(), name: &name, tier };
        let run = |entry: Arc<Entry<CallHandler>>, from| {
            throttle.run(entry.handler.respond(from, message))
        };
        let outcome = |response: &Response| {
            if response.is_error() { Err(Failure::APPLICATION) } else { Ok(()) }
        };
        // A peer must not choose the name of a span.
        let span = match entry {
            Some(_) => unfiltered_span!(parent: &negotiated.span, "call", name = &*name),
            None => Span::none(),
        };
        let lookup = || entry.take().or_else(|| callee.handler(&name));
        trace::set_parent(&span, &trace);
        let response = {
            let served =
                pin!(pipeline.serve((RequestKind::Call, &name), from, lookup, run, outcome));
            nesting::serve(tier, capacity, served).instrument(span).await
        };
        let is_typed = matches!(response, Ok(Response::Typed(_)));
        let response = match response {
            Ok(response) => response.into_message(negotiated.extensions.packed),
            Err(CallError::DeadlinePassed | CallError::Expired) => return None,
            Err(CallError::TooMany) => refuse(Refusal::Overloaded, MAX_CONCURRENCY),
            Err(error) => encode_error(&error),
        };
        let response =
            until(Some(deadline), pin!(throttle.reserve(response, is_typed, &permit))).await?;
        Some((response, Some(deadline)))
    }
}

/// Sends a response on a stream of its own, and waits until the caller has it.
pub(super) async fn send_response(
    out: &mut impl SendHalf,
    response: Held,
    deadline: Option<Instant>,
    node: &NodeState,
) {
    // A caller that neither reads nor cancels must not keep the response's capacity.
    if until(deadline, pin!(write_message(out, response, node)))
        .await
        .is_none_or(|written| written.is_ok())
    {
        out.finish();
        let _ = poll_fn(|cx| out.poll_done(cx)).await;
    }
}

/// The response to a call for which `total_memory` has no room.
pub(super) fn overloaded(pipeline: &Pipeline) -> Held {
    Held::small(encode_error(&pipeline.reject(CallError::TooMany)), None)
}

fn encode_error(error: &CallError) -> Message {
    let (refusal, text) = error.refusal();
    refuse(refusal, text)
}

/// Bounds the responses that wait to be sent.
///
/// What a handler returns need not be `Send`, so it is encoded at once and cannot wait. Only a pause of the other
/// handlers of its name bounds the number of those copies.
struct Throttle<'a> {
    budgets: &'a Budgets,
    memory: Option<&'a PeerMemory>,
    name: &'a str,
    tier: Tier,
}

impl Throttle<'_> {
    /// Runs a handler, but not while a response of the same name waits for capacity.
    async fn run<T>(&self, mut handling: BoxFuture<'static, T>) -> T {
        let lists = [Some(&self.budgets.overdrafts), self.memory.map(|m| m.overdrafts(self.tier))];
        loop {
            let step = poll_fn(|cx| {
                match lists.into_iter().flatten().find(|list| list.contains(self.name)) {
                    // The pause would also stop a nested call, for which the overdraft may be waiting.
                    Some(list) if !nesting::has_reentered() => Poll::Ready(Err(list)),
                    _ => handling.as_mut().poll(cx).map(Ok),
                }
            });
            let list = match step.await {
                Ok(response) => return response,
                Err(list) => list,
            };
            Box::pin(list.cleared(self.name)).await;
        }
    }

    /// Waits for capacity to send a response.
    async fn reserve(&self, message: Message, is_typed: bool, permit: &Permit) -> Held {
        let len = message.len();
        // The payload that a raw handler shares counts as the application's, except under `total_memory`.
        let pauses =
            if is_typed || self.memory.is_some() { len } else { message.buf.len() } > CHUNK;
        let _overdraft = pauses.then(|| self.budgets.overdrafts.add(self.name));
        let mut held = self.budgets.hold(message, permit).await;
        if let Some(memory) = self.memory.filter(|_| len > SMALL_MESSAGE) {
            let _overdraft = memory.overdrafts(self.tier).add(self.name);
            held.lease =
                Some(Box::pin(memory.lease(Class::ResponseToSend(self.tier), len)).await.into());
        }
        held
    }
}
