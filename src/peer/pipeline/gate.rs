//! [`Gate`]: where an interceptor lets its request proceed, and learns how that has ended.
//!
//! Both are nearly always polled by one task, so neither has to wake the other then.

use std::mem;
use std::task::{Context, Poll, Waker};

use crate::payload::context::CallContext;
use crate::util::sync::Mutex;

/// The request's context, if the interceptor has changed it.
pub(super) type Changed = Option<Box<CallContext>>;

/// `T` is the request's outcome.
pub(super) struct Gate<T>(Mutex<State<T>>);

enum State<T> {
    /// With the request's waker, if that waits.
    Closed(Option<Waker>),
    /// With the interceptor's waker.
    Open(Changed, Waker),
    Ended(T),
}

impl<T: Copy> Gate<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State::Closed(None)))
    }

    /// For the interceptor: opens the gate, and waits for the outcome.
    pub(super) fn poll_outcome(&self, cx: &Context<'_>, changed: &mut Changed) -> Poll<T> {
        let mut state = self.0.lock();
        match &mut *state {
            State::Ended(outcome) => return Poll::Ready(*outcome),
            State::Open(_, interceptor) => interceptor.clone_from(cx.waker()),
            State::Closed(request) => {
                let request = request.take();
                *state = State::Open(changed.take(), cx.waker().clone());
                drop(state);
                request.into_iter().for_each(Waker::wake);
            }
        }
        Poll::Pending
    }

    /// For the request: waits until the gate is open.
    pub(super) fn poll_open(&self, cx: &Context<'_>) -> Poll<Changed> {
        match &mut *self.0.lock() {
            State::Open(changed, _) => return Poll::Ready(changed.take()),
            State::Closed(request) => *request = Some(cx.waker().clone()),
            State::Ended(_) => {}
        }
        Poll::Pending
    }

    /// For the request. Does not wake the interceptor if the task that is `about_to_poll` it is its own.
    pub(super) fn end(&self, outcome: T, about_to_poll: Option<&Waker>) {
        let before = mem::replace(&mut *self.0.lock(), State::Ended(outcome));
        if let State::Open(_, interceptor) = before
            && !about_to_poll.is_some_and(|task| task.will_wake(&interceptor))
        {
            interceptor.wake();
        }
    }
}
