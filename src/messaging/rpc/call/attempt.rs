//! The steps of an outgoing call that was admitted: it sends its request alone or in a batch, and reads the response.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::batch::client::Client;
use super::exchange::Progress;
use super::response::{explain, read_prefix, receive_after, receive_response};
use crate::admission::calls::CallsOfName;
use crate::admission::held::Held;
use crate::admission::outgoing::OutgoingCall;
use crate::admission::permits::Permit;
use crate::backend::{BidiError, ReceiveHalf, SendHalf, Traffic};
use crate::error::{AssociationError, CallError, Limit};
use crate::messaging::rpc::messages::{parts_of, write_all};
use crate::peer::PeerCore;
use crate::peer::batches::{Reply, Terms, Ticket};
use crate::peer::caller_link::{CallStream, DynCallerLink, admit};
use crate::wire::batch::MAX_MESSAGE;
use crate::wire::bidi::{Kind, Tier};
use crate::wire::call::{CONTINUE, HEADER_BYTES, is_success, read_response, set_time_left};
use crate::wire::frame::{CHUNK, PREFIX};
use crate::wire::message::Message;

/// Slower calls are not batched. Their rate is seldom so high that their streams cost much. And on an overloaded callee
/// their responses would wait for the batch's task, behind all handlers that are ready to run.
const SLOW_CALL: Duration = Duration::from_millis(25);

/// A call that is being made.
pub(super) struct Attempt {
    pub(super) call: OutgoingCall,
    pub(super) typed: bool,
    /// The error if the deadline passes now.
    pub(super) on_timeout: CallError,
    pub(super) progress: Progress,
}

/// How a request travels.
enum Started {
    Alone(Held, CallStream),
    InBatch(Ticket),
}

/// Notes whether a call was slow, however it ends.
struct Timed<'a>(&'a CallsOfName, Instant);

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        self.0.is_slow.store(self.1.elapsed() > SLOW_CALL, Ordering::Relaxed);
    }
}

impl Attempt {
    /// Sends the request over `link`, and waits for the response.
    pub(super) async fn send(
        &mut self,
        peer: &PeerCore,
        link: &Arc<dyn DynCallerLink>,
        of_name: &CallsOfName,
        permit: &Permit,
    ) -> Result<Bytes, CallError> {
        (self.on_timeout, self.call.limit) = (CallError::TooMany, Limit::MaxCalls);
        let lower_limit = link.call_limit(&peer.limits().outgoing.permits);
        let admitted = admit(&**link, &peer.address, lower_limit, self.call.tier).await;
        let _permit = admitted.map_err(CallError::ConnectionLost)?;
        let started = self.start(peer, link, of_name, permit).await?;
        let _timed = Timed(of_name, Instant::now());
        let response = match started {
            Started::Alone(request, stream) => {
                Box::pin(self.exchange(request, stream, peer, &**link, permit)).await?
            }
            Started::InBatch(ticket) => ticket.await?,
        };
        conclude(response, of_name).map_err(|(error, limit)| {
            self.call.limit = limit;
            error
        })
    }

    /// Makes the call on a stream of its own.
    async fn exchange(
        &mut self,
        mut request: Held,
        (mut out, mut arriving): CallStream,
        peer: &PeerCore,
        link: &dyn DynCallerLink,
        permit: &Permit,
    ) -> Reply {
        let tier = self.call.tier;
        let may_be_refused = is_large(&request.message);
        let expects_continue =
            may_be_refused && tier != Tier::Reserved && peer.limits().expects_continue();
        if expects_continue {
            Kind::ExpectsContinue(tier).write_into(&mut request.message.buf);
        }
        let (parts, header) =
            (parts_of(request, &peer.node), expects_continue.then_some(PREFIX + 1 + HEADER_BYTES));
        let exchange = async {
            match self.write(parts, header, &mut *out, &mut *arriving).await {
                Ok(Some(prefix)) => return receive_after(prefix, &mut *arriving, peer).await,
                Ok(None) => out.finish(),
                // The peer has stopped reading, and its response says why.
                Err(BidiError::Reset(_)) if may_be_refused => {}
                Err(error) => return Err(error),
            }
            receive_response(&mut *arriving, peer).await
        };
        let error = match exchange.await {
            Ok(response) => {
                permit.finish(is_success(&response, self.typed));
                return Ok(response);
            }
            Err(error) => error,
        };
        let is_reset = matches!(error, BidiError::Reset(_));
        match explain(error, link).await {
            // The deadline's timer does not fire while the caller's runtime is blocked.
            AssociationError::Protocol(_) if is_reset && Instant::now() >= self.call.deadline => {
                Err(CallError::DeadlinePassed)
            }
            reason => Err(CallError::ConnectionLost(reason)),
        }
    }

