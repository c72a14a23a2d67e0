//! Tells the server of a [counted](crate::Feed::counted) feed how many items the subscriber's application has taken.
//!
//! The subscriber sends that number as its last frame. So the server keeps the stream until then, even after its last item.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::messaging::rpc::typed_stream::frames::{FrameReader, Taken};
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::telemetry::event::Event;
use crate::util::sync::Mutex;
use crate::wire::items::{Frame, Kind};

/// How long the number may delay the shutdown of either node.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(1);

/// The subscriber's side.
pub(crate) async fn report(taken: &Taken, writer: &FrameWriter) {
    let frame = Frame::encode(Kind::Taken, &taken.close().to_be_bytes());
    until_shutdown_is_due(&writer.node, writer.finish(frame)).await;
}

/// What a subscriber sends after its request.
pub(super) struct Feedback {
    reader: FrameReader,
    taken: Option<u64>,
}

impl Feedback {
    /// Shared, because dropping it cancels the subscription, whose last items may be on their way.
    pub(super) fn new(reader: FrameReader) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { reader, taken: None }))
    }

    /// `false` if the subscription is cancelled, or the subscriber has broken the protocol.
    pub(super) fn poll_demand(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let Ok(Some(frame)) = ready!(self.reader.poll(cx)) else { return Poll::Ready(false) };
        if frame.kind == Kind::Taken {
            self.taken = frame.body[..].try_into().ok().map(u64::from_be_bytes);
        }
        Poll::Ready(frame.kind == Kind::Demand)
    }
}

/// The server's count. Dropping it emits the event.
pub(super) struct Tally {
    pub(super) subscriber: Peer,
    pub(super) feed: String,
    /// Set for a finite feed, for whose count a shutdown waits until its deadline.
    pub(super) delays_shutdown: Option<watch::Receiver<()>>,
    pub(super) yielded: Arc<AtomicU64>,
    pub(super) feedback: Arc<Mutex<Feedback>>,
}

impl Tally {
    /// Waits for the subscriber's count.
    pub(super) async fn settle(self) {
        let read = async { while poll_fn(|cx| self.feedback.lock().poll_demand(cx)).await {} };
        match self.delays_shutdown {
            Some(_) => read.await,
            None => until_shutdown_is_due(&self.subscriber.core.node, read).await,
        }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let (yielded, taken) = (self.yielded.load(Relaxed), self.feedback.lock().taken);
        if taken.unwrap_or(0) < yielded {
            let (peer, feed) = (self.subscriber.address().clone(), std::mem::take(&mut self.feed));
            self.subscriber.core.node.public().emit(Event::ItemsNotTaken {
                peer,
                feed,
                yielded,
                taken,
            });
        }
    }
}

async fn until_shutdown_is_due(node: &NodeState, work: impl Future) {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        biased;
        _ = &mut work => {}
        () = node.shutting_down() => drop(timeout(SHUTDOWN_WAIT, work).await),
    }
}
