//! Observes an exposed actor's mailbox, although atomr has no hook for that.
//!
//! Each message gets a [`Token`] as its sender, which atomr drops when the handler has returned, or with the mailbox of an actor that
//! has stopped. An actor may keep a clone of it. But a mailbox is a queue, so a token also settles all earlier messages.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, LazyLock, Weak};

use atomr_core::actor::{
    ActorPath, ActorRef, Address as AtomrAddress, RemoteRef, RemoteSystemMsg, Sender,
    SerializedMessage, UntypedActorRef,
};
use tokio::sync::Notify;
use tokio::task;
use tokio::time::timeout;

use super::exposure::Exposed;
use super::remote::RemoteActor;
use crate::error::CallError;
use crate::messaging::sink::Arrival;
use crate::node_state::actor_tasks::ActorTask;
use crate::node_state::memory::{Holder, SMALL_MESSAGE};
use crate::peer::deadlock::GRACE;
use crate::peer::inbound::deferred::Deferral;
use crate::peer::outbound::outboxes::{MIN_WINDOW_BYTES, bytes_in_mailbox};
use crate::telemetry::event::LostReason;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::tasks::BoxFuture;
use crate::wire::control::Fate;
use crate::wire::frame::{RemoteTell, RemoteTellRef, Tell};

/// The window of a sender on the actor's own node is `lane_budget` divided by this.
const LOCAL_WINDOW_DIVISOR: usize = 4;

