//! Takes an `open_stream` out of its queues while its owner does not poll it.
//!
//! It must not go on alone as a call does, because the open stream would keep its permit.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::util::sync::Mutex;

/// How often the owner is woken, and how long it may take to poll. It doubles with each attempt, or a slow owner would
/// never keep its place for long enough.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

struct Slot<F> {
    attempt: Option<Pin<Box<F>>>,
    /// `None` from a probe until the next poll.
    owner: Option<Waker>,
}

/// Runs a cancel-safe attempt. Drops it if the returned future is not polled, and starts another at the next poll.
pub(super) async fn while_polled<F>(runtime: &Handle, start: impl Fn() -> F) -> F::Output
where
    F: Future + Send + 'static,
{
    let slot = Arc::new(Mutex::new(Slot { attempt: None, owner: None }));
    let mut interval = PROBE_INTERVAL;
    poll_fn(|cx| {
        let mut state = slot.lock();
        let first = state.attempt.is_none();
        let polled = state.attempt.get_or_insert_with(|| Box::pin(start())).as_mut().poll(cx);
        state.owner = Some(cx.waker().clone());
        if first && polled.is_pending() {
            runtime.spawn(probe(Arc::downgrade(&slot), interval));
            interval *= 2;
        }
        polled
    })
    .await
}

async fn probe<F>(slot: Weak<Mutex<Slot<F>>>, interval: Duration) {
    loop {
        sleep(interval).await;
        let Some(slot) = slot.upgrade() else { return };
        let mut state = slot.lock();
        let Some(owner) = state.owner.take() else { return state.attempt = None };
        drop(state);
        owner.wake();
    }
}
