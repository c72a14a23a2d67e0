//! The halves of every kind of stream behind one interface, and the list in which an application keeps them.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Poll, ready};

use bytes::Bytes;
use cluster_quic::ItemSender;
use cluster_quic::handles::{StreamReader, StreamWriter, Uploading};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::sync::{Mutex as AsyncMutex, mpsc};

use super::script::{Reads, ReceiverFate, SenderFate, Side};
use crate::application::Outcome;
use crate::program::Items;
use crate::{KIB, zeros};

#[derive(Serialize, Deserialize)]
pub(super) struct Item(#[serde(with = "cluster_quic::shared_bytes")] pub(super) Bytes);

pub(super) enum Sender {
    /// The stream has no items in this direction.
    Absent,
    Duplex(Box<ItemSender<Item>>),
    Upload(Box<Uploading<Item, ()>>),
    Bytes(StreamWriter),
    /// Feeds and gRPC take a `Stream`, which reads from this channel.
    Channel(mpsc::Sender<Bytes>),
}

/// Yields the length of each item. It holds its handle even after the last one.
pub(super) struct Receiver(BoxStream<'static, Outcome<usize>>);

/// The handles that one node's application keeps for ever.
#[derive(Default)]
pub(crate) struct Kept {
    handles: Mutex<Vec<Box<dyn Send>>>,
    /// For each receiver, an upper bound of the bytes that have arrived and were not read.
    unread: Mutex<Vec<Arc<AtomicUsize>>>,
}

/// What an unread item or end may be charged beyond its payload, for its frame and its buffer.
const ITEM_OVERHEAD_BYTES: usize = KIB;
/// Unread items keep their whole buffer, which may also have held so many bytes of items that were read.
const READ_BUFFER_BYTES: usize = 16 * KIB;

impl Kept {
    /// An upper bound of what the kept receivers may be charged.
    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.lock().unwrap().iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

/// Adds handles to a [`Kept`]. It is weak, so that a node's handlers do not keep the node's streams.
#[derive(Clone)]
pub(super) struct Keeper(Weak<Kept>);

impl Keeper {
    pub(super) fn new(kept: &Arc<Kept>) -> Self {
        Self(Arc::downgrade(kept))
    }

    fn keep(&self, handle: impl Send + 'static) {
        if let Some(kept) = self.0.upgrade() {
            kept.handles.lock().unwrap().push(Box::new(handle));
        }
    }

    fn count_unread(&self, bytes: &Arc<AtomicUsize>) {
        if let Some(kept) = self.0.upgrade() {
            kept.unread.lock().unwrap().push(Arc::clone(bytes));
        }
    }

    /// A sender that is to be kept enters the list first, so that it also outlives a cancellation.
    pub(super) async fn send(&self, side: Side, mut sender: Sender) -> Outcome {
        if side.sender == SenderFate::Kept {
            let sender = Arc::new(AsyncMutex::new(sender));
            self.keep(Arc::clone(&sender));
            return sender.lock().await.send_all(side.sends).await;
        }
        sender.send_all(side.sends).await?;
        match side.sender {
            SenderFate::Finished => drop(sender.finish().await?),
            SenderFate::FinishedAndKept => self.keep(sender.finish().await?),
            SenderFate::Dropped | SenderFate::Kept => {}
        }
        Ok(())
    }

    /// Reads from the other side, which sends up to so many `incoming` items.
    pub(super) async fn read(&self, side: Side, receiver: Receiver, incoming: Items) -> Outcome {
        let receiver = Arc::new(AsyncMutex::new(receiver));
        let overhead =
            (incoming.count + 1) * ITEM_OVERHEAD_BYTES + incoming.bytes().min(READ_BUFFER_BYTES);
        let unread = Arc::new(AtomicUsize::new(incoming.bytes() + overhead));
        if side.receiver == ReceiverFate::Kept {
            self.keep(Arc::clone(&receiver));
            self.count_unread(&unread);
        }
        if side.reads == Reads::Nothing {
            return Ok(());
        }
        let mut receiver = receiver.lock().await;
        while let Some(len) = receiver.0.next().await {
            unread.fetch_sub(len?, Relaxed);
            if side.reads == Reads::OneItem {
                return Ok(());
            }
        }
        unread.store(0, Relaxed);
        Ok(())
    }
}

impl Sender {
    /// Also returns the stream of what is sent.
    pub(super) fn channel() -> (Self, impl Stream<Item = Bytes> + Send + 'static) {
        let (sender, mut items) = mpsc::channel(1);
        (Self::Channel(sender), stream::poll_fn(move |cx| items.poll_recv(cx)))
    }

    async fn send_all(&mut self, items: Items) -> Outcome {
        for _ in 0..items.count {
            let item = Item(zeros(items.len));
            match self {
                Self::Absent => {}
                Self::Duplex(sender) => sender.send(&item).await.map_err(text)?,
                Self::Upload(upload) => upload.send(&item).await.map_err(text)?,
                Self::Bytes(writer) => writer.write_all(&item.0).await.map_err(text)?,
                Self::Channel(sender) => sender.send(item.0).await.map_err(text)?,
            }
        }
        Ok(())
    }

    /// Returns the handle if finishing does not consume it.
    async fn finish(self) -> Outcome<Option<StreamWriter>> {
        match self {
            Self::Absent | Self::Channel(_) => {}
            Self::Duplex(sender) => sender.finish().await.map_err(text)?,
            Self::Upload(upload) => upload.finish().await.map_err(text)?,
            Self::Bytes(mut writer) => {
                writer.shutdown().await.map_err(text)?;
                return Ok(Some(writer));
            }
        }
        Ok(None)
    }
}

impl Receiver {
    /// For a stream that has no items in this direction.
    pub(super) fn absent() -> Self {
        Self(stream::empty().boxed())
    }

    pub(super) fn of_items<E: Display>(
        items: impl Stream<Item = Result<Item, E>> + Send + 'static,
    ) -> Self {
        Self(items.map(|item| item.map(|item| item.0.len()).map_err(text)).boxed())
    }

    pub(super) fn of_bytes(mut reader: StreamReader) -> Self {
        let chunks = stream::poll_fn(move |cx| {
            let mut buffer = [0; 8 * KIB];
            let mut buffer = ReadBuf::new(&mut buffer);
            let read = ready!(Pin::new(&mut reader).poll_read(cx, &mut buffer));
            Poll::Ready(match read.map(|()| buffer.filled().len()) {
                Ok(0) => None,
                read => Some(read.map_err(text)),
            })
        });
        Self(chunks.boxed())
    }
}

pub(super) fn text(error: impl Display) -> String {
    error.to_string()
}
