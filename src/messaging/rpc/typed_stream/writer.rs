//! Writes the frames of a typed stream. That is cancel-safe, and small frames in quick succession share a write.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedMappedMutexGuard, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use crate::backend::StreamMonitor;
use crate::error::CallError;
use crate::messaging::rpc::stream::{StreamWriter, call_error};
use crate::node_state::NodeState;
use crate::util::sync::Mutex;
use crate::wire::frame::CHUNK;
use crate::wire::items::READ_BUFFER;

/// A frame up to this length joins others, because a write of its own would cost more than its bytes.
const SMALL_FRAME_BYTES: usize = 1024;

/// A small frame that follows another this soon begins a burst. It waits until the sender yields, and the next ones join it.
const BURST_GAP: Duration = Duration::from_micros(20);

/// A handler and the task that ends its stream share it. Dropping the last clone before the end resets the stream.
#[derive(Clone)]
pub(crate) struct FrameWriter {
    /// `None` once it has ended. Locked until a frame is written whole.
    writer: Arc<tokio::sync::Mutex<Option<StreamWriter>>>,
    background: Arc<Mutex<Background>>,
    monitor: Option<Arc<dyn StreamMonitor>>,
    pub(crate) node: Arc<NodeState>,
}

#[derive(Default)]
struct Background {
    /// Has the task that writes what was not written at once.
    task: JoinSet<()>,
    /// The small frames that the task writes next. `None` unless it runs.
    joined: Option<Vec<u8>>,
    /// When the last small item was written at once.
    written_at: Option<Instant>,
}

/// The right to send frames without waiting.
pub(crate) struct Vacancy<'a> {
    of: &'a FrameWriter,
    writer: OwnedMappedMutexGuard<Option<StreamWriter>, StreamWriter>,
}

impl FrameWriter {
    pub(crate) fn new(writer: Option<StreamWriter>, node: Arc<NodeState>) -> Self {
        let monitor = writer.as_ref().map(StreamWriter::monitor);
        Self { writer: Arc::new(writer.into()), background: Arc::default(), monitor, node }
    }

    /// Waits until the last frame is written.
    pub(crate) async fn vacancy(&self) -> Result<Vacancy<'_>, CallError> {
        let locked = Arc::clone(&self.writer).lock_owned().await;
        let writer =
            OwnedMutexGuard::try_map(locked, Option::as_mut).map_err(|_| CallError::Cancelled)?;
        writer.check().map_err(call_error)?;
        Ok(Vacancy { of: self, writer })
    }

    /// Waits until the last frame is written, and then takes this one without waiting. So a cancelled call has sent nothing.
    pub(crate) async fn send(&self, frame: Bytes) -> Result<(), CallError> {
        self.vacancy().await?.send(frame)
    }

    /// Like [`send`](Self::send), but the item may share its write with others.
    pub(crate) async fn send_item(&self, frame: Bytes) -> Result<(), CallError> {
        if frame.len() > SMALL_FRAME_BYTES {
            return self.send(frame).await;
        }
        if let Some(joined) = &mut self.background.lock().joined
            && joined.len() + frame.len() <= CHUNK
        {
            joined.extend_from_slice(&frame);
            return Ok(());
        }
        let vacancy = self.vacancy().await?;
        let now = Instant::now();
        let written_at = self.background.lock().written_at.replace(now);
        if written_at.is_some_and(|at| now - at < BURST_GAP) {
            vacancy.send_in_task(Bytes::new(), frame.into());
            return Ok(());
        }
        vacancy.send(frame)
    }

    /// Whether frames of about `len` bytes may [`join`](Self::join) those that flow control holds back.
    pub(crate) fn may_join(&self, len: usize) -> bool {
        let has_room = |joined: &Vec<u8>| joined.len() < READ_BUFFER;
        len <= SMALL_FRAME_BYTES && self.background.lock().joined.as_ref().is_some_and(has_room)
    }

    /// Sends `frames` after those that are held back, without waiting. The caller must be the stream's only sender.
    pub(crate) fn join(&self, frames: Bytes) -> Result<(), CallError> {
        if let Some(joined) = &mut self.background.lock().joined {
            joined.extend_from_slice(&frames);
            return Ok(());
        }
        // The task has ended meanwhile, and has unlocked the writer.
        unconstrained(self.send(frames)).now_or_never().unwrap_or(Err(CallError::Cancelled))
    }

    /// Whether flow control holds frames back.
    pub(crate) fn is_blocked(&self) -> bool {
        self.background.lock().joined.is_some()
    }

    /// See [`StreamMonitor::lift_window`].
    pub(crate) fn lift_window(&self) {
        self.monitor.iter().for_each(|monitor| monitor.lift_window());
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

impl Vacancy<'_> {
    pub(crate) fn send(mut self, mut frames: Bytes) -> Result<(), CallError> {
        // Few bytes are copied, because their buffer may be much larger.
        let written = match frames.len() {
            ..READ_BUFFER => unconstrained(self.writer.write_all_buf(&mut frames)).now_or_never(),
            _ => self.writer.write_shared(&mut frames).now_or_never(),
        };
        match written {
            Some(written) => written.map_err(call_error)?,
            None => self.send_in_task(frames, Vec::new()),
        }
        Ok(())
    }

    /// Lets a task write `first`, and then all frames that have `joined` by then.
    fn send_in_task(self, first: Bytes, joined: Vec<u8>) {
        let Self { of, mut writer } = self;
        let shared = Arc::downgrade(&of.background);
        // On another thread than the sender, the task would otherwise take the frames one by one.
        let across_runtimes =
            (first.is_empty() && of.node.is_across_runtimes()).then(|| Arc::clone(&of.node));
        let write = async move {
            let mut next = first;
            loop {
                // The writer keeps an error for the next call.
                let is_open = writer.write_owned(next).await.is_ok();
                if let Some(node) = &across_runtimes {
                    node.after_application_tasks().await;
                }
                let Some(shared) = shared.upgrade() else { return };
                let joined = &mut shared.lock().joined;
                let Some(more) = joined.take().filter(|more| is_open && !more.is_empty()) else {
                    // Under the lock, so that a sender finds either this task or a free writer.
                    return drop(writer);
                };
                *joined = Some(Vec::new());
                next = more.into();
            }
        };
        // Locked first, because the task may end, and the next frame be sent, before this returns.
        let mut background = of.background.lock();
        background.joined = Some(joined);
        while background.task.try_join_next().is_some() {}
        background.task.spawn_on(write, &of.node.runtime);
    }
}
