//! [`Slot`]: the mailbox of one entity on its owner. It outlasts the instances that take its messages, so none is lost between them.

pub(super) mod triggers;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

use self::triggers::Triggers;
use super::counters::Counters;
use super::delivery::Delivery;
use super::naming;
use crate::cluster::entities::placement::Key;
use crate::messaging::mailbox::Backlog;
use crate::util::sync::{Mutex, MutexGuard};

/// An empty mailbox keeps the memory for at most so many messages.
const IDLE_CAPACITY: usize = 4;

pub(super) struct Slot {
    pub(super) path: Arc<str>,
    pub(super) key: Key,
    /// The bytes that the entity takes of the node's memory, without its messages.
    pub(super) footprint: usize,
    /// Of its kind.
    pub(super) counters: Arc<Counters>,
    pub(super) triggers: Triggers,
    /// Whether the latest instance has exempted itself from idleness. Changed only under the lock of the `state`.
    is_kept_alive: AtomicBool,
    state: Mutex<SlotState>,
    /// Notified after an order has come, or an instance has ended. Only the application's tasks wait for this.
    ordered: Notify,
    /// Notified when messages have left the mailbox.
    taken: Notify,
}

#[derive(Default)]
struct SlotState {
    mailbox: VecDeque<Delivery>,
    bytes: usize,
    /// That of the entity's task, while it waits for a change of this state.
    task: Option<Waker>,
    /// Whether the task has found the mailbox empty. A message for a task that is in a handler need not wake it.
    awaits_message: bool,
    /// Whether the instance has a new trigger, or has changed its exemption from idleness, since it has last rested.
    has_new_deadline: bool,
    /// Whether somebody waits for the next message to leave the mailbox.
    is_awaited: bool,
    /// The fencing number of the instance that is running, and what that is to do.
    instance: Option<(u64, Order)>,
    /// Whether its `start` has returned.
    has_started: bool,
    /// Whether an instance is to start without a message, because the key is listed or was kept alive.
    is_wanted: bool,
    /// Whether this member is leaving.
    is_closed: bool,
    /// Whether another entity's `start` has asked this one since its last attempt to start began.
    is_awaited_by_start: bool,
    idle_since: Option<Instant>,
    /// The time under which the [`Residents`](super::residents::Residents) list it as idle.
    listed: Option<Instant>,
}

#[derive(PartialEq, Eq)]
pub(super) enum Idleness {
    Listed,
    Unlisted,
}

/// An order is only ever replaced by a later one of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    Serve,
    /// Stop when the mailbox is empty.
    Finish,
    /// Stop after the present message.
    Stop,
    /// The same, because the entity has another owner, or needs a greater fencing number.
    Move,
    /// Run no further code of the application.
    Abort,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost each message an allocation")]
pub(super) enum Next {
    Message {
        delivery: Delivery,
        /// Whether it has left the mailbox empty.
        is_last: bool,
    },
    Stop,
}

impl Slot {
    pub(super) fn new(path: Arc<str>, key: Key, footprint: usize, counters: Arc<Counters>) -> Self {
        Self {
            path,
            key,
            footprint,
            counters,
            triggers: Triggers::default(),
            is_kept_alive: AtomicBool::new(false),
            state: Mutex::default(),
            ordered: Notify::new(),
            taken: Notify::new(),
        }
    }

    pub(super) fn kind_name(&self) -> &str {
        naming::split(&self.path).map_or("", |(name, _)| name)
    }

    pub(super) fn push(&self, delivery: Delivery) {
        let mut state = self.state.lock();
        self.counters.waiting.add(1);
        state.bytes += delivery.bytes;
        state.is_awaited_by_start |= delivery.is_from_start();
        let is_awaited = std::mem::take(&mut state.awaits_message) || delivery.is_from_start();
        if state.mailbox.capacity() == 0 {
            // Most entities have one message at a time, and keep this memory while they are idle.
            state.mailbox.reserve_exact(1);
        }
        state.mailbox.push_back(delivery);
        if is_awaited {
            wake_task(state);
        }
    }

