//! Gives lost tells back to the user's hook.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::{Span, warn};

use crate::error::CallError;
use crate::peer::outbound::Loss;
use crate::peer::pipeline::table::Slot;
use crate::telemetry::event::LostReason;
use crate::util::sync::Mutex;
use crate::util::tasks::start_thread;
use crate::wire::address::Address;
use crate::wire::frame::{RemoteTellRef, TellDecoder, next_frame};
use crate::wire::typed::unpack_tell;

/// How long to wait after the system has refused a thread, before asking again.
const AGAIN: Duration = Duration::from_millis(50);

/// A tell that was accepted and then reported lost; see
/// [`on_dead_letter`](crate::ClusterTransport::on_dead_letter).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter<'a> {
    /// The peer that the tell was for.
    pub to: &'a Address,
    /// The lost tell. For a topic, [`decode_dead_letter`](crate::Topic::decode_dead_letter) returns its message.
    ///
    /// A topic's payload contains the values of the [context](crate::ClusterTransport::with_context) that it was sent with, so
    /// do not log the payload if one of those is a secret. The message in it is plain CBOR, and uses this library's packed
    /// arrays only if it would be too large otherwise.
    pub tell: RemoteTellRef<'a>,
    /// Why it was lost.
    pub reason: LostReason,
    /// Why the peer ran no handler: [`Refused`](CallError::Refused) with the interceptor's reason,
    /// [`NoHandler`](CallError::NoHandler), or [`QuestionRefused`](CallError::QuestionRefused) if it could not decode the
    /// message. For a message to an atomr actor, this also says why it could not be
    /// queued.
    pub cause: Option<&'a CallError>,
    /// Whether the tell was sent over a connection. If so, the peer may have handled it, unless
    /// [`is_unhandled`](Self::is_unhandled) returns `true`.
    pub sent: bool,
}

impl DeadLetter<'_> {
    /// Whether no handler has run for the tell, so that sending it again would not handle it twice. To decide whether to do that,
    /// use [`is_retryable`](Self::is_retryable).
    ///
    /// That is true if the tell was never sent. It is also true if the reason is [`LostReason::HandlerFailed`], because such a
    /// tell becomes a dead letter only if the peer had no handler for it, could not decode it, or refused it. The exception has the
    /// cause [`Failed`](CallError::Failed): an actor or an entity has panicked or stopped, and may have handled the message.
    pub fn is_unhandled(&self) -> bool {
        let is_interrupted = matches!(self.cause, Some(CallError::Failed(_)));
        !self.sent || (self.reason == LostReason::HandlerFailed && !is_interrupted)
    }

    /// Whether the tell may be sent again: it has never left this node, because the peer was unreachable or has restarted. A
    /// repeat succeeds if the peer becomes reachable. Otherwise it comes back once more after
    /// [`retention`](crate::ConfigBuilder::retention), so stop when the peer has left your cluster.
    ///
    /// It is also true if an entity has not taken the message because it cannot start, has moved, or its owner lacks memory. Such a repeat
    /// may come back at once, so pause before it.
    ///
    /// This is false for all other letters, whose repeat could be handled twice or come back at once. For example, the tell is too
    /// large, its actor has stopped, the peer cannot decode it or refuses it, or this node is shutting down.
    pub fn is_retryable(&self) -> bool {
        match self.reason {
            _ if self.sent => false,
            LostReason::Expired | LostReason::PeerRestarted => true,
            _ => matches!(self.cause, Some(CallError::Unavailable(_) | CallError::TooMany)),
        }
    }
}

