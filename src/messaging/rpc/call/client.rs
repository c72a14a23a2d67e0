//! The calling side of a call: keeps its deadline, waits for a connection, and tries again where that is safe.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::FailFast;
use super::attempt::{Attempt, is_large};
use super::exchange::Progress;
use crate::admission::DEFAULT_TIMEOUT;
use crate::admission::calls::CallsOfName;
use crate::admission::outgoing::OutgoingCall;
use crate::error::{AssociationError, CallError, Limit};
use crate::node_state::decisions::log_decision;
use crate::payload::context::CallContext;
use crate::peer::PeerCore;
use crate::peer::status::Choice;
use crate::util::tasks::{after, until};
use crate::wire::bidi::Tier;
use crate::wire::call::with_context;
use crate::wire::message::Message;

#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) within: Option<Duration>,
    pub(super) fail_fast: FailFast,
    pub(super) choice: Choice,
    /// Whether the payload is a typed one.
    pub(super) typed: bool,
    pub(super) is_grpc: bool,
}

/// Adds the values and the priority of its `context` to a request.
pub(super) fn complete(request: Message, context: &CallContext) -> Result<Message, CallError> {
    if !context.has_values() && context.priority.is_none() {
        return Ok(request);
    }
    with_context(request, context.values(), context.priority).map_err(CallError::unsendable)
}

