//! Reads the frames of a typed stream. That is cancel-safe.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use super::writer::FrameWriter;
use crate::error::{AssociationError, CallError, Limit, StreamError};
use crate::messaging::rpc::stream::{Buffered, ByteStream, call_error};
use crate::messaging::rpc::zero_copy;
use crate::node_state::NodeState;
use crate::node_state::memory::{Charge, Class, PeerMemory};
use crate::util::sync::Mutex;
use crate::util::tasks::BoxFuture;
use crate::wire::frame::CHUNK;
use crate::wire::items::{Frame, Kind, Run};

pub(crate) struct FrameReader {
    pub(crate) run: Run,
    parser: Box<Parser>,
    /// Set for a subscription, whose last frame says how it has ended.
    subscriber: Option<Arc<NodeState>>,
    /// Dropped with the reader.
    pub(crate) open: Option<oneshot::Sender<()>>,
    /// Gets a permit for each [`Kind::Paused`] that is read.
    pub(crate) pauses: Option<Arc<Semaphore>>,
    /// Set for a subscription to a counted feed.
    pub(crate) taken: Option<Arc<Taken>>,
    /// Those of a handler's stream, for a shutdown that waits while it is read.
    pub(crate) reads: Option<Arc<AtomicU64>>,
}

/// How many items the application has taken.
#[derive(Default)]
pub(crate) struct Taken(AtomicU64);

impl Taken {
    const CLOSED: u64 = u64::MAX;

    /// Returns the count, which is final.
    pub(crate) fn close(&self) -> u64 {
        self.0.swap(Self::CLOSED, Relaxed)
    }

    /// Returns `false` if the count is closed, so that the application must not get the item.
    fn add_item(&self) -> bool {
        self.0.try_update(Relaxed, Relaxed, |n| (n != Self::CLOSED).then(|| n + 1)).is_ok()
    }
}

/// Parses a byte stream.
struct Parser {
    /// Between two reads. `None` for good if the node's runtime has dropped it.
    reader: Option<Buffered>,
    /// The mutex only makes it `Sync`.
    reading: Option<Mutex<Reading>>,
    intake: Arc<Intake>,
}

/// Yields the reader too, unless the node's runtime has dropped it.
type Reading = BoxFuture<'static, (io::Result<Option<Run>>, Option<Buffered>)>;

/// Where large frames get their memory.
struct Intake {
    memory: Arc<PeerMemory>,
    runtime: Handle,
    /// Set when the frame that is being read begins to wait for memory, or to hold it here or at its sender.
    is_leasing: AtomicBool,
    is_zero_copy: AtomicBool,
    /// For the frames that were read last and the bytes after them, until the application asks for more.
    unread: Mutex<Charge>,
}