/// The user's function for dead letters.
pub(crate) type Hook = Box<dyn Fn(DeadLetter<'_>) + Send + Sync>;

/// The lost tells that wait for the user's hook. One thread passes them to the hook, one after another, and
/// ends when none is left.
pub(crate) struct DeadLetters {
    pub(crate) hook: Slot<Hook>,
    /// In a simulation the hook is called at once, without a thread.
    in_place: bool,
    waiting: Mutex<Waiting>,
    given_back: Notify,
}

#[derive(Default)]
struct Waiting {
    /// Each loss with its peer, and the tracing span in which it happened.
    losses: VecDeque<(Address, Loss, Span)>,
    /// Whether a thread is passing them to the hook.
    attended: bool,
    /// Whether the system has refused the last thread.
    refused: bool,
}

impl DeadLetters {
    pub(crate) fn new(in_place: bool) -> Arc<Self> {
        let (hook, waiting) = (Slot::default(), Mutex::default());
        Arc::new(Self { hook, in_place, waiting, given_back: Notify::new() })
    }

    /// Queues the lost tells of the peer `to` for the hook, if there is one.
    pub(crate) fn push(self: &Arc<Self>, to: &Address, losses: impl Iterator<Item = Loss>) {
        if self.hook.get().is_some() {
            let losses: Vec<_> = losses.map(|loss| (to.clone(), loss, Span::current())).collect();
            self.waiting.lock().losses.extend(losses);
            self.attend();
        }
    }

    /// Starts the thread if it is needed. Called regularly, because the system may have refused the thread
    /// before.
    pub(crate) fn attend(self: &Arc<Self>) {
        let mut waiting = self.waiting.lock();
        if waiting.losses.is_empty() || std::mem::replace(&mut waiting.attended, true) {
            return;
        }
        drop(waiting);
        if self.in_place {
            return self.give_back();
        }
        let letters = Arc::clone(self);
        let started = start_thread("cluster-quic-letters", move || letters.give_back());
        let refused = started.is_err();
        let mut waiting = self.waiting.lock();
        let before = std::mem::replace(&mut waiting.refused, refused);
        if let Err(error) = started {
            waiting.attended = false;
            drop(waiting);
            if !before {
                warn!(%error, "cannot spawn a thread for the dead letter hook; retrying");
            }
        }
    }

    fn give_back(&self) {
        while let Some((to, loss, span)) = self.next() {
            let _in_span = span.enter();
            let panics = self.hook.get().map_or(0, |hook| give_back(&to, &loss, &hook));
            if panics > 0 {
                warn!(peer = %to, panics, "the dead letter hook panicked");
            }
        }
        self.given_back.notify_waiters();
    }

    fn next(&self) -> Option<(Address, Loss, Span)> {
        let mut waiting = self.waiting.lock();
        let next = waiting.losses.pop_front();
        waiting.attended = next.is_some();
        next
    }

    /// Waits until the hook has got all lost tells. Cancel-safe.
    pub(crate) async fn given_back(self: &Arc<Self>) {
        loop {
            let given_back = self.given_back.notified();
            self.attend();
            if self.are_given_back() {
                return;
            }
            let _ = timeout(AGAIN, given_back).await;
        }
    }

    fn are_given_back(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.losses.is_empty() && !waiting.attended
    }
}

/// Passes each tell of `loss` to `hook`, in order. A panic affects only its own tell. Returns how many calls
/// panicked. Blocks as long as the hook does.
pub(crate) fn give_back(to: &Address, loss: &Loss, hook: &Hook) -> u64 {
    let (mut number, mut panics) = (0, 0);
    let mut decoder = TellDecoder::default();
    for chunk in &loss.chunks {
        let mut rest = &chunk[..];
        while let Some(frame) = next_frame(&mut rest) {
            let sent = number < loss.sent;
            number += 1;
            // This node encoded these frames itself, so decoding cannot fail.
            let Ok(tell) = decoder.decode(frame) else { continue };
            // The hook may read the payload with any CBOR library.
            let plain = unpack_tell(&tell).ok().flatten();
            let tell = RemoteTellRef { payload: plain.as_deref().unwrap_or(tell.payload), ..tell };
            let letter =
                DeadLetter { to, tell, reason: loss.reason, cause: loss.cause.as_deref(), sent };
            panics += u64::from(catch_unwind(AssertUnwindSafe(|| hook(letter))).is_err());
        }
    }
    panics
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::peer::outbound::{Budget, PeerBudget, TellLane};
    use crate::util::tasks::tests::REFUSED;

    const LIMIT: Duration = Duration::from_secs(20);

    fn push(letters: &Arc<DeadLetters>, target_path: &str) {
        let shared = PeerBudget::new(1 << 20, &Arc::new(Budget::new(1 << 20)));
        let lane = TellLane::new(1024, Arc::new(shared));
        let tell = RemoteTellRef { target_path, manifest: "m", payload: b"", sender_path: None };
        lane.push(&tell, tell.encoded_len()).unwrap();
        letters.push(&Address::new("sys", "b", 1).unwrap(), lane.abandon().into_iter());
    }

    #[tokio::test]
    async fn a_slow_hook_gets_one_loss_after_the_other() {
        let letters = DeadLetters::new(false);
        let (begun, got) = mpsc::channel();
        let (proceed, turn) = mpsc::channel();
        let turn = Mutex::new(turn);
        let hook = move |letter: DeadLetter<'_>| {
            begun.send(letter.tell.target_path.to_owned()).unwrap();
            // A second call at the same time would have sent its letter before it waits here.
            turn.lock().recv_timeout(LIMIT).unwrap();
        };
        assert!(letters.hook.set(crate::HandlerId::DeadLetters, Box::new(hook)).is_ok());
        for target in ["0", "1", "2"] {
            push(&letters, target);
        }
        for target in ["0", "1", "2"] {
            assert_eq!(got.recv_timeout(LIMIT).unwrap(), target);
            let meanwhile = got.recv_timeout(Duration::from_millis(50));
            assert!(meanwhile.is_err(), "{meanwhile:?}");
            assert!(timeout(Duration::ZERO, letters.given_back()).await.is_err());
            proceed.send(()).unwrap();
        }
        letters.given_back().await;
        // Works again after the thread has ended.
        proceed.send(()).unwrap();
        push(&letters, "3");
        letters.given_back().await;
        assert_eq!(got.try_recv().unwrap(), "3");
    }

    #[tokio::test]
    async fn letters_wait_while_the_system_refuses_a_thread() {
        let letters = DeadLetters::new(false);
        let (sender, got) = mpsc::channel();
        let hook =
            move |letter: DeadLetter<'_>| sender.send(letter.tell.target_path.to_owned()).unwrap();
        assert!(letters.hook.set(crate::HandlerId::DeadLetters, Box::new(hook)).is_ok());
        REFUSED.set(3);
        push(&letters, "0");
        push(&letters, "1");
        letters.given_back().await;
        assert_eq!((got.try_recv().unwrap(), got.try_recv().unwrap()), ("0".into(), "1".into()));
    }
}