    /// Writes the request. After a `header` of so many bytes, waits until the peer asks for the rest. Returns the prefix of the response
    /// if that comes instead.
    async fn write(
        &mut self,
        parts: impl Iterator<Item = Bytes>,
        mut header: Option<usize>,
        out: &mut dyn SendHalf,
        arriving: &mut dyn ReceiveHalf,
    ) -> Result<Option<[u8; PREFIX]>, BidiError> {
        for mut part in parts {
            if let Some(left) = header.take_if(|left| *left < part.len()) {
                // No handler can run without the rest.
                (self.on_timeout, self.call.limit) = (CallError::TooMany, Limit::PeerLargeRequests);
                write_all(out, part.split_to(left)).await?;
                match read_prefix(arriving).await? {
                    CONTINUE => self.on_timeout = CallError::DeadlinePassed,
                    prefix => return Ok(Some(prefix)),
                }
            }
            header = header.map(|left| left - part.len());
            write_all(out, part).await?;
        }
        Ok(None)
    }

    /// Joins a batch, begins one, or opens a stream for this call alone.
    async fn start(
        &mut self,
        peer: &PeerCore,
        link: &Arc<dyn DynCallerLink>,
        of_name: &CallsOfName,
        permit: &Permit,
    ) -> Result<Started, CallError> {
        let (batches, outgoing) = (&peer.batches, &peer.limits().outgoing);
        let cost = self
            .call
            .request
            .as_ref()
            .and_then(|request| cost(&request.message, of_name, self.call.tier));
        let mut room = None;
        if peer.node.config.call_batches
            && let Some(cost) = cost
        {
            let open = batches.newest().filter(|batch| Arc::ptr_eq(&batch.link, link));
            if let Some(ticket) =
                open.and_then(|batch| batch.join(cost, || self.take_request(peer, permit)))
            {
                return Ok(Started::InBatch(ticket));
            }
            // A call that has no company does not wait for any.
            if outgoing.permits.in_use() > 1 {
                room = batches.size(&**link).checked_sub(cost).filter(|room| *room >= cost);
            }
        }
        let (mut out, arriving) = link.open_call().await.map_err(CallError::ConnectionLost)?;
        let call = self.take_request(peer, permit).ok_or(CallError::Expired)?;
        if let Some(room) = room {
            out.set_traffic(Traffic::Batch);
            let (batch, ticket) = batches.begin(link, room, call);
            Client { batch, out, arriving }.spawn(&peer.node);
            return Ok(Started::InBatch(ticket));
        }
        if self.call.tier == Tier::Reserved {
            out.set_traffic(Traffic::ReservedCall);
        }
        Ok(Started::Alone(call.0, (out, arriving)))
    }

    /// Completes the request, which counts as sent from now on. `None` if the deadline has passed.
    fn take_request(&mut self, peer: &PeerCore, permit: &Permit) -> Option<(Held, Terms)> {
        let is_across_runtimes = peer.node.is_across_runtimes();
        let now = Instant::now();
        let terms = Terms {
            permit: Arc::clone(permit),
            tier: self.call.tier,
            typed: self.typed,
            is_across_runtimes,
            deadline: self.call.deadline,
        };
        // A timeout polls its future before its timer.
        let mut request = self.call.request.take_if(|_| now < terms.deadline)?;
        self.progress.on_sent();
        stamp(&mut request.message, terms.tier, permit, now, terms.deadline);
        self.on_timeout = CallError::DeadlinePassed;
        Some((request, terms))
    }
}

/// Whether the peer decides on it from its header.
pub(super) fn is_large(request: &Message) -> bool {
    request.len() > PREFIX + 1 + CHUNK
}

/// How many bytes of a batch a call takes; `None` if it needs a stream of its own.
pub(super) fn cost(request: &Message, of_name: &CallsOfName, tier: Tier) -> Option<usize> {
    let cost = request.len().max(of_name.response_len.load(Ordering::Relaxed));
    let is_quick = !of_name.is_slow.load(Ordering::Relaxed);
    (cost <= MAX_MESSAGE && tier != Tier::Reserved && is_quick).then_some(cost)
}

/// Completes a request that is sent `now`.
pub(super) fn stamp(
    request: &mut Message,
    tier: Tier,
    permit: &Permit,
    now: Instant,
    deadline: Instant,
) {
    permit.start(now, deadline);
    Kind::Call(tier).write_into(&mut request.buf);
    set_time_left(&mut request.buf, deadline.saturating_duration_since(now));
}

/// Returns the payload of a response, or else the error and the limit that a `TooMany` stands for.
pub(super) fn conclude(
    response: Bytes,
    of_name: &CallsOfName,
) -> Result<Bytes, (CallError, Limit)> {
    of_name.response_len.store(response.len(), Ordering::Relaxed);
    read_response(response).map_err(|(refusal, text)| {
        let limit = Limit::from_code(&text);
        (CallError::refused(refusal, text), limit)
    })
}
