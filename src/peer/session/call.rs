//! Serves a call from the peer.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use tokio::time::timeout;
use tracing::Instrument;

use super::messages::{expect_end, receive, send, write_all};
use super::{Shared, spans};
use crate::link::{BidiError, Link, SendHalf, Traffic};
use crate::peer::limits::Budgets;
use crate::peer::permits::Permit;
use crate::peer::{Peer, nesting, trace};
use crate::wire::bidi::Tier;
use crate::wire::call::{Refusal, Request, Response, read_request, refuse};
use crate::wire::frame::CHUNK;

/// Serves a call whose request has `len` bytes. If the caller cancels, or its deadline passes, drops the handler's future.
pub(super) async fn serve<L: Link>(
    shared: &Shared<L>,
    mut out: L::SendHalf,
    arriving: L::ReceiveHalf,
    len: usize,
    tier: Tier,
) {
    if tier == Tier::Reserved {
        out.set_traffic(Traffic::ReservedCall);
    }
    let response = tokio::select! {
        biased;
        // First, so that a cancelled call takes neither a permit nor a handler.
        _ = poll_fn(|cx| out.poll_done(cx)) => return,
        response = respond(shared, arriving, len, tier) => response,
    };
    // A malformed request gets an empty response, like one whose deadline has passed.
    let [head, body] = response.unwrap_or_default();
    if write_all(&mut out, head).await.is_ok() && send(&mut out, body).await.is_ok() {
        let _ = poll_fn(|cx| out.poll_done(cx)).await;
    }
}

/// Returns the response in two parts.
async fn respond<L: Link>(
    shared: &Shared<L>,
    mut arriving: L::ReceiveHalf,
    len: usize,
    tier: Tier,
) -> Result<[Bytes; 2], BidiError> {
    let refused = |refusal| Ok([refuse(refusal, "").freeze(), Bytes::new()]);
    let refusal = match (shared.peer.node.is_running(), shared.handlers.calls.is_empty()) {
        (false, _) => Some(Refusal::ShuttingDown),
        (true, true) => Some(Refusal::NoHandler),
        (true, false) => None,
    };
    if let Some(refusal) = refusal {
        // Such a node holds no requests, so it needs no memory for calls.
        let mut left = len;
        while left > 0 {
            left -= receive(&mut arriving, left.min(CHUNK)).await?.len();
        }
        return refused(refusal);
    }
    let limits = &shared.peer.limits().incoming;
    limits.count.fetch_add(1, Ordering::Relaxed);
    let permit = match limits.permits.try_acquire(tier) {
        Some(permit) => permit,
        None => Box::pin(limits.permits.acquire(tier)).await,
    };
    let budgets = limits.budgets(tier);
    let capacity = budgets.received.grant(len).await;
    let message = receive(&mut arriving, len).await?.freeze();
    expect_end(&mut arriving).await?;
    let Request { name, time_left, trace, payload } =
        read_request(&message).ok_or(BidiError::Reset(0))?;
    let Some(handler) = shared.handlers.calls.get(name) else { return refused(Refusal::NoHandler) };
    let span = spans::call(&shared.span, name);
    trace::set_parent(&span, &trace);
    let name: Box<str> = name.into();
    drop(message);
    let handling = async {
        let handling = handler.respond(Peer::new(Arc::clone(&shared.peer)), payload);
        let response = nesting::serve(tier, capacity, throttled(budgets, &name, handling)).await;
        reserve(budgets, &name, response, &permit).await
    };
    Ok(timeout(time_left, handling.instrument(span)).await.unwrap_or_default())
}

/// Runs a handler, but not while a copied response of the same name waits for capacity.
///
/// What a handler returns need not be `Send`, so it is encoded at once and cannot wait. Only a pause of the other
/// handlers bounds the number of those copies.
async fn throttled<F: Future>(budgets: &Budgets, name: &str, handling: F) -> F::Output {
    let overdrawn = |names: &Vec<Box<str>>| names.iter().any(|other| **other == *name);
    let mut handling = pin!(handling);
    loop {
        let step = poll_fn(|cx| {
            // The pause would also stop a nested call, for which the overdraft may be waiting.
            if overdrawn(&budgets.overdrafts.borrow()) && !nesting::has_reentered() {
                return Poll::Ready(None);
            }
            handling.as_mut().poll(cx).map(Some)
        });
        if let Some(response) = step.await {
            return response;
        }
        let _ = Box::pin(budgets.overdrafts.subscribe().wait_for(|names| !overdrawn(names))).await;
    }
}

/// Waits for capacity to send a response.
async fn reserve(budgets: &Budgets, name: &str, response: Response, permit: &Permit) -> [Bytes; 2] {
    match response {
        Response::Shared { head, payload } => [head, budgets.hold(payload, permit).await.into()],
        Response::Copied(message) => {
            let _overdraft = (message.len() > CHUNK).then(|| Overdraft::new(budgets, name));
            [Bytes::new(), budgets.hold(message, permit).await.into()]
        }
    }
}

/// An entry in [`Budgets::overdrafts`].
struct Overdraft<'a> {
    budgets: &'a Budgets,
    name: &'a str,
}

impl<'a> Overdraft<'a> {
    fn new(budgets: &'a Budgets, name: &'a str) -> Self {
        budgets.overdrafts.send_modify(|names| names.push(name.into()));
        Self { budgets, name }
    }
}

impl Drop for Overdraft<'_> {
    fn drop(&mut self) {
        self.budgets.overdrafts.send_modify(|names| {
            if let Some(n) = names.iter().position(|name| **name == *self.name) {
                names.swap_remove(n);
            }
        });
    }
}
