//! Observes an exposed actor's mailbox, although atomr has no hook for that.
//!
//! Each message gets a [`Token`] as its sender, which atomr drops when the handler has returned, or with the mailbox of an actor that
//! has stopped. An actor may keep a clone of it. But a mailbox is a queue, so a token also settles all earlier messages.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use atomr_core::actor::{
    ActorPath, ActorRef, RemoteRef, RemoteSystemMsg, Sender, SerializedMessage, UntypedActorRef,
};
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::task;
use tokio::time::timeout;

use super::Inner;
use super::exposure::Exposed;
use super::remote::{NO_PATH, RemoteActor, is_no_sender, typed};
use crate::error::CallError;
use crate::messaging::sink::Arrival;
use crate::node_state::NodeState;
use crate::node_state::actor_tasks::ActorTask;
use crate::node_state::memory::{Charge, Holder, SMALL_MESSAGE};
use crate::peer::deadlock::GRACE;
use crate::peer::inbound::deferred::Deferral;
use crate::peer::outbound::Ticket;
use crate::peer::outbound::outboxes::MIN_WINDOW_BYTES;
use crate::telemetry::event::LostReason;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::tasks::BoxFuture;
use crate::wire::control::Fate;
use crate::wire::frame::{RemoteTell, RemoteTellRef, Tell};

/// The window of a sender on the actor's own node is `lane_budget` divided by this.
const LOCAL_WINDOW_DIVISOR: usize = 4;

/// How many bytes of messages to one actor may wait on their sender's own node.
pub(super) fn local_window(node: &NodeState) -> usize {
    MIN_WINDOW_BYTES.max(node.config.lane_budget / LOCAL_WINDOW_DIVISOR)
}

/// Whether a message of `bytes` may enter a mailbox that has a `backlog` of so many bytes. An actor that keeps up has not caused a
/// shortage, and the others may be waiting for it.
pub(super) fn has_memory(bytes: usize, holder: &Holder, backlog: impl FnOnce() -> usize) -> bool {
    if holder.held() == 0 || holder.has_room(bytes as u64) {
        return true;
    }
    backlog() < MIN_WINDOW_BYTES && (bytes <= SMALL_MESSAGE || !holder.account().is_nearly_full())
}

#[derive(Default)]
pub(super) struct Mailbox {
    /// Keeps the entries in the order of atomr's queue. A token that is dropped meanwhile needs the state.
    enqueuing: Mutex<()>,
    state: Mutex<State>,
    /// Notified when messages are settled.
    settled: Notify,
    /// Set while the actor was seen to have cloned the first entry's token. Its handler has returned when only the clone is left.
    is_first_cloned: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The number of the first entry.
    first: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    task: ActorTask,
    /// Whether the actor is known to keep clones of tokens.
    keeps_tokens: bool,
    /// The entries before this number have waited behind a message that is finished.
    waited_end: u64,
    /// Whether the sweeper learns of the actor's end at once.
    is_watched: bool,
    /// Whether a local sender has waited in vain since the last message was settled.
    is_stalled: bool,
}

struct Entry {
    bytes: usize,
    origin: Origin,
    token: Weak<Token>,
}

/// Who learns what becomes of a message.
enum Origin {
    Peer(Deferral),
    OwnNode(Box<Local>),
}

struct Local {
    /// For its dead letter.
    tell: RemoteTell,
    _memory: Charge,
    /// `None` if it was sent during the shutdown, which an actor that sends to itself would never let end.
    _delays_shutdown: Option<watch::Receiver<()>>,
}

/// The actor that has sent a message.
pub(super) enum RealSender {
    None,
    Local(UntypedActorRef),
    Remote(Arc<RemoteActor>),
}

struct Token {
    exposed: Arc<Exposed>,
    number: u64,
    sender: RealSender,
}