    pub(super) fn take_all(&self) -> VecDeque<Delivery> {
        let mut state = self.state.lock();
        self.counters.waiting.subtract(state.mailbox.len() as u64);
        state.bytes = 0;
        self.taken.notify_waiters();
        let all = std::mem::take(&mut state.mailbox);
        wake_task(state);
        all
    }

    /// Whether [`next`](Self::next) has something.
    pub(super) fn has_next(&self) -> bool {
        self.state.lock().has_next()
    }

    /// What the running instance does next. `None` if it has to wait.
    pub(super) fn next(&self) -> Option<Next> {
        let mut state = self.state.lock();
        let (_, order) = state.instance?;
        if order >= Order::Stop {
            return Some(Next::Stop);
        }
        let Some(delivery) = state.mailbox.pop_front() else {
            return (order == Order::Finish).then_some(Next::Stop);
        };
        self.counters.waiting.subtract(1);
        state.bytes -= delivery.bytes;
        state.idle_since = None;
        let is_last = state.mailbox.is_empty();
        let is_awaited = std::mem::take(&mut state.is_awaited);
        drop(state);
        if is_awaited {
            self.taken.notify_waiters();
        }
        Some(Next::Message { delivery, is_last })
    }

    /// Waits until [`next`](Self::next) has something, or the instance has to reset its timer. Cancel-safe.
    pub(super) fn woken(&self) -> impl Future<Output = ()> {
        self.until(|state| {
            state.awaits_message = state.mailbox.is_empty();
            if state.awaits_message && state.mailbox.capacity() > IDLE_CAPACITY {
                state.mailbox = VecDeque::new();
            }
            std::mem::take(&mut state.has_new_deadline) || state.has_next()
        })
    }

    /// Whether a message waits that has arrived before the one with this number.
    pub(super) fn has_arrival_before(&self, number: u64) -> bool {
        self.state.lock().mailbox.front().is_some_and(|delivery| delivery.arrival < number)
    }

    /// Waits until the running instance has the order to abort. Cancel-safe.
    pub(super) fn aborted(&self) -> impl Future<Output = ()> {
        self.until(|state| matches!(state.instance, Some((_, Order::Abort))))
    }

    /// Waits until this member is leaving. Cancel-safe.
    pub(super) fn closed(&self) -> impl Future<Output = ()> {
        self.until(|state| state.is_closed)
    }

    /// Waits until this member is leaving, and no message is left. Cancel-safe.
    pub(super) fn drained(&self) -> impl Future<Output = ()> {
        self.until(|state| state.is_closed && state.mailbox.is_empty())
    }

    /// Waits until the next attempt to start must not wait for its turn. Cancel-safe.
    pub(super) fn needs_no_turn(&self) -> impl Future<Output = ()> {
        // A `start` that waits for this entity passes its own turn on.
        self.until(|state| state.is_closed || state.is_awaited_by_start)
    }

