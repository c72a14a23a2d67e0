//! Pauses a feed that nobody reads, while further unsent items would exceed the total.
//!
//! A subscriber may read its feeds in any order, so the server cannot choose which one goes on. It sends [`Kind::Paused`] instead of
//! an item. When the application has read up to that frame, the subscriber responds with [`Kind::Demand`], and receives the next
//! frame whether or not the application goes on polling. So a demanded item leaves as a response does, and the [`Backstop`] applies.
//!
//! A feed pauses before it asks its stream for an item. Many waiting streams may yield at once, so it also pauses before it encodes one.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, Semaphore, watch};
use tokio::time::sleep;

use super::taken::Feedback;
use crate::admission::backstop::Backstop;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::{Charge, Class};
use crate::util::sync::Mutex;
use crate::wire::items::{Frame, Kind};

/// How long the last items of an interrupted subscription wait for a subscriber that has no room for them.
pub(super) const LAST_ITEMS_WAIT: Duration = Duration::from_secs(1);

/// The server's side.
pub(crate) struct Demand {
    feedback: Arc<Mutex<Feedback>>,
    backstop: Arc<Backstop>,
    /// The pauses that the subscriber has not responded to. All but the last have ended because memory was released.
    unanswered: u64,
    /// Whether the subscriber waits for the next item.
    is_demanded: bool,
    /// Counts a demanded item as unsent.
    unsent: Option<watch::Receiver<()>>,
    /// Set from the release of memory until the next item. That is not counted yet, so other feeds must not take the same memory.
    resuming: Option<OwnedMutexGuard<()>>,
    /// That of a demanded item which had been yielded. So those of many subscribers go one after another.
    overdraft: Option<Box<Charge>>,
}

impl Demand {
    pub(super) fn new(feedback: Arc<Mutex<Feedback>>, backstop: Arc<Backstop>) -> Self {
        Self {
            feedback,
            backstop,
            unanswered: 0,
            is_demanded: false,
            unsent: None,
            resuming: None,
            overdraft: None,
        }
    }

    /// Waits until the feed may make another item. The last one must have been written. Small items never wait, because a round trip
    /// for each would save little memory.
    pub(super) async fn permit_item(&mut self, writer: &FrameWriter, may_be_large: bool) {
        (self.unsent, self.overdraft) = (None, None);
        if may_be_large && self.backstop.applies_to_feeds(0) {
            // Boxed, to keep the future of every subscription small.
            Box::pin(self.pause(writer, pending())).await;
        }
    }

    /// Whether an item that was yielded, and has `len` bytes when it is encoded, must wait for [`permit_encoding`](Self::permit_encoding).
    /// If the feed `has_waited` for the item, an earlier permission is stale.
    pub(super) fn holds_back(&self, len: usize, has_waited: bool) -> bool {
        (has_waited || !self.is_permitted()) && self.backstop.applies_to_feeds(len as u64)
    }

    fn is_permitted(&self) -> bool {
        self.unsent.is_some() || self.resuming.is_some()
    }

    /// Returns `false` if a shutdown has given up on the subscriber. A feed that `is_finite` waits on.
    pub(super) async fn permit_encoding(
        &mut self,
        writer: &FrameWriter,
        len: usize,
        is_finite: bool,
    ) -> bool {
        let gives_up = async {
            if is_finite {
                pending::<()>().await;
            }
            writer.node.shutting_down().await;
            sleep(LAST_ITEMS_WAIT).await;
        };
        (self.unsent, self.resuming) = (None, None);
        self.pause(writer, gives_up).await;
        // A dead subscriber keeps the overdraft for long, so it is the last resort.
        if self.on_item() && !self.backstop.holder.account().can_spare(len as u64) {
            let mut charge = self.backstop.holder.reserve(Class::Demanded, len).await;
            // The writer counts the bytes.
            charge.set(0);
            self.overdraft = Some(Box::new(charge));
        }
        self.is_permitted()
    }

    /// The feed's item is counted now.
    pub(super) fn on_encoded(&mut self) {
        self.resuming = None;
    }

    /// The feed has made an item. Returns whether that was demanded, so that it has to be sent alone.
    pub(super) fn on_item(&mut self) -> bool {
        let is_demanded = std::mem::take(&mut self.is_demanded);
        self.unsent = is_demanded.then(|| self.backstop.hold());
        is_demanded
    }

    async fn pause(&mut self, writer: &FrameWriter, gives_up: impl Future<Output = ()>) {
        let backstop = Arc::clone(&self.backstop);
        log_decision!(
            state = backstop.holder.describe_overfull(),
            "pausing a feed until it is read"
        );
        tokio::select! {
            biased;
            () = self.ask(writer) => {}
            first = backstop.relieved() => return self.resuming = Some(first),
            () = gives_up => return,
        }
        self.is_demanded = true;
        while backstop.applies() {
            backstop.pause().await;
        }
    }

    /// Waits until the subscriber's application has read all items.
    async fn ask(&mut self, writer: &FrameWriter) {
        // If this fails, so does the next batch.
        if writer.send(Frame::encode(Kind::Paused, &[])).await.is_err() {
            return;
        }
        self.unanswered += 1;
        while self.unanswered > 0 {
            if !poll_fn(|cx| self.feedback.lock().poll_demand(cx)).await {
                pending::<()>().await;
            }
            self.unanswered -= 1;
        }
    }
}

/// The subscriber's side: responds to each pause for which the reader adds a permit to `pauses`.
pub(crate) async fn respond(pauses: &Semaphore, writer: &FrameWriter) {
    while let Ok(pause) = pauses.acquire().await {
        pause.forget();
        // If this fails, the reader learns why.
        let _ = writer.send(Frame::encode(Kind::Demand, &[])).await;
    }
}
