//! Flow control and scheduling for the streams of one connection.
//!
//! Unread data must not wait in quinn, which closes the connection when a stream has over 1024 unread fragments. So a
//! [task] drains every stream into a [buffer] of ours. That disables QUIC's flow control, and credits on the
//! *flow stream* replace it. A peer without a flow stream is held back by QUIC, so its streams are read on demand.
//!
//! Every stream has a base window. The [tuner] adds to it from the node's [budget].
//!
//! Lock order: a stream, then quinn's connection, then the [`Ledger`].

mod budget;
mod buffer;
mod grants;
mod ledger;
mod reassembly;
mod receive;
mod send;
mod shares;
mod task;
mod tuner;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use quinn::RecvStream;
use tokio::sync::mpsc;

use super::close::Closing;
use crate::error::AssociationError;
use crate::link::Waiting;
use crate::wire::flow::Message;
pub(super) use budget::WindowBudget;
use grants::Resize;
use ledger::Ledger;
pub(super) use receive::Inbound;
pub(crate) use receive::Receiver;
pub(super) use send::Outbound;
pub(crate) use send::Sender;
pub(super) use task::FlowTask;

/// What the streams of a connection share. It does not keep the connection alive.
pub(super) struct Flow {
    /// Whether both sides have a flow stream.
    pub(super) negotiated: bool,
    pub(super) closing: Closing,
    /// How many unread bytes this node accepts in each stream.
    base_window: AtomicU64,
    budget: WindowBudget,
    /// How many streams may receive at a time.
    streams: AtomicU64,
    ledger: Mutex<Ledger>,
    /// The latest read offset of each open stream whose credit is not sent yet.
    credits: Mutex<BTreeMap<u64, u64>>,
    jobs: mpsc::UnboundedSender<Job>,
}

/// Work for the connection's flow task.
enum Job {
    /// quinn has news for this stream. A stream is queued at most once at a time.
    Drain(Arc<dyn Drain>),
    Send(Message),
    /// There are credits to send, or more streams.
    Credit,
    /// Read the peer's flow stream.
    Listen(RecvStream),
    /// Run this on the node's runtime, for as long as the flow task at most.
    Spawn(Waiting<()>),
    /// Streams have begun to compete for the link.
    Schedule,
    /// This sending stream uses most of its window.
    Tune(u64),
    /// This receiving stream is long enough to need a window.
    Register(u64, Weak<dyn Resize>),
    Unregister(u64),
    /// The peer requests this extra window for a stream.
    Request(u64, u64),
    Close(Box<AssociationError>),
}

trait Drain: Send + Sync {
    fn drain(self: Arc<Self>);
}

impl Flow {
    /// Raises the window of all streams from its initial size.
    pub(super) fn open_windows(&self, bytes: u64) {
        self.base_window.store(bytes, Ordering::Relaxed);
        self.send(Message::BaseWindow { bytes });
    }

    /// Widens QUIC's connection window for so many streams.
    pub(super) fn expect_streams(&self, streams: u32) {
        if self.streams.load(Ordering::Relaxed) < u64::from(streams) {
            self.streams.fetch_max(streams.into(), Ordering::Relaxed);
            self.submit(Job::Credit);
        }
    }

    /// Keeps `stream` if it is the peer's flow stream, and returns any other.
    pub(super) fn intercept(&self, stream: RecvStream) -> Option<RecvStream> {
        if !self.negotiated || stream.id().index() > 0 {
            return Some(stream);
        }
        self.submit(Job::Listen(stream));
        None
    }

    fn send(&self, message: Message) {
        if self.negotiated {
            self.submit(Job::Send(message));
        }
    }

    /// Replaces the stream's unsent credit, so that credits cannot pile up while the flow stream is blocked.
    fn credit(&self, stream: u64, offset: u64) {
        if self.negotiated && lock(&self.credits).insert(stream, offset).is_none() {
            self.submit(Job::Credit);
        }
    }

    fn submit(&self, job: Job) {
        // The task ends only with the last stream, or with the runtime.
        let _ = self.jobs.send(job);
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.ledger)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