/// Makes a call whose `request` is [`complete`].
pub(super) async fn run(
    peer: &PeerCore,
    request: Message,
    context: CallContext,
    of_name: &Arc<CallsOfName>,
    tier: Tier,
    Options { fail_fast, choice, typed, is_grpc, .. }: Options,
    progress: Progress,
) -> Result<Bytes, CallError> {
    let deadline = context.deadline().unwrap_or_else(|| after(DEFAULT_TIMEOUT));
    let (priority, began) = (context.priority, Instant::now());
    let is_large = is_large(&request);
    let call = OutgoingCall { request: None, tier, deadline, priority, limit: Limit::MaxCalls };
    let mut attempt = Attempt { call, typed, on_timeout: CallError::TooMany, progress };
    let watched = (fail_fast != FailFast::Never).then_some((peer, choice));
    let until_sent = (fail_fast == FailFast::UntilSent).then(|| attempt.progress.clone());
    let state = || peer.limits().outgoing.permits.describe(tier, Some(of_name.id));
    let result = until(
        Some(deadline),
        pin!(async {
            if peer.gossip.is_closed() {
                return Err(CallError::ShuttingDown);
            }
            let unreachable = |reason| CallError::Unreachable { reason, sent: false };
            if let Some(reason) = watched.and_then(|_| peer.why_unreachable(choice)) {
                return Err(unreachable(reason));
            }
            let limits = &peer.limits().outgoing;
            limits.count.fetch_add(1, Ordering::Relaxed);
            let admitted = unless_unreachable(
                pin!(attempt.call.admit(limits, of_name, request)),
                watched,
                None,
            )
            .await;
            let mut permit = admitted.map_err(unreachable)??;
            if permit.has_waited() {
                log_decision!(
                    peer = %peer.address,
                    method = &*of_name.name,
                    waited = ?began.elapsed(),
                    state = state(),
                    "an outgoing call has waited for a permit"
                );
            }
            let mut copy = attempt.call.copy_if_excess(&permit);
            let mut tried = None;
            loop {
                attempt.on_timeout = CallError::NotConnected(None);
                let link = unless_unreachable(pin!(peer.link(tried.as_ref())), watched, None).await;
                let link = link.map_err(unreachable)?.map_err(|_| CallError::ShuttingDown)?;
                let result = unless_unreachable(
                    pin!(attempt.send(peer, &link, of_name, &permit)),
                    watched.map(|_| (peer, Choice::OnlyThisPeer)),
                    Some(&|| until_sent.as_ref().is_some_and(Progress::is_sent)),
                )
                .await;
                let sent = attempt.call.request.is_none();
                let result = result.map_err(|reason| CallError::Unreachable { reason, sent })?;
                let lacks_memory = matches!(result, Err(CallError::TooMany))
                    && attempt.call.limit == Limit::TotalMemory;
                if lacks_memory && let Some(request) = copy.take() {
                    attempt.on_timeout = CallError::TooMany;
                    let again = attempt.call.admit_again(limits, of_name, permit, tier, request);
                    let admitted =
                        unless_unreachable(Box::pin(again).as_mut(), watched, None).await;
                    permit = admitted.map_err(unreachable)??;
                    copy = attempt.call.copy_if_excess(&permit);
                    continue;
                }
                // If the connection ended before the request was sent, wait for the next one.
                if sent || !matches!(result, Err(CallError::ConnectionLost(_))) {
                    return result;
                }
                tried = Some(Arc::downgrade(&link));
            }
        }),
    )
    .await;
    result.unwrap_or(Err(attempt.on_timeout)).map_err(|error| {
        let lacked_capacity = matches!(error, CallError::TooMany | CallError::DeadlinePassed);
        if is_large && lacked_capacity && attempt.progress.is_sent() {
            peer.limits().on_large_failure();
        }
        // Long polls look the same while all of them time out, and on tonic's transport those hold nothing back.
        if matches!(error, CallError::DeadlinePassed) && !is_grpc {
            peer.limits().outgoing.permits.on_deadline_passed(tier, of_name.id, began);
        }
        let status = peer.status();
        match error {
            // The calls in flight wait for a connection themselves.
            CallError::TooMany if status.link.is_none() && !attempt.progress.is_sent() => {
                CallError::NotConnected(status.why_not_connected())
            }
            CallError::TooMany => {
                // It has waited behind requests that the peer has no memory for.
                let is_memory = attempt.call.limit == Limit::LargeRequests
                    && status.link.as_ref().is_some_and(|link| link.backend().peer_lacks_memory());
                drop(status);
                let limit = if is_memory { Limit::TotalMemory } else { attempt.call.limit };
                if attempt.progress.is_sent() {
                    log_shed_by_peer(peer, of_name, limit);
                } else {
                    log_decision!(
                        peer = %peer.address,
                        method = &*of_name.name,
                        ?limit,
                        waited = ?began.elapsed(),
                        time_left = ?(deadline - Instant::now()),
                        state = match attempt.call.limit {
                            Limit::LargeRequests => peer.limits().outgoing.describe_capacity(tier),
                            _ => state(),
                        },
                        "shedding an outgoing call"
                    );
                }
                attempt.progress.on_limit(limit);
                CallError::TooMany
            }
            CallError::NotConnected(_) => CallError::NotConnected(status.why_not_connected()),
            error => error,
        }
    })
}

/// The numbers are in the peer's log.
pub(super) fn log_shed_by_peer(peer: &PeerCore, of_name: &CallsOfName, limit: Limit) {
    log_decision!(peer = %peer.address, method = &*of_name.name, ?limit, "the peer has shed an outgoing call");
}

/// Runs `work`, unless the `watched` peer becomes unreachable first. Work that uses a connection passes `on_link`, which says whether
/// it goes on all the same.
async fn unless_unreachable<T>(
    mut work: Pin<&mut impl Future<Output = T>>,
    watched: Option<(&PeerCore, Choice)>,
    on_link: Option<&(dyn Fn() -> bool + Sync)>,
) -> Result<T, AssociationError> {
    let Some((peer, choice)) = watched else { return Ok(work.await) };
    // Boxed, to keep the future of other calls small.
    Box::pin(async {
        let reason = tokio::select! {
            biased;
            done = work.as_mut() => return Ok(done),
            reason = peer.unreachable(on_link.is_some(), choice) => reason,
        };
        if on_link.is_some_and(|goes_on| goes_on()) { Ok(work.await) } else { Err(reason) }
    })
    .await
}
