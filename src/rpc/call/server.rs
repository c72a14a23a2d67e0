//! Serves a call from the peer.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::handler::refused;
use super::trace;
use crate::config::memory_plan::SMALL_MESSAGE;
use crate::connection::session::{Shared, spans};
use crate::context::CallContext;
use crate::link::{BidiError, Link, SendHalf, Traffic};
use crate::node::memory::{Class, PeerMemory};
use crate::peer::limits::Budgets;
use crate::peer::permits::Permit;
use crate::request::intercept::{Failure, RequestKind, Stopped};
use crate::request::nesting;
use crate::request::stats::Side;
use crate::rpc::messages::{expect_end, receive, write_all};
use crate::tasks::after;
use crate::wire::bidi::Tier;
use crate::wire::call::{Refusal, Request, Response, read_request, refuse};
use crate::wire::frame::CHUNK;

/// Serves a call whose request has `len` bytes. If the caller cancels, or its deadline passes, drops the handler's future.
pub(crate) async fn serve<L: Link>(
    shared: &Shared<L>,
    mut out: L::SendHalf,
    arriving: L::ReceiveHalf,
    len: usize,
    tier: Tier,
) {
    if tier == Tier::Reserved {
        out.set_traffic(Traffic::ReservedCall);
    }
    // A small request itself, or the window of one that may have to wait, with slack.
    let buffered = (len as u64).min(2 * shared.peer.node.config.stream_window);
    let charge = shared.peer.memory.as_ref().map(|memory| memory.admit(tier, buffered));
    let overloaded = matches!(charge, Some(None));
    let response = tokio::select! {
        biased;
        // First, so that a cancelled call takes neither a permit nor a handler.
        _ = poll_fn(|cx| out.poll_done(cx)) => return,
        response = respond(shared, arriving, len, tier, overloaded) => response,
    };
    // A malformed request gets an empty response, like one whose deadline has passed.
    let ([head, body], deadline) = response.unwrap_or_default();
    let writing = async {
        write_all(&mut out, head).await?;
        write_all(&mut out, body).await
    };
    // A caller that neither reads nor cancels must not keep the response's capacity.
    let written = match deadline {
        Some(deadline) => timeout_at(deadline, writing).await.unwrap_or(Ok(())),
        None => writing.await,
    };
    if written.is_ok() {
        out.finish();
        let _ = poll_fn(|cx| out.poll_done(cx)).await;
    }
}

