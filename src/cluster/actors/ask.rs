//! Asks: a message carries a [`ReplyTo`], and its sender waits for the reply.

use std::any::type_name;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Buf;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::checks::undecodable;
use super::handle::ActorHandle;
use super::remote::{RemoteActor, encode_behind};
use super::reply_to::{ENTITY_STOPPED, ReplyTo};
use super::{ActorsCore, NO_REPLY};
use crate::error::{AssociationError, CallError};
use crate::messaging::mailbox::Trace;
use crate::messaging::sink::Undelivered;
use crate::payload::cbor::Sender;
use crate::peer::Peer;
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, after};
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};
use crate::wire::address::Incarnation;
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::{AskHeader, Header};

/// The encoded reply, or why none will come.
type Reply = Result<Vec<u8>, CallError>;

/// The asks of this node that wait for their reply, by their number.
#[derive(Default)]
pub(super) struct Asks(Mutex<foldhash::HashMap<u64, oneshot::Sender<Reply>>>);

/// The future of [`ActorHandle::ask`] and [`EntityRef::ask`](crate::atomr::EntityRef::ask). Dropping it abandons the reply, but does not
/// take the message back.
#[must_use = "the message is sent, but nobody gets the reply"]
pub struct Ask<R>(BoxFuture<'static, Result<R, CallError>>);

impl<R> Ask<R> {
    pub(crate) fn new(reply: impl Future<Output = Result<R, CallError>> + Send + 'static) -> Self {
        Self(Box::pin(reply))
    }
}

impl<R> Future for Ask<R> {
    type Output = Result<R, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl<R> fmt::Debug for Ask<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ask")
    }
}

/// An ask's entry among the [`Asks`], which it removes when it is dropped.
pub(crate) struct Pending {
    actors: Arc<ActorsCore>,
    number: u64,
    reply: oneshot::Receiver<Reply>,
}

impl Pending {
    pub(crate) fn new(actors: &Arc<ActorsCore>) -> Self {
        // Unique in the process, because a node may have several `RemoteActors` one after the other.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let (sender, reply) = oneshot::channel();
        actors.asks.0.lock().insert(number, sender);
        Self { actors: Arc::clone(actors), number, reply }
    }

    pub(crate) fn header(&self, timeout: Duration) -> AskHeader {
        let deadline = self.actors.node.uptime().saturating_add(timeout);
        AskHeader {
            time_left: timeout,
            timeout,
            is_from_start: false,
            number: self.number,
            deadline,
        }
    }

    pub(crate) fn reply_to<R>(&self, deadline: Instant) -> ReplyTo<R> {
        ReplyTo::of_own_ask(&self.actors, self.number, deadline)
    }

    pub(crate) async fn reply<R: DeserializeOwned>(&mut self) -> Result<R, CallError> {
        let Ok(reply) = (&mut self.reply).await else { return std::future::pending().await };
        self.actors.decode(Sender::SameType, &reply?, Duration::ZERO).map_err(CallError::Decode)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut asks = self.actors.asks.0.lock();
        asks.remove(&self.number);
        if asks.len() < asks.capacity() / 8 {
            asks.shrink_to_fit();
        }
    }
}