impl Exposed {
    /// Puts the `message` of `tell` into the mailbox of `actor`, which is this one. Without an `arrival` it is from this node.
    pub(super) fn enqueue<M: Send + 'static>(
        self: &Arc<Self>,
        actors: &Inner,
        actor: &ActorRef<M>,
        message: M,
        sender: RealSender,
        tell: &RemoteTellRef<'_>,
        arrival: Option<Arrival<'_>>,
    ) {
        let bytes = Ticket::bytes_of(tell);
        let origin = match arrival {
            Some(Arrival { peer, tells }) => {
                let (number, deferred) = tells.next_deferred();
                Origin::Peer(deferred.defer(&peer.inbound, number, bytes, &peer.memory.mailboxes))
            }
            None => Origin::OwnNode(Box::new(Local {
                tell: RemoteTellRef::to_owned(tell),
                _memory: actors.local_messages.charge(bytes as u64),
                _delays_shutdown: self
                    .node
                    .is_running()
                    .then(|| self.node.local_messages.subscribe()),
            })),
        };
        let _enqueuing = self.mailbox.enqueuing.lock();
        let mut state = self.mailbox.state.lock();
        let number = state.first + state.entries.len() as u64;
        let token = Arc::new(Token { exposed: Arc::clone(self), number, sender });
        state.entries.push_back(Entry { bytes, origin, token: Arc::downgrade(&token) });
        state.bytes += bytes;
        self.update_task(&mut state, |task| task.with_messages(true));
        // Until the end is noticed, the tokens that the actor has passed on look like those of its mailbox.
        let needs_watch =
            state.entries.len() > 1 && !std::mem::replace(&mut state.is_watched, true);
        drop(state);
        if needs_watch {
            actors.sweeper.watch(self);
        }
        actor.tell_from(message, token.into_sender());
    }

    /// `None` if the node has memory for `tell` now.
    pub(super) fn wait_for_memory(
        self: &Arc<Self>,
        tell: &RemoteTellRef<'_>,
        holder: &Arc<Holder>,
    ) -> Option<BoxFuture<'static, ()>> {
        let bytes = Ticket::bytes_of(tell);
        if self.has_memory(bytes, holder) {
            return None;
        }
        let (this, holder) = (Arc::clone(self), Arc::clone(holder));
        Some(Box::pin(async move {
            let settled = this.mailbox.settled.notified();
            let attempt = || this.has_memory(bytes, &holder).then_some(());
            tokio::select! {
                biased;
                () = holder.wait_for(bytes as u64, attempt) => {}
                () = settled => {}
            }
        }))
    }

    fn has_memory(&self, bytes: usize, holder: &Holder) -> bool {
        has_memory(bytes, holder, || self.mailbox.state.lock().bytes)
    }

    /// Waits until a sender on this node may add a message. Cancel-safe.
    ///
    /// An actor goes on once the mailbox has stalled, because that may be its own, or that of an actor which waits for it. While
    /// memory is short, it goes on only with one message for each further stall.
    pub(super) async fn wait_for_window(&self) {
        let window = local_window(&self.node);
        let may_be_actor = || task::try_id().is_some_and(|id| self.node.actor_tasks.may_have(id));
        loop {
            let settled = self.mailbox.settled.notified();
            {
                let state = self.mailbox.state.lock();
                let may_overfill = state.is_stalled && !self.node.memory.is_under_pressure();
                if state.bytes < window || (may_overfill && may_be_actor()) {
                    return;
                }
            }
            if timeout(GRACE, settled).await.is_err() {
                self.mailbox.state.lock().is_stalled = true;
                if may_be_actor() {
                    return;
                }
            }
        }
    }

    /// The actor has stopped. The tokens that are left are not in its mailbox, so it has taken their messages.
    pub(super) fn close_mailbox(&self) {
        let mut state = self.mailbox.state.lock();
        self.update_task(&mut state, |_| ActorTask::default());
        let count = state.entries.len();
        self.settle(state, count, |_| Fate::Interrupted);
    }

    /// Settles a message whose handler has returned, although the actor keeps a clone of its token.
    pub(super) fn sweep_mailbox(&self) {
        if !self.mailbox.is_first_cloned.load(Ordering::Relaxed) {
            return;
        }
        let state = self.mailbox.state.lock();
        let is_left = state.entries.front().is_some_and(|first| first.token.strong_count() == 1);
        // In this order, because an actor that has failed drops the token only after its end.
        if is_left
            && !self.actor.has_ended()
            && self.mailbox.is_first_cloned.swap(false, Ordering::Relaxed)
        {
            self.settle(state, 1, |_| Fate::Handled);
        }
    }

    fn update_task(&self, state: &mut State, change: impl FnOnce(ActorTask) -> ActorTask) {
        let after = change(state.task);
        self.node.actor_tasks.update(&mut state.task, after);
    }

    fn on_token_dropped(&self, number: u64) {
        let mut state = self.mailbox.state.lock();
        // How many entries there are up to its own.
        let Some(own) = (number + 1).checked_sub(state.first).map(|n| n as usize) else { return };
        let count = state.entries.len();
        if !self.actor.has_ended() {
            // An actor that keeps its latest sender drops this one for a clone of the next, whose own drop may never come.
            let is_cloned =
                state.entries.get(own).is_some_and(|next| next.token.strong_count() > 1);
            self.mailbox.is_first_cloned.store(is_cloned, Ordering::Relaxed);
            state.keeps_tokens |= own > 1 || is_cloned;
            state.waited_end = state.first + count as u64;
            self.update_task(&mut state, ActorTask::with_caller);
            return self.settle(state, own, |_| Fate::Handled);
        }
        let Some(earlier) = own.checked_sub(1) else { return };
        // The actor's task drops the mailbox in order, then the sender of a message on which the actor has failed, and then the clones
        // that it has kept. So a token from the mailbox has later ones left, and has waited behind a failed or a finished message.
        let has_waited = earlier == 1 || (earlier == 0 && number < state.waited_end);
        let is_from_mailbox =
            has_waited && own < count && !state.keeps_tokens && !state.task.excludes_caller();
        self.update_task(&mut state, |_| ActorTask::default());
        self.settle(state, count, |index| match is_from_mailbox && index >= earlier {
            true => Fate::Unhandled,
            false => Fate::Interrupted,
        });
    }

    /// Settles the first `count` entries.
    fn settle(
        &self,
        mut state: MutexGuard<'_, State>,
        count: usize,
        fate_of: impl Fn(usize) -> Fate,
    ) {
        let mut lost = Vec::new();
        let State { entries, bytes, .. } = &mut *state;
        for (index, entry) in entries.drain(..count).enumerate() {
            let fate = fate_of(index);
            *bytes -= entry.bytes;
            match entry.origin {
                Origin::Peer(deferral) => deferral.settle(fate),
                Origin::OwnNode(local) => lost.extend(CallError::of_fate(fate).zip(Some(local))),
            }
        }
        if entries.len() < entries.capacity() / 8 {
            entries.shrink_to(2 * entries.len());
        }
        state.first += count as u64;
        state.is_stalled = false;
        let has_messages = !state.entries.is_empty();
        self.update_task(&mut state, |task| task.with_messages(has_messages));
        drop(state);
        self.mailbox.settled.notify_waiters();
        self.node.note_progress();
        if !lost.is_empty() {
            self.report_local(lost);
        }
    }

    fn report_local(&self, lost: Vec<(CallError, Box<Local>)>) {
        let Some(actors) = self.exposed_by.upgrade() else { return };
        let actor = actors.remote(&actors.own, &self.path);
        for (cause, local) in lost {
            actor.report(&local.tell.as_tell(), LostReason::HandlerFailed, cause);
        }
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        self.exposed.on_token_dropped(self.number);
    }
}

