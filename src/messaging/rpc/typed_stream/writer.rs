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
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::Charge;
use crate::peer::PeerCore;
use crate::util::sync::Mutex;
use crate::wire::frame::CHUNK;
use crate::wire::items::READ_BUFFER;

/// A frame up to this length joins others, because a write of its own would cost more than its bytes.
/// While memory is short, frames join only up to this length together.
const SMALL_FRAME_BYTES: usize = 1024;

/// A small frame that follows another this soon begins a burst. It waits until the sender yields, and the next ones join it.
const BURST_GAP: Duration = Duration::from_micros(20);

/// A handler and the task that ends its stream share it. Dropping the last clone before the end resets the stream.
#[derive(Clone)]
pub(crate) struct FrameWriter {
    /// `None` once it has ended. Locked until a frame is written whole.
    writer: Arc<tokio::sync::Mutex<Option<StreamWriter>>>,
    background: Arc<Mutex<Background>>,
    /// `None` for a subscriber's application, which sends nothing.
    pub(crate) monitor: Option<Arc<dyn StreamMonitor>>,
    pub(crate) node: Arc<NodeState>,
}

struct Background {
    /// Has the task that writes what was not written at once. `None` after its end, because a handle keeps its memory.
    task: Option<JoinSet<()>>,
    /// The small frames that the task writes next. `None` unless it runs.
    joined: Option<Vec<u8>>,
    /// When the last small item was written at once.
    written_at: Option<Instant>,
    /// The length of the joined frames that the task is writing.
    writing: usize,
    /// For `writing` and `joined`.
    memory: Charge,
    /// The most bytes of frames that are encoded together, or that join.
    max_batch: usize,
}

impl Background {
    /// Whether more than [`SMALL_FRAME_BYTES`] of small frames may wait for flow control.
    fn has_memory(&self) -> bool {
        let holder = self.memory.holder();
        let has_memory = holder.has_room(CHUNK as u64);
        if !has_memory {
            log_decision!(
                state = holder.describe(CHUNK as u64),
                "sending items in small batches for lack of memory"
            );
        }
        has_memory
    }

    /// Whether `len` more bytes may join, up to `max` in all.
    fn has_room(&self, len: usize, max: usize) -> bool {
        let Some(joined) = &self.joined else { return false };
        let len = joined.len() + len;
        len <= max.min(self.max_batch)
            && (len <= joined.capacity().max(SMALL_FRAME_BYTES) || self.has_memory())
    }

    /// Returns `false` if the task has ended.
    fn join(&mut self, frames: &[u8]) -> bool {
        let Some(joined) = &mut self.joined else { return false };
        joined.extend_from_slice(frames);
        self.update_charge();
        true
    }

    /// Passes the joined frames to the task. If there are none, the task must end.
    fn take_joined(&mut self) -> Option<Vec<u8>> {
        let frames = self.joined.take().filter(|frames| !frames.is_empty());
        self.joined = frames.is_some().then(Vec::new);
        self.writing = frames.as_ref().map_or(0, Vec::capacity);
        self.update_charge();
        frames
    }

    fn update_charge(&mut self) {
        let joined = self.joined.as_ref().map_or(0, Vec::capacity);
        self.memory.set((self.writing + joined) as u64);
    }
}

/// The right to send frames without waiting.
pub(crate) struct Vacancy<'a> {
    of: &'a FrameWriter,
    writer: OwnedMappedMutexGuard<Option<StreamWriter>, StreamWriter>,
}

impl FrameWriter {
    pub(crate) fn new(writer: Option<StreamWriter>, peer: &PeerCore) -> Self {
        let background = Background {
            task: None,
            joined: None,
            written_at: None,
            writing: 0,
            memory: peer.memory.unsent_items.charge(0),
            max_batch: usize::MAX,
        };
        Self {
            monitor: None,
            writer: Arc::new(writer.into()),
            background: Arc::new(Mutex::new(background)),
            node: Arc::clone(&peer.node),
        }
    }

    /// Lets it get about so many `bytes` ahead of the peer's reader, instead of the default.
    pub(crate) fn set_read_ahead(&self, bytes: Option<usize>) {
        let Some(bytes) = bytes else { return };
        self.background.lock().max_batch = bytes.max(1);
        self.monitor.iter().for_each(|monitor| monitor.set_read_ahead(bytes));
    }