impl<M: Serialize + Send + 'static> ActorHandle<M> {
    /// Sends the message that `message` makes from a [`ReplyTo`], and returns a future for the reply. It works inside and outside an
    /// actor. The node's tells must go to its [`RemoteActors`](super::RemoteActors), as they do in a [`Cluster`](crate::atomr::Cluster).
    ///
    /// The message is sent before this returns, so it keeps its order among the caller's tells to the actor. If the future fails
    /// while the message still waits on this node, the message is withdrawn, and reported as lost. Its dead letter has the reason
    /// `Expired`, or `HandlerFailed` if the actor's node has returned it unread.
    ///
    /// # Errors
    /// The future fails at once in the first five cases, and otherwise after `timeout`. [`CallError::is_unhandled`] says whether
    /// it is safe to ask again.
    ///
    /// | error | cause |
    /// |---|---|
    /// | [`NoHandler`](CallError::NoHandler), [`QuestionRefused`](CallError::QuestionRefused) | No actor is exposed at the path, or its messages have another type. |
    /// | [`Encode`](CallError::Encode), [`TooLarge`](CallError::TooLarge), [`Decode`](CallError::Decode) | The message cannot be sent, or the reply cannot be read. |
    /// | [`Failed`](CallError::Failed) | The `ReplyTo` was dropped, for example because the actor stopped or panicked. Or the reply cannot be sent. |
    /// | [`ConnectionLost`](CallError::ConnectionLost), [`ShuttingDown`](CallError::ShuttingDown) | The actor's node has restarted, or this node is shutting down. |
    /// | [`Unreachable`](CallError::Unreachable) | The actor's node was removed from the cluster and cannot be reached, or has shut down after it got the message. After `timeout`: it cannot be reached. |
    /// | [`NotConnected`](CallError::NotConnected) | The message has waited for `retention`, as for the next process of a node that has shut down. |
    /// | [`DeadlinePassed`](CallError::DeadlinePassed) | No reply has come. |
    pub fn ask<R>(&self, message: impl FnOnce(ReplyTo<R>) -> M, timeout: Duration) -> Ask<R>
    where
        R: DeserializeOwned + Send + 'static,
    {
        let deadline = after(timeout);
        let mut pending = Pending::new(&self.actors);
        let header = Header { ask: Some(pending.header(timeout)), ..Header::default() };
        let message = message(pending.reply_to(deadline));
        let actor = Arc::clone(&self.actor);
        let trace = Arc::<Trace>::default();
        let manifest = type_name::<M>();
        let sent = match encode_behind(&header, &message) {
            Ok(payload) => actor.send(&actor.tell(manifest, &payload), Some(&trace)),
            Err((error, header)) => Err(actor.report(&actor.tell(manifest, &header), error.into())),
        };
        let peer = actor.peer.get().filter(|_| actor.local.is_none()).cloned();
        let removed_before = peer.as_ref().and_then(|peer| peer.presence().removed);
        Ask(Box::pin(async move {
            sent?;
            let failure = async {
                let Some(peer) = &peer else { return std::future::pending().await };
                loss_at(peer, &trace, removed_before).await
            };
            let mut error = tokio::select! {
                biased;
                reply = pending.reply() => return reply,
                error = failure => error,
                _ = actor.node.closing() => {
                    return Err(CallError::ConnectionLost(AssociationError::ShuttingDown));
                }
                () = sleep_until(deadline) => timed_out(&actor),
            };
            if peer.is_some_and(|peer| peer.mailboxes().withdraw(&trace))
                && let CallError::Unreachable { sent, .. } = &mut error
            {
                *sent = false;
            }
            Err(error)
        }))
    }
}

/// Waits until no reply can come from `peer` to the message of `trace`. `removed_before` is from its presence when that was sent.
pub(crate) async fn loss_at(
    peer: &Peer,
    trace: &Trace,
    removed_before: Option<Incarnation>,
) -> CallError {
    tokio::select! {
        biased;
        error = failure(peer, trace) => error,
        error = removal(peer, removed_before) => error,
    }
}

/// Waits until the cluster has removed the peer's process. One that has left may still work off its mailboxes, so it also has to be
/// unreachable.
async fn removal(peer: &Peer, removed_before: Option<Incarnation>) -> CallError {
    let reason = peer.wait_for_presence(|presence| {
        let is_removed = presence.removed != removed_before && presence.removed == presence.process;
        presence.why_unreachable.filter(|_| is_removed)
    });
    CallError::Unreachable { reason: reason.await, sent: true }
}

/// Waits until the message is lost, or the process that has received it is gone.
async fn failure(peer: &Peer, trace: &Trace) -> CallError {
    let process = match peer.mailboxes().arrival(trace).await {
        Ok(process) => process,
        Err(error) => return error,
    };
    let gone = peer.wait_for_presence(|presence| match presence.why_unreachable {
        _ if presence.process != process => {
            Some(CallError::ConnectionLost(AssociationError::Reset))
        }
        Some(reason @ (AssociationError::Quarantined | AssociationError::Goodbye)) => {
            Some(CallError::Unreachable { reason, sent: true })
        }
        _ => None,
    });
    gone.await
}

fn timed_out(actor: &RemoteActor) -> CallError {
    match actor.peer.get().and_then(Peer::why_last_unreachable) {
        Some(reason) => CallError::Unreachable { reason, sent: true },
        None => CallError::DeadlinePassed,
    }
}

impl ActorsCore {
    /// Takes a tell with the manifest `REPLY` or `NO_REPLY`.
    pub(super) fn on_reply(&self, tell: &RemoteTellRef<'_>) -> Result<(), Undelivered> {
        let mut payload = tell.payload;
        let (Ok(process), Ok(number)) = (payload.try_get_u64(), payload.try_get_u64()) else {
            return Err(undecodable("a reply names no ask".into()));
        };
        let is_for_us = Incarnation(process) == self.node.incarnation;
        let ask = if is_for_us { self.asks.0.lock().remove(&number) } else { None };
        if tell.manifest == NO_REPLY {
            let has_stopped = payload.try_get_u8() == Ok(ENTITY_STOPPED);
            let reason = escape_truncated(&String::from_utf8_lossy(payload), MAX_ERROR_BYTES);
            let error = if has_stopped { CallError::EntityStopped } else { CallError::Failed };
            if let Some(ask) = ask {
                let _ = ask.send(Err(error(reason)));
            }
            return Ok(());
        }
        // It has arrived, and the asker has had its error. So nothing is lost.
        if ask.is_none_or(|ask| ask.send(Ok(payload.into())).is_err()) {
            self.node.late_replies.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