#[derive(Default)]
pub(super) struct Mailbox {
    /// Keeps the entries in the order of atomr's queue. A token that is dropped meanwhile needs the state.
    enqueuing: Mutex<()>,
    state: Mutex<State>,
    /// Notified when messages are settled.
    settled: Notify,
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
    /// With the message, for its dead letter.
    OwnNode(Box<RemoteTell>),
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
        actor: &ActorRef<M>,
        message: M,
        sender: RealSender,
        tell: &RemoteTellRef<'_>,
        arrival: Option<Arrival<'_>>,
    ) {
        let bytes = bytes_in_mailbox(tell);
        let origin = match arrival {
            Some(Arrival { peer, tells }) => {
                let (number, deferred) = tells.next_deferred();
                Origin::Peer(deferred.defer(&peer.inbound, number, bytes, &peer.memory.mailboxes))
            }
            None => Origin::OwnNode(Box::new(RemoteTellRef::to_owned(tell))),
        };
        let _enqueuing = self.mailbox.enqueuing.lock();
        let mut state = self.mailbox.state.lock();
        let number = state.first + state.entries.len() as u64;
        let token = Arc::new(Token { exposed: Arc::clone(self), number, sender });
        state.entries.push_back(Entry { bytes, origin, token: Arc::downgrade(&token) });
        state.bytes += bytes;
        if state.task == ActorTask::Uncounted {
            self.set_task(&mut state, ActorTask::Unknown);
        }
        drop(state);
        actor.tell_from(message, token.into_sender());
    }

    /// `None` if the node has memory for `tell` now.
    pub(super) fn wait_for_memory(
        self: &Arc<Self>,
        tell: &RemoteTellRef<'_>,
        holder: &Arc<Holder>,
    ) -> Option<BoxFuture<'static, ()>> {
        let bytes = bytes_in_mailbox(tell);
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

    /// An actor that keeps up has not caused the shortage, and the others may be waiting for it.
    fn has_memory(&self, bytes: usize, holder: &Holder) -> bool {
        if holder.held() == 0 || holder.has_room(bytes as u64) {
            return true;
        }
        let keeps_up = self.mailbox.state.lock().bytes < MIN_WINDOW_BYTES;
        keeps_up && (bytes <= SMALL_MESSAGE || !holder.account().is_nearly_full())
    }

    /// Waits until a sender on this node may add a message. Cancel-safe.
    ///
    /// An actor goes on once the mailbox has stalled, because that may be its own, or that of an actor which waits for it.
    pub(super) async fn wait_for_window(&self) {
        let window = MIN_WINDOW_BYTES.max(self.node.config.lane_budget / LOCAL_WINDOW_DIVISOR);
        let may_be_actor = || task::try_id().is_some_and(|id| self.node.actor_tasks.may_have(id));
        loop {
            let settled = self.mailbox.settled.notified();
            {
                let state = self.mailbox.state.lock();
                if state.bytes < window || (state.is_stalled && may_be_actor()) {
                    return;
                }
            }
            if timeout(GRACE, settled).await.is_err() {
                self.mailbox.state.lock().is_stalled = true;
            }
        }
    }

    /// The actor has stopped. The tokens that are left are not in its mailbox, so it has taken their messages.
    pub(super) fn close_mailbox(&self) {
        let mut state = self.mailbox.state.lock();
        self.set_task(&mut state, ActorTask::Uncounted);
        let count = state.entries.len();
        self.settle(state, count, |_| Fate::Interrupted);
    }

    fn set_task(&self, state: &mut State, task: ActorTask) {
        if state.task != task {
            self.node.actor_tasks.replace(std::mem::replace(&mut state.task, task), task);
        }
    }

    fn on_token_dropped(&self, number: u64) {
        let mut state = self.mailbox.state.lock();
        // How many entries there are up to its own.
        let Some(own) = (number + 1).checked_sub(state.first).map(|n| n as usize) else { return };
        let task = task::try_id().map(ActorTask::Known);
        if !self.actor.has_ended() {
            // An actor that keeps its latest sender drops this one for a clone of the next, whose own drop may never come.
            let is_replaced =
                state.entries.get(own).is_some_and(|next| next.token.strong_count() > 1);
            state.keeps_tokens |= own > 1 || is_replaced;
            task.into_iter().for_each(|task| self.set_task(&mut state, task));
            return self.settle(state, own + usize::from(is_replaced), |_| Fate::Handled);
        }
        let Some(earlier) = own.checked_sub(1) else { return };
        // The actor's task drops the mailbox in order, and then the sender of a message on which the actor has failed. So this token is
        // from the mailbox if a later one is left, unless it is a clone.
        let count = state.entries.len();
        let is_other_task = matches!(state.task, ActorTask::Known(_)) && task != Some(state.task);
        let is_from_mailbox = earlier + 1 < count && !state.keeps_tokens && !is_other_task;
        self.set_task(&mut state, ActorTask::Uncounted);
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
                Origin::OwnNode(tell) => lost.extend(CallError::of_fate(fate).zip(Some(tell))),
            }
        }
        if entries.len() < entries.capacity() / 8 {
            entries.shrink_to(2 * entries.len());
        }
        state.first += count as u64;
        state.is_stalled = false;
        drop(state);
        self.mailbox.settled.notify_waiters();
        self.node.note_progress();
        if !lost.is_empty() {
            self.report_local(lost);
        }
    }

    fn report_local(&self, lost: Vec<(CallError, Box<RemoteTell>)>) {
        let Some(actors) = self.exposed_by.upgrade() else { return };
        let actor = actors.remote(&actors.own, &self.path);
        for (cause, tell) in lost {
            actor.report(&tell.as_tell(), LostReason::HandlerFailed, cause);
        }
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        self.exposed.on_token_dropped(self.number);
    }
}

/// The path in the sender of a message that has none.
static NO_PATH: LazyLock<ActorPath> = LazyLock::new(|| {
    let (protocol, system) = Default::default();
    ActorPath::root(AtomrAddress { protocol, system, host: None, port: None })
});

pub(super) fn is_no_sender(path: &ActorPath) -> bool {
    *path == *NO_PATH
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

/// The same actor as `handle`, in a reference that may be kept without leaving a message unsettled.
pub(super) fn without_token(handle: &Arc<dyn RemoteRef>) -> Arc<dyn RemoteRef> {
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
