//! [`Slot`]: the mailbox of one entity on its owner. It outlasts the instances that take its messages, so none is lost between them.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::Notify;

use super::delivery::Delivery;
use crate::cluster::entities::placement::Key;
use crate::messaging::mailbox::Backlog;
use crate::util::sync::Mutex;

pub(super) struct Slot {
    pub(super) path: Arc<str>,
    pub(super) key: Key,
    state: Mutex<SlotState>,
    /// Has a permit for the entity's task after a message or an order has come.
    wake: Notify,
    aborted: Notify,
    /// Notified when messages have left the mailbox.
    taken: Notify,
}

#[derive(Default)]
struct SlotState {
    mailbox: VecDeque<Delivery>,
    bytes: usize,
    /// The fencing number of the instance that is running, and what that is to do.
    instance: Option<(u64, Order)>,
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

pub(super) enum Next {
    Message(Delivery),
    Stop,
}

impl Slot {
    pub(super) fn new(path: Arc<str>, key: Key) -> Self {
        Self {
            path,
            key,
            state: Mutex::default(),
            wake: Notify::new(),
            aborted: Notify::new(),
            taken: Notify::new(),
        }
    }

    pub(super) fn push(&self, delivery: Delivery) {
        let mut state = self.state.lock();
        state.bytes += delivery.bytes;
        state.mailbox.push_back(delivery);
        drop(state);
        self.wake.notify_one();
    }

    pub(super) fn take_all(&self) -> VecDeque<Delivery> {
        let mut state = self.state.lock();
        state.bytes = 0;
        self.taken.notify_waiters();
        std::mem::take(&mut state.mailbox)
    }

    /// What the running instance does next. `None` if it has to wait.
    pub(super) fn next(&self) -> Option<Next> {
        let mut state = self.state.lock();
        let (_, order) = state.instance?;
        if order >= Order::Stop {
            return Some(Next::Stop);
        }
        let Some(delivery) = state.mailbox.pop_front() else {
            if state.mailbox.capacity() > 4 {
                state.mailbox = VecDeque::new();
            }
            return (order == Order::Finish).then_some(Next::Stop);
        };
        state.bytes -= delivery.bytes;
        drop(state);
        self.taken.notify_waiters();
        Some(Next::Message(delivery))
    }

    /// Waits until [`next`](Self::next) may have changed. Cancel-safe.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Waits until the running instance has the order to abort. Cancel-safe.
    pub(super) async fn aborted(&self) {
        let aborted = self.aborted.notified();
        if self.order() != Some(Order::Abort) {
            aborted.await;
        }
    }

    pub(super) fn begin(&self, fence: u64, order: Order) {
        self.state.lock().instance = Some((fence, order));
    }

    /// Returns the instance's last order.
    pub(super) fn end(&self) -> Option<Order> {
        self.state.lock().instance.take().map(|(_, order)| order)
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
        drop(state);
        self.wake.notify_one();
        if order == Order::Abort {
            self.aborted.notify_waiters();
        }
        true
    }
}

impl Backlog for Slot {
    fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    fn shrunk(&self) -> &Notify {
        &self.taken
    }
}
