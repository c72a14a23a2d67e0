//! Sends the items of one subscription, until its stream or the node ends.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_core::Stream;
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::coop;
use tokio::time::{Instant, timeout_at};

use super::frame::{Frame, Kind, SHUTTING_DOWN};
use crate::node::{Node, OpenSubscription};
use crate::typed::cbor;

/// How long a shutdown waits for more credit. Items with credit have no time limit, or a busy host would lose them.
const GRACE: Duration = Duration::from_millis(250);
/// How much credit the last items may take, because an endless stream may always be ready.
const GRACE_CREDIT: u64 = 1 << 20;

/// The sending side of one subscription.
#[derive(Clone)]
pub(super) struct Out {
    pub(super) node: Arc<Node>,
    pub(super) id: u64,
    pub(super) frames: mpsc::Sender<Frame>,
    /// Overtakes `frames`, so that a new subscriber does not wait for the items of others.
    pub(super) accepted: mpsc::Sender<u64>,
    /// The byte stream holds one reference, and each of its subscriptions of a finite feed another.
    pub(super) finite: Weak<()>,
    /// All credit so far.
    pub(super) granted: watch::Receiver<u64>,
    pub(super) used: u64,
    pub(super) failed: bool,
}

/// The shutdown has ended a subscription before its stream did.
struct Interrupted;

impl Out {
    /// Sends what `handler` returns.
    pub(super) async fn serve<S: Stream<Item: Serialize>>(
        mut self,
        handler: impl Future<Output = Result<S, impl Serialize>>,
        finite: bool,
    ) {
        let open = OpenSubscription::new(&self.node, finite);
        let _finite = self.finite.upgrade().filter(|_| finite);
        let shutting_down = self.node.shutting_down();
        let mut stop = pin!(async { if finite { pending().await } else { shutting_down.await } });
        let served = async {
            let items = tokio::select! {
                biased;
                items = handler => items,
                () = &mut stop => return Err(Interrupted),
            };
            match items {
                Ok(items) => self.forward(pin!(items), stop).await?,
                Err(error) => self.send(Kind::Error, error).await,
            }
            Ok(())
        };
        if served.await.is_err() {
            open.interrupt();
            // Otherwise the byte stream ends now, which every release takes for a lost connection.
            if self.finite.strong_count() > 1 {
                self.send_text(Kind::Failed, SHUTTING_DOWN).await;
            }
        }
    }

    async fn forward(
        &mut self,
        mut items: Pin<&mut impl Stream<Item: Serialize>>,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), Interrupted> {
        let _ = self.accepted.send(self.id).await;
        loop {
            let next = async {
                self.credit().await;
                poll_fn(|cx| items.as_mut().poll_next(cx)).await
            };
            // Sending is outside of this, so that no item is dropped.
            let next = tokio::select! {
                biased;
                () = &mut stop => break,
                next = next => next,
            };
            if !self.send_next(next).await {
                return Ok(());
            }
        }
        let (deadline, limit) = (Instant::now() + GRACE, self.used + GRACE_CREDIT);
        loop {
            if self.used >= limit {
                return Err(Interrupted);
            }
            timeout_at(deadline, self.credit()).await.map_err(|_| Interrupted)?;
            let ready = poll_fn(|cx| match items.as_mut().poll_next(cx) {
                // Without a budget, even a full channel is pending.
                Poll::Pending if coop::has_budget_remaining() => Poll::Ready(Err(Interrupted)),
                Poll::Pending => {
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
                Poll::Ready(next) => Poll::Ready(Ok(next)),
            });
            let next = ready.await?;
            if !self.send_next(next).await {
                return Ok(());
            }
        }
    }

    /// Waits for credit.
    async fn credit(&mut self) {
        let used = self.used;
        if self.granted.wait_for(|granted| *granted > used).await.is_err() {
            // The subscription is cancelled, and its task is being aborted.
            pending().await
        }
    }

    /// Returns whether the subscription goes on.
    async fn send_next(&mut self, next: Option<impl Serialize>) -> bool {
        let Some(item) = next else {
            self.send_text(Kind::End, "").await;
            return false;
        };
        self.send(Kind::Item, item).await;
        !self.failed
    }

    async fn send(&mut self, kind: Kind, value: impl Serialize) {
        // First, so that the number of encoded copies is bounded.
        let Ok(slot) = self.frames.reserve().await else { return self.failed = true };
        let mut body = BytesMut::new();
        let frame = match cbor::encode(&value, &mut body) {
            Ok(()) => Frame { kind, id: self.id, body: body.freeze() },
            Err(error) => Frame {
                kind: Kind::Failed,
                id: self.id,
                body: format!("its response: {error}").into(),
            },
        };
        self.failed = frame.kind == Kind::Failed;
        self.used += frame.cost();
        slot.send(frame);
    }

    pub(super) async fn send_text(&self, kind: Kind, text: &str) {
        let body = Bytes::copy_from_slice(text.as_bytes());
        let _ = self.frames.send(Frame { kind, id: self.id, body }).await;
    }
}