/// Returns the response in two parts, and the deadline of a handler's response.
async fn respond<L: Link>(
    shared: &Shared<L>,
    mut arriving: L::ReceiveHalf,
    len: usize,
    tier: Tier,
    overloaded: bool,
) -> Result<([Bytes; 2], Option<Instant>), BidiError> {
    let refuse = |refusal| {
        let text = if refusal == Refusal::Overloaded { "total_memory is exhausted" } else { "" };
        shared.handlers.stats.begin(Side::Server, None).end(Err(failure(refusal)));
        Ok(([refuse(refusal, text).freeze(), Bytes::new()], None))
    };
    let arrived = Instant::now();
    shared.serving().await;
    let refusal = match (shared.is_open(), shared.handlers.calls.is_empty()) {
        (false, _) => Some(Refusal::ShuttingDown),
        (true, true) => Some(Refusal::NoHandler),
        (true, false) => overloaded.then_some(Refusal::Overloaded),
    };
    if let Some(refusal) = refusal {
        // Such a node holds no requests, so it needs no memory for calls.
        let mut left = len;
        while left > 0 {
            left -= receive(&mut arriving, left.min(SMALL_MESSAGE), None).await?.len();
        }
        return refuse(refusal);
    }
    let limits = &shared.peer.limits().incoming;
    limits.count.fetch_add(1, Ordering::Relaxed);
    let permit = match limits.permits.try_acquire(tier) {
        Some(permit) => permit,
        None => Box::pin(limits.permits.acquire(tier)).await,
    };
    let budgets = limits.budgets(tier);
    let capacity = budgets.received.grant(len).await;
    let message = receive(&mut arriving, len, capacity.as_ref()).await?.freeze();
    expect_end(&mut arriving).await?;
    let Request { name, time_left, trace, values, payload } =
        read_request(&message).ok_or(BidiError::Reset(0))?;
    let Some(handler) = shared.handlers.calls.get(name) else { return refuse(Refusal::NoHandler) };
    let span = spans::call(&shared.span, name);
    trace::set_parent(&span, &trace);
    let name: Box<str> = name.into();
    drop(message);
    let mut measured = shared.handlers.stats.begin(Side::Server, Some(&name));
    let deadline = arrived.checked_add(time_left).unwrap_or_else(|| after(time_left));
    let handling = async {
        let from = shared.sender().for_handler();
        let context = CallContext::received(values, Some(deadline));
        let handling = match shared.handlers.incoming.get() {
            None => handler.respond(from.with_received(context), payload),
            Some(hook) => {
                let name = name.clone();
                Box::pin(async move {
                    let respond =
                        |context| handler.respond(from.clone().with_received(context), payload);
                    match hook
                        .around((RequestKind::Call, &name), &from, context, respond, outcome)
                        .await
                    {
                        Ok(response) => response,
                        Err(Stopped::Refused(text)) => refused(Refusal::Refused, &text),
                        Err(Stopped::Abandoned(text)) => refused(Refusal::Failed, &text),
                    }
                })
            }
        };
        let throttle =
            Throttle { budgets, memory: shared.peer.memory.as_deref(), name: &name, tier };
        let response = nesting::serve(tier, capacity, throttle.run(handling)).await;
        measured.end(outcome(&response));
        let response = if shared.packed { response } else { response.unpacked() };
        throttle.reserve(response, &permit).await
    };
    let response = timeout_at(deadline, handling.instrument(span)).await;
    measured.end(Err(Failure::DEADLINE));
    Ok((response.unwrap_or_default(), Some(deadline)))
}

fn outcome(response: &Response) -> Result<(), Failure> {
    match response.refusal() {
        Some(refusal) => Err(failure(refusal)),
        None if response.is_error() => Err(Failure::APPLICATION),
        None => Ok(()),
    }
}

fn failure(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::NoHandler => Failure::NO_HANDLER,
        Refusal::Failed => Failure::FAILED,
        Refusal::Undecodable => Failure::UNDECODABLE,
        Refusal::ShuttingDown => Failure::SHUTTING_DOWN,
        Refusal::Overloaded => Failure::TOO_MANY,
        Refusal::Refused => Failure::REFUSED,
    }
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
    async fn run<F: Future>(&self, handling: F) -> F::Output {
        let lists = [Some(&self.budgets.overdrafts), self.memory.map(|m| m.overdrafts(self.tier))];
        let mut handling = pin!(handling);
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
    async fn reserve(&self, response: Response, permit: &Permit) -> [Bytes; 2] {
        match response {
            // `total_memory` also counts payloads that the handler has allocated.
            Response::Shared { head, payload } => {
                [head, self.hold(payload, self.memory.is_some(), permit).await]
            }
            Response::Copied(message) | Response::Typed(message) => {
                [Bytes::new(), self.hold(message, true, permit).await]
            }
        }
    }

    async fn hold(
        &self,
        message: impl AsRef<[u8]> + Send + 'static,
        pause: bool,
        permit: &Permit,
    ) -> Bytes {
        let len = message.as_ref().len();
        let _overdraft = (pause && len > CHUNK).then(|| self.budgets.overdrafts.add(self.name));
        let mut held = self.budgets.hold(message, permit).await;
        if let Some(memory) = self.memory.filter(|_| len > SMALL_MESSAGE) {
            let _overdraft = memory.overdrafts(self.tier).add(self.name);
            held.lease =
                Some(Box::pin(memory.lease(Class::ResponseToSend(self.tier), len)).await.into());
        }
        held.into()
    }
}