impl Intake {
    fn read(self: Arc<Self>, reader: Option<Buffered>) -> Reading {
        Box::pin(async move {
            let Some(mut reader) = reader else { return shut_down() };
            self.unread.lock().set(reader.capacity() as u64);
            let lease = |len| self.lease(len);
            let run = match self.is_zero_copy.load(Relaxed) {
                true => zero_copy::read(&mut reader, &self.memory.account, lease).await,
                false => Run::read(&mut reader, lease).await,
            };
            reader.shrink();
            let len = run.iter().flatten().map(Run::len).sum::<usize>();
            self.unread.lock().set((len + reader.capacity()) as u64);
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

fn shut_down() -> (io::Result<Option<Run>>, Option<Buffered>) {
    (Err(io::Error::other(StreamError::ConnectionLost(AssociationError::ShuttingDown))), None)
}

pub(crate) fn split(stream: ByteStream) -> (FrameReader, FrameWriter) {
    let peer = Arc::clone(&stream.peer().core);
    let intake = Arc::new(Intake {
        memory: Arc::clone(&peer.memory),
        runtime: peer.node.runtime.clone(),
        is_leasing: false.into(),
        is_zero_copy: false.into(),
        unread: Mutex::new(peer.memory.unread.charge(0)),
    });
    let (reader, writer) = stream.into_split();
    let mut writer = FrameWriter::new(Some(writer), &peer);
    writer.monitor = Some(Arc::clone(&reader.monitor));
    let reader = Some(Buffered::new(reader));
    (FrameReader::new(Parser { reader, reading: None, intake }), writer)
}

impl Parser {
    /// `None` if the peer has finished.
    fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Run>, CallError>> {
        let begin = || Mutex::new(Arc::clone(&self.intake).read(self.reader.take()));
        let reading = self.reading.get_or_insert_with(begin).get_mut();
        let mut polled = reading.as_mut().poll(cx);
        if self.intake.is_leasing.swap(false, Relaxed) && polled.is_pending() {
            self.intake.finish_in_task(reading);
            polled = reading.as_mut().poll(cx);
        }
        let (run, reader) = ready!(polled);
        if let (Ok(Some(run)), Some(reader)) = (&run, &reader)
            && run.headers().nth(1).is_none()
        {
            // The application takes the only frame now.
            self.intake.unread.lock().set(reader.capacity() as u64);
        }
        self.reader = reader;
        self.reading = None;
        Poll::Ready(run.map_err(call_error))
    }
}

impl FrameReader {
    fn new(parser: Parser) -> Self {
        Self {
            run: Run::default(),
            parser: Box::new(parser),
            subscriber: None,
            open: None,
            pauses: None,
            taken: None,
            reads: None,
        }
    }

    /// From now on, an item may have [more](Frame::more) than one slice.
    pub(crate) fn zero_copy(self) -> Self {
        self.parser.intake.is_zero_copy.store(true, Relaxed);
        self
    }

    /// Makes the frames end with [`Kind::End`], as those of the `node`'s subscriptions do.
    pub(crate) fn of_subscription(mut self, node: &Arc<NodeState>) -> Self {
        self.subscriber = Some(Arc::clone(node));
        self
    }

    /// The limit that was reached, if it has failed with [`CallError::TooMany`].
    pub(crate) fn limit(&self) -> Limit {
        self.parser.reader.as_ref().map_or(Limit::PeerStreams, |buffered| buffered.reader.limit())
    }

    /// This is the counter's only writer.
    #[inline]
    pub(crate) fn count_read(&self) {
        self.reads.iter().for_each(|reads| reads.store(reads.load(Relaxed) + 1, Relaxed));
    }

    /// `None` if the peer has finished.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame>, CallError>> {
        self.count_read();
        let next = loop {
            let next = match self.run.next() {
                Some(frame) => Ok(Some(frame)),
                None => ready!(self.parser.poll_run(cx)).map(|run| {
                    self.run = run.unwrap_or_default();
                    self.run.next()
                }),
            };
            let (Ok(Some(Frame { kind: Kind::Paused, .. })), Some(pauses)) = (&next, &self.pauses)
            else {
                break next;
            };
            pauses.add_permits(1);
            // The next frame is received even if the application stops polling.
            self.parser.intake.is_leasing.store(true, Relaxed);
        };
        Poll::Ready(match (next, &self.subscriber) {
            (Ok(Some(Frame { kind: Kind::End, .. })), Some(_)) => Ok(None),
            (Ok(None) | Err(CallError::Cancelled), Some(node)) => Err(interruption(node)),
            (Ok(Some(Frame { kind: Kind::Item, .. })), Some(node))
                if self.taken.as_ref().is_some_and(|taken| !taken.add_item()) =>
            {
                Err(interruption(node))
            }
            (next, _) => next,
        })
    }
}

/// Only the shutdown of one of the nodes ends a subscription without its last frame.
fn interruption(subscriber: &NodeState) -> CallError {
    CallError::ConnectionLost(match subscriber.is_running() || subscriber.parent.is_some() {
        true => AssociationError::Goodbye,
        false => AssociationError::ShuttingDown,
    })
}
