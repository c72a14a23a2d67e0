//! Reads and writes the frames of a typed stream. Both are cancel-safe.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::JoinSet;

use crate::error::{AssociationError, CallError, Limit, StreamError};
use crate::messaging::rpc::stream::{ByteStream, StreamReader, StreamWriter};
use crate::messaging::rpc::zero_copy;
use crate::node_state::NodeState;
use crate::node_state::memory::{Charge, Class, PeerMemory};
use crate::util::sync::Mutex;
use crate::util::tasks::BoxFuture;
use crate::wire::MAX_FRAME;
use crate::wire::frame::CHUNK;
use crate::wire::items::{Frame, READ_BUFFER, Run};

pub(crate) struct FrameReader {
    pub(crate) run: Run,
    /// The mutex only makes it `Sync`.
    reading: Mutex<Reading>,
    intake: Arc<Intake>,
    /// See [`StreamReader::limit`].
    pub(crate) limit: Limit,
    /// Dropped with the reader.
    pub(crate) open: Option<oneshot::Sender<()>>,
}

/// Yields the reader too, unless the node's runtime has dropped it.
type Reading = BoxFuture<'static, (io::Result<Option<Run>>, Option<BufReader<StreamReader>>)>;

/// Where large frames get their memory.
struct Intake {
    memory: Arc<PeerMemory>,
    runtime: Handle,
    /// Set when the frame that is being read begins to wait for memory, or to hold it.
    is_leasing: AtomicBool,
    is_zero_copy: AtomicBool,
}

impl Intake {
    fn read(self: Arc<Self>, reader: Option<BufReader<StreamReader>>) -> Reading {
        Box::pin(async move {
            let Some(mut reader) = reader else { return shut_down() };
            let lease = |len| self.lease(len);
            let run = match self.is_zero_copy.load(Relaxed) {
                true => zero_copy::read(&mut reader, &self.memory.account, lease).await,
                false => Run::read_reserving(&mut reader, MAX_FRAME, lease).await,
            };
            (run, Some(reader))
        })
    }

    async fn lease(&self, len: usize) -> Charge {
        // A short frame is not worth a task, unless it has to wait.
        if len <= CHUNK
            && let Some(charge) = self.memory.arriving.try_charge(len as u64)
        {
            return charge;
        }
        self.is_leasing.store(true, Relaxed);
        self.memory.arriving.reserve(Class::Arriving, len).await
    }

    /// Lets a task finish the frame. The application may stop polling, and others need the memory.
    fn finish_in_task(&self, reading: &mut Reading) {
        let mut task = JoinSet::new();
        task.spawn_on(std::mem::replace(reading, Box::pin(pending())), &self.runtime);
        *reading = Box::pin(async move {
            task.join_next().await.and_then(Result::ok).unwrap_or_else(shut_down)
        });
    }
}

fn shut_down() -> (io::Result<Option<Run>>, Option<BufReader<StreamReader>>) {
    (Err(io::Error::other(StreamError::ConnectionLost(AssociationError::ShuttingDown))), None)
}

pub(super) fn split(stream: ByteStream) -> (FrameReader, FrameWriter) {
    let (node, memory) = (Arc::clone(&stream.peer().0.node), Arc::clone(&stream.peer().0.memory));
    let intake = Arc::new(Intake {
        memory,
        runtime: node.runtime.clone(),
        is_leasing: false.into(),
        is_zero_copy: false.into(),
    });
    let (reader, writer) = stream.into_split();
    let reader = BufReader::with_capacity(READ_BUFFER, reader);
    let reading = Mutex::new(Arc::clone(&intake).read(Some(reader)));
    let reader =
        FrameReader { run: Run::default(), reading, intake, limit: Limit::PeerStreams, open: None };
    (reader, FrameWriter::new(Some(writer), node))
}

impl FrameReader {
    /// From now on, an item may have [more](Frame::more) than one slice.
    #[cfg(feature = "tonic")]
    pub(crate) fn zero_copy(self) -> Self {
        self.intake.is_zero_copy.store(true, Relaxed);
        self
    }

    /// `None` if the peer has finished.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame>, CallError>> {
        if let Some(frame) = self.run.next() {
            return Poll::Ready(Ok(Some(frame)));
        }
        let reading = self.reading.get_mut();
        let mut polled = reading.as_mut().poll(cx);
        if self.intake.is_leasing.swap(false, Relaxed) && polled.is_pending() {
            self.intake.finish_in_task(reading);
            polled = reading.as_mut().poll(cx);
        }
        let (run, reader) = ready!(polled);
        if let (Err(_), Some(reader)) = (&run, &reader) {
            self.limit = reader.get_ref().limit();
        }
        *reading = Arc::clone(&self.intake).read(reader);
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
        // Small frames are copied, so that they share a buffer.
        let write = poll_fn(|cx| {
            Poll::Ready(match frame.len() {
                ..READ_BUFFER => pin!(writer.write_all_buf(&mut frame)).poll(cx),
                _ => pin!(writer.write_shared(&mut frame)).poll(cx),
            })
        });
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

    /// For a sender that resets the stream if it is cancelled, and so needs no task to finish a frame.
    #[cfg(feature = "tonic")]
    pub(crate) async fn into_inner(self) -> Option<StreamWriter> {
        self.writer.lock().await.take()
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
