//! [`Mailbox`]: knows the fate of each message that the node has passed to an exposed actor.
//!
//! For each message, atomr takes these steps on the actor's task. The node sees all of them, the first three through an `observer`:
//!
//! 1. The handler begins.
//! 2. The handler ends.
//! 3. If it has panicked, the supervisor decides what follows, and the actor's hooks run.
//! 4. The message's sender is dropped, which is a [`Token`].
//!
//! Steps 1 to 3 do not say which message they are about, and local tells take them too. But a mailbox is a queue, and nobody can clone
//! a token before its handler begins. So if the first token has a clone at step 2, that handler was its message's. If it has none,
//! step 4 is its last drop, and names the message.
//!
//! One case is left. The hooks of step 3 can clone the token too, and a token with one reference looks like one that still waits. So
//! after a panic the first message is *in doubt* until its token shows more, and is never reported as unhandled.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use atomr_core::actor::ActorRef;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::ActorsCore;
use super::token::{Issuer, RealSender, Token};
use crate::error::CallError;
use crate::messaging::mailbox::{
    Backlog, Deferral, Fate, GRACE, Undeliverable, bytes_in_mailbox, local_window,
};
use crate::messaging::sink::Arrival;
use crate::node_state::NodeState;
use crate::node_state::actor_tasks::ActorTask;
use crate::node_state::memory::Charge;
use crate::util::sync::{Mutex, MutexGuard};
use crate::wire::frame::{RemoteTell, RemoteTellRef, Tell};

/// If an actor takes no step for so long, its queue is empty and it is not between two steps.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub(super) struct Mailbox {
    actors: Weak<ActorsCore>,
    node: Arc<NodeState>,
    /// Keeps the entries in the order of atomr's queue. It is a lock of its own, because a token that atomr refuses needs the other.
    enqueuing: Mutex<()>,
    queue: Mutex<Queue>,
    /// Notified when messages are settled.
    settled: Notify,
}

struct Queue {
    /// The number of the first entry.
    first: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    phase: Phase,
    handlers_begun: u64,
    /// How many of the first entries a handler may have panicked on. It may also have been a local tell each time.
    in_doubt: usize,
    /// Whether a local sender has waited in vain since the last message was settled.
    is_stalled: bool,
    /// Whether somebody waits for the next message to be settled.
    is_awaited: bool,
    task: Option<ActorTask>,
    /// Whether atomr has closed its queue. `None` after the actor's task has ended, because tokens in that queue must not keep it alive.
    has_stopped: Option<Box<dyn Fn() -> bool + Send>>,
}

/// The last step that the actor has taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Nothing is left to learn about the last handler.
    Idle,
    Running,
    /// A handler has ended. If its message was an entry, the token's drop follows.
    Ended,
    /// The handler of this message has ended, and the token has a clone. So only the absence of step 3 shows that it has returned.
    EndedWithClone(u64),
    Panicked,
}

struct Entry {
    bytes: usize,
    origin: Origin,
    token: Weak<Token>,
}

/// Who learns what becomes of a message.
enum Origin {
    Peer(Deferral),
    OwnNode(Box<LocalMessage>),
}

struct LocalMessage {
    /// For its dead letter.
    tell: RemoteTell,
    _memory: Charge,
    /// `None` if it was sent during the shutdown, which an actor that sends to itself would never let end.
    _delays_shutdown: Option<watch::Receiver<()>>,
}

