//! Reads and writes the frames of a typed stream. Both are cancel-safe.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::JoinSet;

use crate::error::{AssociationError, CallError, StreamError};
use crate::messaging::rpc::stream::{ByteStream, StreamReader, StreamWriter};
use crate::node_state::NodeState;
use crate::node_state::memory::{Class, PeerMemory};
use crate::util::sync::Mutex;
use crate::util::tasks::BoxFuture;
use crate::wire::MAX_FRAME;
use crate::wire::items::{Frame, READ_BUFFER, Run};

pub(crate) struct FrameReader {
    pub(crate) run: Run,
    /// The mutex only makes it `Sync`.
    reading: Mutex<Reading>,
    memory: Arc<PeerMemory>,
    /// Dropped with the reader.
    pub(crate) open: Option<oneshot::Sender<()>>,
}

type Reading = BoxFuture<'static, (io::Result<Option<Run>>, BufReader<StreamReader>)>;

fn read(mut reader: BufReader<StreamReader>, memory: Arc<PeerMemory>) -> Reading {
    Box::pin(async move {
        let memory = &*memory;
        let lease = |len| async move {
            let is_covered = memory.covers(Class::Item, len);
            if is_covered { Some(Box::pin(memory.lease(Class::Item, len)).await) } else { None }
        };
        (Run::read_reserving(&mut reader, MAX_FRAME, lease).await, reader)
    })
}

pub(super) fn split(stream: ByteStream) -> (FrameReader, FrameWriter) {
    let (node, memory) = (Arc::clone(&stream.peer().0.node), Arc::clone(&stream.peer().0.memory));
    let (reader, writer) = stream.into_split();
    let reader = BufReader::with_capacity(READ_BUFFER, reader);
    let reading = Mutex::new(read(reader, Arc::clone(&memory)));
    let reader = FrameReader { run: Run::default(), reading, memory, open: None };
    (reader, FrameWriter::new(Some(writer), node))
}

impl FrameReader {
    /// `None` if the peer has finished.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame>, CallError>> {
        if let Some(frame) = self.run.next() {
            return Poll::Ready(Ok(Some(frame)));
        }
        let reading = self.reading.get_mut();
        let (run, reader) = ready!(reading.as_mut().poll(cx));
        *reading = read(reader, Arc::clone(&self.memory));
        self.run = run.map_err(call_error)?.unwrap_or_default();
        Poll::Ready(Ok(self.run.next()))
    }
}

/// A handler and the task that ends its stream share it. Dropping the last clone before the end resets the stream.
#[derive(Clone)]
pub(crate) struct FrameWriter {
    /// `None` once it has ended. Locked until a frame is written whole.
    writer: Arc<tokio::sync::Mutex<Option<StreamWriter>>>,
    /// Has the task that writes the rest of the last frame, if flow control has held that back.
    background: Arc<Mutex<JoinSet<()>>>,
    pub(crate) node: Arc<NodeState>,
}

impl FrameWriter {
    pub(crate) fn new(writer: Option<StreamWriter>, node: Arc<NodeState>) -> Self {
        Self { writer: Arc::new(writer.into()), background: Arc::default(), node }
    }

    /// Waits until the last frame is written, and then takes this one without waiting. So a cancelled call has sent nothing.
    pub(crate) async fn send(&self, mut frame: Bytes) -> Result<(), CallError> {
        let locked = Arc::clone(&self.writer).lock_owned().await;
        let mut writer =
            OwnedMutexGuard::try_map(locked, Option::as_mut).map_err(|_| CallError::Cancelled)?;
        let write = poll_fn(|cx| Poll::Ready(pin!(writer.write_all_buf(&mut frame)).poll(cx)));
        if let Poll::Ready(written) = write.await {
            return written.map_err(call_error);
        }
        // Locked first, because the task may end, and the next frame be sent, before this returns.
        let mut background = self.background.lock();
        *background = JoinSet::new();
        // The writer keeps an error, for the next call.
        background
            .spawn_on(async move { drop(writer.write_owned(frame).await) }, &self.node.runtime);
        Ok(())
    }

    /// Sends `last`, which may be empty, and waits until the peer's transport has everything.
    pub(crate) async fn finish(&self, last: Bytes) -> Result<(), CallError> {
        self.send(last).await?;
        let mut writer = self.writer.lock().await.take().ok_or(CallError::Cancelled)?;
        writer.shutdown().await.map_err(call_error)
    }
}

fn call_error(error: io::Error) -> CallError {
    match error.downcast::<StreamError>() {
        Ok(error) => error.into(),
        Err(error) => CallError::ConnectionLost(AssociationError::Protocol(error.to_string())),
    }
}
