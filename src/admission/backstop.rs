//! Pauses running handlers whose responses would otherwise exceed the total.
//!
//! A paused handler may hold the application's locks, so this is the last resort. It applies only while the account is overfull, and
//! only while earlier responses of the method to the same peer are unsent. Those leave without the help of any handler.
//!
//! A feed's item leaves only when the peer's application reads it, and that may wait for the paused feed. So it counts as unsent only
//! if the subscriber has [demanded](crate::messaging::rpc::feed::demand) it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use crate::node_state::decisions::log_decision;
use crate::node_state::memory::Holder;

/// For the responses that one holder is charged with.
#[derive(Debug)]
pub(crate) struct Backstop {
    pub(crate) holder: Arc<Holder>,
    /// Each unsent message holds a receiver. The holder may also have reservations, which only a handler can use up.
    unsent: watch::Sender<()>,
    /// Only the first paused handler waits for memory, so that a release wakes one task.
    paused: Mutex<()>,
    /// The same for feeds without demand.
    undemanded: Arc<Mutex<()>>,
}

impl Backstop {
    pub(super) fn new(holder: Arc<Holder>) -> Arc<Self> {
        let (paused, undemanded) = Default::default();
        Arc::new(Self { holder, unsent: watch::Sender::default(), paused, undemanded })
    }

    /// Counts a message as unsent until the result is dropped.
    pub(crate) fn hold(&self) -> watch::Receiver<()> {
        self.unsent.subscribe()
    }

    pub(crate) fn applies(&self) -> bool {
        self.holder.is_overfull() && !self.unsent.is_closed()
    }

    /// Whether the account is overfull, and the holder has a part in that if it takes `bytes` more.
    pub(crate) fn applies_to_feeds(&self, bytes: u64) -> bool {
        self.holder.is_overfull() && !self.holder.account().is_little(self.holder.held() + bytes)
    }

    /// Waits until the holder is not overfull. The next waiter goes on only when the result is dropped. Cancel-safe.
    pub(crate) async fn relieved(&self) -> OwnedMutexGuard<()> {
        let first = Arc::clone(&self.undemanded).lock_owned().await;
        self.holder.relieved().await;
        first
    }

    /// Waits until it no longer [applies](Self::applies). Cancel-safe.
    pub(crate) async fn pause(&self) {
        log_decision!(
            state = self.holder.describe_overfull(),
            "pausing a handler for lack of memory"
        );
        let _first = self.paused.lock().await;
        tokio::select! {
            biased;
            () = self.unsent.closed() => {}
            () = self.holder.relieved() => {}
        }
    }
}

/// Runs `handler`, but pauses before a poll if `backstop` returns one that [applies](Backstop::applies).
pub(crate) async fn pausable<F: Future>(
    mut handler: Pin<&mut F>,
    backstop: impl Fn() -> Option<Arc<Backstop>>,
) -> F::Output {
    loop {
        let polled = poll_fn(|cx| match backstop().filter(|backstop| backstop.applies()) {
            Some(backstop) => Poll::Ready(Err(backstop)),
            None => handler.as_mut().poll(cx).map(Ok),
        });
        match polled.await {
            Ok(output) => return output,
            // Boxed, to keep the future of every call small.
            Err(backstop) => Box::pin(backstop.pause()).await,
        }
    }
}
