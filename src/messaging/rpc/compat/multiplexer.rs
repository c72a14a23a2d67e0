//! Writes the frames of many subscriptions to one byte stream. Each subscription sees a sending direction of its own.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::{mpsc, oneshot};

use crate::backend::{BidiError, SendHalf, Traffic};
use crate::messaging::rpc::stream::StreamWriter;
use crate::node_state::memory::{Charge, Holder};
use crate::wire::items::{Kind, assign_id};

/// Whole frames of one subscription, their memory, and what tells the subscription that they are written.
pub(super) type Frames = (Bytes, Charge, oneshot::Sender<()>);

/// Unbounded, because each subscription has only one entry in them.
#[derive(Clone)]
pub(super) struct Queues {
    /// Overtakes `items`, so that a new subscriber does not wait for the items of others.
    pub(super) accepted: mpsc::UnboundedSender<Frames>,
    pub(super) items: mpsc::UnboundedSender<Frames>,
}

/// Writes what is queued, until all senders of `items` are gone.
pub(super) async fn write(
    writer: StreamWriter,
    mut accepted: mpsc::UnboundedReceiver<Frames>,
    mut items: mpsc::UnboundedReceiver<Frames>,
) -> io::Result<()> {
    let mut writer = BufWriter::new(writer);
    loop {
        let (next, is_urgent) = tokio::select! {
            biased;
            Some(next) = accepted.recv() => (Some(next), true),
            next = items.recv() => (next, false),
        };
        let Some((frames, _memory, written)) = next else { return writer.shutdown().await };
        // Unless the subscription is cancelled.
        if !written.is_closed() {
            writer.write_all(&frames).await?;
        }
        if is_urgent || items.is_empty() {
            writer.flush().await?;
        }
    }
}

/// One subscription's part of the byte stream.
pub(super) struct Share {
    id: u64,
    queues: Queues,
    memory: Arc<Holder>,
    /// The beginning of a frame.
    partial: BytesMut,
    /// Closes when the last frames are written.
    written: Option<oneshot::Receiver<()>>,
}

impl Share {
    pub(super) fn new(id: u64, queues: Queues, memory: Arc<Holder>) -> Self {
        Self { id, queues, memory, partial: BytesMut::new(), written: None }
    }
}

impl SendHalf for Share {
    fn set_traffic(&mut self, _: Traffic) {}

    fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, BidiError>> {
        self.poll_done(cx).map_ok(|()| usize::MAX)
    }

    fn poll_write(
        &mut self,
        _: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), BidiError>> {
        self.partial.extend_from_slice(&std::mem::take(bytes));
        let len = assign_id(&mut self.partial, self.id);
        if len > 0 {
            let rest = BytesMut::from(&self.partial[len..]);
            let frames = std::mem::replace(&mut self.partial, rest).freeze().slice(..len);
            let is_accepted = frames[0] == Kind::Accepted as u8;
            let queue = if is_accepted { &self.queues.accepted } else { &self.queues.items };
            let (notice, written) = oneshot::channel();
            queue
                .send((frames, self.memory.charge(len as u64), notice))
                .map_err(|_| BidiError::Reset(0))?;
            self.written = Some(written);
        }
        Poll::Ready(Ok(()))
    }

    fn finish(&mut self) {}

    fn poll_done(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BidiError>> {
        if let Some(written) = &mut self.written {
            let _ = ready!(written.poll_unpin(cx));
            self.written = None;
        }
        Poll::Ready(Ok(()))
    }

    fn reset(&mut self, _: u64) {}
}
