//! Pauses a feed that nobody reads, while further unsent items would exceed the total.
//!
//! A subscriber may read its feeds in any order, so the server cannot choose which one goes on. It sends [`Kind::Paused`] instead of
//! an item. When the application has read up to that frame, the subscriber responds with [`Kind::Demand`], and receives the next
//! frame whether or not the application goes on polling. So a demanded item leaves as a response does, and the [`Backstop`] applies.

use std::future::{pending, poll_fn};
use std::sync::Arc;

use tokio::sync::{OwnedMutexGuard, Semaphore, watch};

use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::Backstop;
use crate::util::sync::Mutex;
use crate::wire::items::{Frame, Kind};

/// The server's side.
pub(crate) struct Demand {
    /// Shared, because dropping it cancels the subscription, whose last items may be on their way.
    reader: Arc<Mutex<FrameReader>>,
    backstop: Arc<Backstop>,
    /// The pauses that the subscriber has not responded to. All but the last have ended because memory was released.
    unanswered: u64,
    /// Whether the subscriber waits for the next item.
    is_demanded: bool,
    /// Counts a demanded item as unsent.
    unsent: Option<watch::Receiver<()>>,
    /// Set from the release of memory until the next item. That is not counted yet, so other feeds must not take the same memory.
    resuming: Option<OwnedMutexGuard<()>>,
}

impl Demand {
    pub(super) fn new(reader: Arc<Mutex<FrameReader>>, backstop: Arc<Backstop>) -> Self {
        Self { reader, backstop, unanswered: 0, is_demanded: false, unsent: None, resuming: None }
    }

    /// Waits until the feed may make another item. The last one must have been written. Small items never wait, because a round trip
    /// for each would save little memory.
    pub(super) async fn permit_item(&mut self, writer: &FrameWriter, may_be_large: bool) {
        self.unsent = None;
        if may_be_large && self.backstop.applies_to_feeds() {
            // Boxed, to keep the future of every subscription small.
            Box::pin(self.pause(writer)).await;
        }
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

    async fn pause(&mut self, writer: &FrameWriter) {
        let backstop = Arc::clone(&self.backstop);
        log_decision!(
            state = backstop.holder.describe_overfull(),
            "pausing a feed until it is read"
        );
        tokio::select! {
            biased;
            () = self.ask(writer) => {}
            first = backstop.relieved() => return self.resuming = Some(first),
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
            match poll_fn(|cx| self.reader.lock().poll(cx)).await {
                Ok(Some(Frame { kind: Kind::Demand, .. })) => self.unanswered -= 1,
                // The subscription is cancelled, or the subscriber has broken the protocol.
                _ => pending().await,
            }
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