impl Mailbox {
    pub(super) fn new<M: Send + 'static>(actors: &ActorsCore, actor: &ActorRef<M>) -> Self {
        let actor = actor.clone();
        Self {
            actors: actors.this.clone(),
            node: Arc::clone(&actors.node),
            enqueuing: Mutex::default(),
            queue: Mutex::new(Queue {
                first: 0,
                entries: VecDeque::new(),
                bytes: 0,
                phase: Phase::Idle,
                handlers_begun: 0,
                in_doubt: 0,
                is_stalled: false,
                is_awaited: false,
                task: None,
                has_stopped: Some(Box::new(move || actor.is_terminated())),
            }),
            settled: Notify::new(),
        }
    }

    /// Passes the `message` of `tell` to `actor`, whose mailbox this is. Without an `arrival` it is from this node.
    pub(super) fn enqueue<M: Send + 'static>(
        self: &Arc<Self>,
        actors: &ActorsCore,
        actor: &ActorRef<M>,
        message: M,
        sender: RealSender,
        tell: &RemoteTellRef<'_>,
        arrival: Option<Arrival<'_>>,
    ) {
        let bytes = bytes_in_mailbox(tell);
        let origin = match arrival {
            Some(arrival) => Origin::Peer(arrival.defer(bytes)),
            None => Origin::OwnNode(Box::new(LocalMessage {
                tell: RemoteTellRef::to_owned(tell),
                _memory: actors.local_messages.charge(bytes as u64),
                _delays_shutdown: self
                    .node
                    .is_running()
                    .then(|| self.node.local_messages.subscribe()),
            })),
        };

        let _enqueuing = self.enqueuing.lock();
        let mut queue = self.queue.lock();
        let number = queue.first + queue.entries.len() as u64;
        let token = Arc::new(Token { issuer: Arc::<Self>::clone(self), number, sender });
        queue.entries.push_back(Entry { bytes, origin, token: Arc::downgrade(&token) });
        queue.bytes += bytes;
        if queue.has_stopped.is_none() {
            return self.settle(queue, number, |_| Fate::Unhandled);
        }
        drop(queue);
        actor.tell_from(message, token.into_sender());
    }

    /// Waits until a sender on this node may add a message. Cancel-safe.
    ///
    /// An actor goes on once the mailbox has stalled, because that may be its own, or that of an actor which waits for it. While
    /// memory is short, it goes on only with one message for each further stall.
    pub(super) async fn wait_for_window(&self) {
        let window = local_window(&self.node);
        let is_actor = || self.node.actor_tasks.has_caller();
        loop {
            let settled = self.shrunk();
            {
                let queue = self.queue.lock();
                let may_overfill = queue.is_stalled && !self.node.memory.is_under_pressure();
                if queue.bytes < window || (may_overfill && is_actor()) {
                    return;
                }
            }
            if timeout(GRACE, settled).await.is_err() {
                self.queue.lock().is_stalled = true;
                if is_actor() {
                    return;
                }
            }
        }
    }

    /// Call this on the actor's task before each instance is made: at its start, and after `pre_restart`.
    pub(super) fn on_instance(&self) {
        let mut queue = self.queue.lock();
        queue.task.get_or_insert_with(|| self.node.actor_tasks.add_caller());
        // atomr still holds the token of the message that has panicked, so even one clone shows.
        if let Some(number) = queue.cloned_token() {
            self.finish(queue, number, Fate::Interrupted);
        }
    }

    pub(super) fn on_handler_begun(&self) {
        let mut queue = self.queue.lock();
        queue.handlers_begun += 1;
        match std::mem::replace(&mut queue.phase, Phase::Running) {
            Phase::EndedWithClone(number) => self.finish(queue, number, Fate::Handled),
            Phase::Panicked => {
                if let Some(number) = queue.cloned_token() {
                    self.finish(queue, number, Fate::Interrupted);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_handler_ended(self: &Arc<Self>) {
        self.node.note_progress();
        let mut queue = self.queue.lock();
        let Some(number) = queue.cloned_token() else {
            queue.phase = Phase::Ended;
            return;
        };
        drop(queue);
        // Step 3 follows without an await. tokio keeps a waker that it gets from `yield_now` until this task's poll has returned.
        let after_poll = Arc::new(AfterPoll { mailbox: Arc::clone(self), number });
        let waker = Waker::from(Arc::clone(&after_poll));
        let _pending = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
        drop(waker);
        self.queue.lock().phase = Phase::EndedWithClone(number);
        // After `block_in_place` it has not kept the waker, because the thread is no worker any more.
        if Arc::strong_count(&after_poll) == 1 {
            self.node.runtime.spawn(async move {
                sleep(QUIET_TIME).await;
                after_poll.wake();
            });
        }
    }

    pub(super) fn on_panic(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        let cloned = match std::mem::replace(&mut queue.phase, Phase::Panicked) {
            Phase::EndedWithClone(number) => Some(number),
            _ => None,
        };
        // The clone of a token in doubt may be that of a hook's, so it does not prove which message this was.
        let is_known = cloned.is_some_and(|number| !queue.is_in_doubt(number));
        if !is_known && queue.in_doubt < queue.entries.len() {
            let number = queue.first + queue.in_doubt as u64;
            queue.in_doubt += 1;
            self.node.runtime.spawn(Arc::clone(self).end_doubt(number));
        }
        if let Some(number) = cloned {
            self.finish(queue, number, Fate::Interrupted);
        }
    }

    /// Gives up message `number` if the actor falls quiet while that is in doubt. A hook then keeps its token.
    async fn end_doubt(self: Arc<Self>, number: u64) {
        loop {
            let handlers_begun = self.queue.lock().handlers_begun;
            sleep(QUIET_TIME).await;
            let queue = self.queue.lock();
            if !queue.is_in_doubt(number) {
                return;
            }
            if queue.handlers_begun == handlers_begun && queue.phase != Phase::Running {
                return self.finish(queue, number, Fate::Interrupted);
            }
        }
    }

    /// The actor's task has ended. `was_cancelled` says whether its runtime has dropped it, which may have been in a handler.
    pub(super) fn close(&self, was_cancelled: impl Fn() -> bool) {
        let mut queue = self.queue.lock();
        queue.task = None;
        queue.has_stopped = None;
        let Some(last_index) = queue.entries.len().checked_sub(1) else { return };
        let last = queue.first + last_index as u64;
        let doubt_end = queue.first + queue.in_doubt as u64;
        // The last message whose handler has begun, or may have.
        let (begun, fate_of_begun) = match queue.phase {
            Phase::EndedWithClone(number) if was_cancelled() => (Some(number), Fate::Interrupted),
            Phase::EndedWithClone(number) => (Some(number), Fate::Handled),
            Phase::Ended if was_cancelled() => (Some(doubt_end), Fate::Interrupted),
            _ => (None, Fate::Unhandled),
        };
        self.settle(queue, last, |number| {
            if Some(number) == begun {
                fate_of_begun
            } else if number < doubt_end {
                Fate::Interrupted
            } else {
                Fate::Unhandled
            }
        });
    }

    /// The handler of message `number` has ended with `fate`. An earlier one that is left has panicked.
    fn finish(&self, mut queue: MutexGuard<'_, Queue>, number: u64, fate: Fate) {
        if number < queue.first {
            return;
        }
        if fate == Fate::Handled {
            // The later ones have waited behind it.
            queue.in_doubt = 0;
        }
        self.settle(queue, number, |other| if other == number { fate } else { Fate::Interrupted });
    }

    /// Settles the entries up to the one with the number `last`.
    fn settle(&self, mut locked: MutexGuard<'_, Queue>, last: u64, fate_of: impl Fn(u64) -> Fate) {
        let queue = &mut *locked;
        let mut lost = Vec::new();
        while queue.first <= last
            && let Some(entry) = queue.entries.pop_front()
        {
            let fate = fate_of(queue.first);
            queue.first += 1;
            queue.bytes -= entry.bytes;
            queue.in_doubt = queue.in_doubt.saturating_sub(1);
            match (entry.origin, CallError::of_fate(fate)) {
                (Origin::Peer(deferral), _) => deferral.settle(fate),
                (Origin::OwnNode(message), Some(cause)) => lost.push((message, cause)),
                (Origin::OwnNode(_), None) => {}
            }
        }
        if queue.entries.len() < queue.entries.capacity() / 8 {
            queue.entries.shrink_to(2 * queue.entries.len());
        }
        queue.is_stalled = false;
        let is_awaited = std::mem::take(&mut queue.is_awaited);
        drop(locked);
        if is_awaited {
            self.settled.notify_waiters();
        }

        // Without the lock, because this may run the application's hook.
        for (message, cause) in lost {
            let Some(actors) = self.actors.upgrade() else { return };
            let actor = actors.remote(&actors.own, &message.tell.target_path);
            actor.report(&message.tell.as_tell(), Undeliverable::at_receiver(cause));
        }
    }
}

impl Queue {
    /// The number of the entry whose token has a clone. It is the first, unless earlier ones have panicked.
    fn cloned_token(&self) -> Option<u64> {
        let candidates = 0..self.entries.len().min(self.in_doubt + 1);
        let index = candidates.rev().find(|index| self.entries[*index].token.strong_count() > 1)?;
        Some(self.first + index as u64)
    }

    fn is_in_doubt(&self, number: u64) -> bool {
        (self.first..self.first + self.in_doubt as u64).contains(&number)
    }

    /// Whether the last drop of the token of message `number` shows that its handler has returned.
    fn has_returned(&self, number: u64) -> bool {
        match self.phase {
            _ if !self.is_in_doubt(number) => true,
            Phase::EndedWithClone(cloned) => cloned == number,
            // Another task can only have had a clone, which a hook has made after the panic.
            Phase::Ended => self.task.as_ref().is_some_and(ActorTask::is_caller),
            Phase::Idle | Phase::Running | Phase::Panicked => false,
        }
    }
}

impl Issuer for Mailbox {
    fn on_token_dropped(&self, number: u64) {
        let mut queue = self.queue.lock();
        // A stopped actor drops the tokens of its queue too. The end of its task follows, and settles them.
        if number < queue.first
            || queue.has_stopped.as_ref().is_none_or(|has_stopped| has_stopped())
        {
            return;
        }
        let fate = if queue.has_returned(number) { Fate::Handled } else { Fate::Interrupted };
        if fate == Fate::Handled {
            queue.phase = Phase::Idle;
        }
        self.finish(queue, number, fate);
    }
}

impl Backlog for Mailbox {
    fn bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    fn shrunk(&self) -> Notified<'_> {
        let settled = self.settled.notified();
        self.queue.lock().is_awaited = true;
        settled
    }
}

/// Woken after the poll in which the handler of message `number` has ended.
struct AfterPoll {
    mailbox: Arc<Mailbox>,
    number: u64,
}

impl Wake for AfterPoll {
    fn wake(self: Arc<Self>) {
        let mut queue = self.mailbox.queue.lock();
        if queue.phase == Phase::EndedWithClone(self.number) && queue.has_stopped.is_some() {
            queue.phase = Phase::Idle;
            self.mailbox.finish(queue, self.number, Fate::Handled);
        }
    }
}