impl Token {
    fn into_sender(self: Arc<Self>) -> Sender {
        match self.sender {
            RealSender::Local(_) => Sender::Local(UntypedActorRef::from_remote(self)),
            _ => Sender::Remote { path: self.path().clone(), handle: self },
        }
    }
}

tokio::task_local! {
    /// Where a token leaves its real sender. atomr's `RemoteRef` cannot be downcast.
    static REAL_SENDER: RefCell<Option<Arc<RemoteActor>>>;
}

/// Returns a handle for answering the actor that sent the present message, if it is on another node. `M` is the type
/// of its messages. Pass `ctx.sender()`.
///
/// The sender must have sent with `tell_from`, and must be [exposed](super::RemoteActors::expose_actor) on its node.
/// Prefer [`RemoteActors::sender`](super::RemoteActors::sender), which also answers actors of this node.
pub fn remote_sender<M: Serialize + Send + 'static>(sender: &Sender) -> Option<ActorRef<M>> {
    match sender {
        Sender::Remote { path, handle } if !is_no_sender(path) => {
            Some(typed(without_token(handle)))
        }
        _ => None,
    }
}

/// The same actor as `handle`, in a reference that may be kept without leaving a message unsettled.
fn without_token(handle: &Arc<dyn RemoteRef>) -> Arc<dyn RemoteRef> {
    let real = REAL_SENDER.sync_scope(RefCell::default(), || {
        handle.path();
        REAL_SENDER.with(RefCell::take)
    });
    match real {
        Some(real) => real,
        None => Arc::clone(handle),
    }
}

impl RemoteRef for Token {
    fn path(&self) -> &ActorPath {
        match &self.sender {
            RealSender::None => &NO_PATH,
            RealSender::Local(actor) => actor.path(),
            RealSender::Remote(actor) => {
                let _ = REAL_SENDER.try_with(|real| real.replace(Some(Arc::clone(actor))));
                &actor.path
            }
        }
    }

    fn tell_serialized(&self, message: SerializedMessage) {
        if let RealSender::Remote(actor) = &self.sender {
            actor.tell_serialized(message);
        }
    }

    fn tell_system(&self, message: RemoteSystemMsg) {
        match (&self.sender, message) {
            (RealSender::Remote(actor), message) => actor.tell_system(message),
            (RealSender::Local(actor), RemoteSystemMsg::Stop) => actor.stop(),
            (RealSender::Local(actor), RemoteSystemMsg::Terminated { actor: stopped }) => {
                actor.notify_watchers(stopped);
            }
            _ => {}
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.path().to_string()).finish()
    }
}