    /// The memory of a `frame` that has to wait before it is sent. Other streams may have the same large buffer.
    pub(crate) fn charge_unsent(&self, frame: &[u8]) -> Arc<Charge> {
        let holder = Arc::clone(self.background.lock().memory.holder());
        match frame.len() {
            len @ ..READ_BUFFER => Arc::new(holder.charge(len as u64)),
            _ => holder.charge_shared(frame),
        }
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
        let memory = self.is_blocked().then(|| self.charge_unsent(&frame));
        let vacancy = self.vacancy().await?;
        drop(memory);
        vacancy.send(frame)
    }

    /// Like [`send`](Self::send), but the item may share its write with others.
    pub(crate) async fn send_item(&self, frame: Bytes) -> Result<(), CallError> {
        if frame.len() > SMALL_FRAME_BYTES {
            return self.send(frame).await;
        }
        {
            let mut background = self.background.lock();
            if background.has_room(frame.len(), CHUNK) && background.join(&frame) {
                return Ok(());
            }
        }
        let vacancy = self.vacancy().await?;
        let now = Instant::now();
        let written_at = self.background.lock().written_at.replace(now);
        if written_at.is_some_and(|at| now - at < BURST_GAP) {
            vacancy.send_in_task(Bytes::new(), None, frame.into());
            return Ok(());
        }
        vacancy.send(frame)
    }

    /// Whether frames of about `len` bytes may [`join`](Self::join) those that flow control holds back.
    pub(crate) fn may_join(&self, len: usize) -> bool {
        len <= SMALL_FRAME_BYTES && self.background.lock().has_room(len.max(1), READ_BUFFER)
    }

    /// How many bytes of frames to encode together, of which the caller would like `wanted`. Flow control may hold all of them back.
    pub(crate) fn batch_limit(&self, wanted: usize) -> usize {
        let background = self.background.lock();
        background.max_batch.min(if background.has_memory() { wanted } else { SMALL_FRAME_BYTES })
    }

    /// Sends `frames` after those that are held back, without waiting. The caller must be the stream's only sender.
    pub(crate) fn join(&self, frames: Bytes) -> Result<(), CallError> {
        if self.background.lock().join(&frames) {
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
    pub(crate) fn send(mut self, frames: Bytes) -> Result<(), CallError> {
        let mut rest = frames.clone();
        // Few bytes are copied, because their buffer may be much larger.
        let written = match frames.len() {
            ..READ_BUFFER => unconstrained(self.writer.write_all_buf(&mut rest)).now_or_never(),
            _ => self.writer.write_shared(&mut rest).now_or_never(),
        };
        match written {
            Some(written) => written.map_err(call_error)?,
            None => {
                let memory = self.of.charge_unsent(&frames);
                self.send_in_task(rest, Some(memory), Vec::new());
            }
        }
        Ok(())
    }

    /// Lets a task write `first`, which is the rest of the buffer that `memory` is for, and then all frames that have `joined` by then.
    fn send_in_task(self, first: Bytes, mut memory: Option<Arc<Charge>>, joined: Vec<u8>) {
        let Self { of, mut writer } = self;
        let shared = Arc::downgrade(&of.background);
        // On another thread than the sender, the task would otherwise take the frames one by one.
        let across_runtimes =
            (first.is_empty() && of.node.is_across_runtimes()).then(|| Arc::clone(&of.node));
        let write = async move {
            let mut next = first;
            loop {
                // The writer keeps an error for the next call.
                let is_open = writer.write_shared(&mut next).await.is_ok();
                drop(memory.take());
                if let Some(node) = &across_runtimes {
                    node.after_application_tasks().await;
                }
                let Some(shared) = shared.upgrade() else { return };
                let mut background = shared.lock();
                if !is_open {
                    background.joined = None;
                }
                let Some(more) = background.take_joined() else {
                    background.task = None;
                    // Under the lock, so that a sender finds either this task or a free writer.
                    return drop(writer);
                };
                next = more.into();
            }
        };
        // Locked first, because the task may end, and the next frame be sent, before this returns.
        let mut background = of.background.lock();
        background.joined = Some(joined);
        background.update_charge();
        background.task.insert(JoinSet::new()).spawn_on(write, &of.node.runtime);
    }
}