    /// Only the entity's task may await this, because all such waits share one waker.
    fn until(&self, condition: impl Fn(&mut SlotState) -> bool) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let mut state = self.state.lock();
            if condition(&mut state) {
                return Poll::Ready(());
            }
            state.task.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            Poll::Pending
        })
    }

    /// Waits in any task until the instance with this `fence` is to stop, or has ended. Cancel-safe.
    pub(super) async fn stop_requested(&self, fence: u64) {
        loop {
            let ordered = self.ordered.notified();
            if self.state.lock().instance != Some((fence, Order::Serve)) {
                return;
            }
            ordered.await;
        }
    }

    pub(super) fn begin(&self, fence: u64) {
        let mut state = self.state.lock();
        let order = if state.is_closed { Order::Finish } else { Order::Serve };
        state.instance = Some((fence, order));
        state.is_awaited_by_start = false;
        self.is_kept_alive.store(false, Ordering::Relaxed);
        drop(state);
        self.triggers.open(fence);
    }

    pub(super) fn note_started(&self) {
        let mut state = self.state.lock();
        state.has_started = true;
        state.is_wanted = false;
    }

    /// Lets an instance start without a message, unless one is serving.
    pub(super) fn want(&self) {
        let mut state = self.state.lock();
        state.is_wanted |= !state.has_started || !matches!(state.instance, Some((_, Order::Serve)));
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.state.lock().is_wanted
    }

    /// Returns whether it was wanted.
    pub(super) fn unwant(&self) -> bool {
        std::mem::take(&mut self.state.lock().is_wanted)
    }

    pub(super) fn keep_alive(&self, fence: u64, is_kept: bool) {
        let mut state = self.state.lock();
        if state.instance.is_some_and(|(running, _)| running == fence) {
            self.is_kept_alive.store(is_kept, Ordering::Relaxed);
            state.has_new_deadline = true;
            wake_task(state);
        }
    }

    pub(super) fn is_kept_alive(&self) -> bool {
        self.is_kept_alive.load(Ordering::Relaxed)
    }

    /// Lets the instance reset its timer.
    fn on_new_trigger(&self) {
        let mut state = self.state.lock();
        state.has_new_deadline = true;
        wake_task(state);
    }

    /// Whether an abort would cost an instance its `post_stop`.
    pub(super) fn has_state(&self) -> bool {
        let state = self.state.lock();
        state.has_started && state.instance.is_some_and(|(_, order)| order != Order::Abort)
    }

    /// Lets the instances finish the mailbox and stop.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.give_order(Order::Finish);
        wake_task(self.state.lock());
    }

    /// If it was unlisted, the caller has to list it under `now`.
    pub(super) fn begin_idleness(&self, now: Instant) -> Idleness {
        let mut state = self.state.lock();
        state.idle_since.get_or_insert(now);
        if state.listed.is_some() {
            return Idleness::Listed;
        }
        state.idle_since = Some(now);
        state.listed = Some(now);
        Idleness::Unlisted
    }

    /// The time under which it belongs in the list. `None` if it is not idle.
    pub(super) fn relist(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let is_idle = state.mailbox.is_empty() && matches!(state.instance, Some((_, Order::Serve)));
        state.listed = state.idle_since.filter(|_| is_idle && !self.is_kept_alive());
        state.listed
    }

    pub(super) fn unlist(&self) -> Option<Instant> {
        self.state.lock().listed.take()
    }

    /// Returns the instance's last order.
    pub(super) fn end(&self) -> Option<Order> {
        let mut state = self.state.lock();
        state.has_started = false;
        state.idle_since = None;
        self.ordered.notify_waiters();
        state.instance.take().map(|(_, order)| order)
    }

    /// The entity's task ends. Its waker would keep its memory for as long as the application keeps an `Instance`.
    pub(super) fn forget_task(&self) {
        self.state.lock().task = None;
    }

    /// `None` if no instance is running.
    pub(super) fn order(&self) -> Option<Order> {
        self.state.lock().instance.map(|(_, order)| order)
    }

    pub(super) fn is_run_by(&self, fence: u64) -> bool {
        self.state
            .lock()
            .instance
            .is_some_and(|(running, order)| running == fence && order != Order::Abort)
    }

    pub(super) fn stop(&self, fence: u64) {
        self.give_order_if(Order::Stop, |running| running == fence);
    }

    /// Lets a new instance follow the running one, unless that has a greater number than `fence`.
    pub(super) fn replace_up_to(&self, fence: u64) {
        self.give_order_if(Order::Move, |running| running <= fence);
    }

    /// Returns whether an instance is running.
    pub(super) fn give_order(&self, order: Order) -> bool {
        self.give_order_if(order, |_| true)
    }

    fn give_order_if(&self, order: Order, is_meant: impl Fn(u64) -> bool) -> bool {
        let mut state = self.state.lock();
        let Some((_, given)) = state.instance.as_mut().filter(|(fence, _)| is_meant(*fence)) else {
            return false;
        };
        *given = order.max(*given);
        wake_task(state);
        self.ordered.notify_waiters();
        true
    }
}

impl SlotState {
    fn has_next(&self) -> bool {
        self.instance.is_some_and(|(_, order)| order > Order::Serve || !self.mailbox.is_empty())
    }
}

fn wake_task(mut state: MutexGuard<'_, SlotState>) {
    let task = state.task.take();
    drop(state);
    task.into_iter().for_each(Waker::wake);
}

impl Backlog for Slot {
    fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    fn shrunk(&self) -> Notified<'_> {
        let taken = self.taken.notified();
        self.state.lock().is_awaited = true;
        taken
    }
}
