//! What the streams of a connection share with its flow task.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use quinn::RecvStream;
use tokio::sync::{SetOnce, mpsc};

use super::budget::WindowBudget;
use super::ledger::Ledger;
use super::receive::Inbound;
use super::stop::StopWatcher;
use crate::backend::Waiting;
use crate::backend::quic::close::Closing;
use crate::error::AssociationError;
use crate::util::sync::{Mutex, MutexGuard};
use crate::wire::flow::Message;
use crate::wire::parts::Token;

/// It does not keep the connection alive.
pub(in crate::backend::quic) struct Flow {
    /// Whether both sides have a flow stream.
    pub(in crate::backend::quic) negotiated: bool,
    pub(in crate::backend::quic) closing: Closing,
    /// Set if the peer joins large packets.
    pub(in crate::backend::quic) peer_token: SetOnce<Token>,
    /// How many unread bytes this node accepts in each stream.
    pub(super) base_window: AtomicU64,
    pub(super) budget: WindowBudget,
    /// How many streams may receive at a time.
    pub(super) streams: AtomicU64,
    pub(super) ledger: Mutex<Ledger>,
    /// The latest read offset of each open stream whose credit is not sent yet.
    pub(super) credits: Mutex<BTreeMap<u64, u64>>,
    pub(super) jobs: mpsc::UnboundedSender<Job>,
}

/// Work for the connection's flow task.
pub(super) enum Job {
    /// quinn has news for this stream. A stream is queued at most once at a time.
    Drain(Arc<Inbound>),
    Send(Message),
    /// There are credits to send, or more streams.
    Credit,
    /// Read the peer's flow stream.
    Listen(RecvStream),
    /// Run this on the node's runtime, for as long as the flow task at most.
    Spawn(Waiting<()>),
    /// Somebody waits for the end of this sending stream.
    Watch(StopWatcher),
    /// Streams have begun to compete for the link.
    Schedule,
    /// This sending stream uses most of its window.
    Tune(u64),
    /// This receiving stream is long enough to need a window.
    Register(u64, Weak<Inbound>),
    Unregister(u64),
    /// The peer requests this extra window for a stream.
    Request(u64, u64),
    Close(Box<AssociationError>),
}

impl Flow {
    /// Raises the window of all streams from its initial size.
    pub(in crate::backend::quic) fn open_windows(&self, bytes: u64) {
        self.base_window.store(bytes, Ordering::Relaxed);
        self.send(Message::BaseWindow { bytes });
    }

    /// Widens QUIC's connection window for so many streams.
    pub(in crate::backend::quic) fn expect_streams(&self, streams: u32) {
        if self.streams.load(Ordering::Relaxed) < u64::from(streams) {
            self.streams.fetch_max(streams.into(), Ordering::Relaxed);
            self.submit(Job::Credit);
        }
    }

    /// Keeps `stream` if it is the peer's flow stream, and returns any other.
    pub(in crate::backend::quic) fn intercept(&self, stream: RecvStream) -> Option<RecvStream> {
        if !self.negotiated || stream.id().index() > 0 {
            return Some(stream);
        }
        self.submit(Job::Listen(stream));
        None
    }

    /// Runs `task` for as long as the flow task at most.
    pub(in crate::backend::quic) fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + Sync + 'static,
    ) {
        self.submit(Job::Spawn(Box::pin(task)));
    }

    pub(in crate::backend::quic) fn send(&self, message: Message) {
        if self.negotiated {
            self.submit(Job::Send(message));
        }
    }

    /// Replaces the stream's unsent credit, so that credits cannot pile up while the flow stream is blocked.
    pub(super) fn credit(&self, stream: u64, offset: u64) {
        if self.negotiated && self.credits.lock().insert(stream, offset).is_none() {
            self.submit(Job::Credit);
        }
    }

    /// See [`Ledger::is_backlogged`]. `cwnd` may take quinn's lock.
    pub(in crate::backend::quic) fn is_backlogged(&self, cwnd: impl FnOnce() -> u64) -> bool {
        let is_idle = self.ledger().is_idle();
        (!is_idle).then(cwnd).is_some_and(|cwnd| self.ledger().is_backlogged(cwnd))
    }

    pub(super) fn submit(&self, job: Job) {
        // The task ends only with the last stream, or with the runtime.
        let _ = self.jobs.send(job);
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }
}
