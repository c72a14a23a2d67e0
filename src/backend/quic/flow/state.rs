//! What the streams of a connection share with its flow task.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures_util::FutureExt;
use quinn::RecvStream;
use tokio::sync::{SetOnce, mpsc};
use tokio::task::AbortHandle;

use super::ledger::Ledger;
use super::stop::StopWatcher;
use crate::backend::Waiting;
use crate::backend::quic::close::Closing;
use crate::config::Config;
use crate::config::memory::CONNECTION_BYTES;
use crate::error::AssociationError;
use crate::node_state::memory::PeerMemory;
use crate::util::sync::{Mutex, MutexGuard};
use crate::wire::flow::Message;
use crate::wire::parts::Token;

/// It does not keep the connection alive.
pub(in crate::backend::quic) struct Flow {
    pub(in crate::backend::quic) closing: Closing,
    /// Set if the peer joins large packets.
    pub(in crate::backend::quic) peer_token: SetOnce<Token>,
    /// Set when the peer's hello is accepted.
    pub(super) terms: OnceLock<Terms>,
    /// How many bytes of the credit that this node has given are unspent or in flight.
    pub(super) credit_given: AtomicU64,
    /// How many streams may receive at a time.
    pub(super) streams: AtomicU64,
    pub(super) ledger: Mutex<Ledger>,
    /// The latest read offset of each open stream that is not sent yet.
    pub(super) offsets: Mutex<BTreeMap<u64, u64>>,
    pub(super) jobs: mpsc::UnboundedSender<Job>,
}

/// Keeps the flow task running. The link holds it, and so does each direction of a stream until its end.
pub(in crate::backend::quic) struct FlowTask {
    pub(in crate::backend::quic) flow: Arc<Flow>,
    pub(super) task: AbortHandle,
}

impl Drop for FlowTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What this node accepts from an admitted peer.
pub(super) struct Terms {
    pub(super) memory: Arc<PeerMemory>,
    /// How many unread bytes each stream may have at most.
    pub(super) max_window: u64,
}

/// What the flow task asks of a receiving stream.
pub(super) trait Drained: Send + Sync {
    /// Takes what quinn has for the stream, and wakes its reader.
    fn drain(self: Arc<Self>);

    /// Moves the extra window towards `wanted`, and returns it.
    fn resize(&self, wanted: u64) -> u64;
}

/// Work for the connection's flow task.
pub(super) enum Job {
    /// quinn has news for this stream. A stream is queued at most once at a time.
    Drain(Arc<dyn Drained>),
    Send(Message),
    /// There are read offsets to send, or more streams.
    Flush,
    /// This node needs more credit.
    RenewCredit,
    /// So does the peer.
    GiveCredit {
        settled: u64,
        wanted: u64,
    },
    /// The peer recalls its credit.
    Recalled,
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
    Register(u64, Weak<dyn Drained>),
    Unregister(u64),
    /// The peer requests this extra window for a stream.
    Request(u64, u64),
    Close(Box<AssociationError>),
}

impl Flow {
    /// Lets the peer go beyond the initial windows, with credit.
    pub(in crate::backend::quic) fn admit(&self, config: &Config, memory: &Arc<PeerMemory>) {
        let terms = self
            .terms
            .get_or_init(|| Terms { memory: Arc::clone(memory), max_window: config.max_window() });
        // Not part of the terms, which the handles of streams keep after the connection's end.
        let connection = memory.connections.charge(CONNECTION_BYTES);
        self.spawn(pending().map(|()| drop(connection)));
        let bytes = if config.gives_credit { terms.max_window } else { 0 };
        self.send(Message::MaxWindow { bytes });
    }

    /// `None` until the peer is admitted.
    pub(super) fn memory(&self) -> Option<&PeerMemory> {
        Some(&self.terms.get()?.memory)
    }

    pub(super) fn is_under_pressure(&self) -> bool {
        self.memory().is_some_and(|memory| memory.account.is_under_pressure())
    }

    /// Widens QUIC's connection window for so many streams.
    pub(in crate::backend::quic) fn expect_streams(&self, streams: u32) {
        if self.streams.load(Ordering::Relaxed) < u64::from(streams) {
            self.streams.fetch_max(streams.into(), Ordering::Relaxed);
            self.submit(Job::Flush);
        }
    }

    /// Keeps `stream` if it is the peer's flow stream, and returns any other.
    pub(in crate::backend::quic) fn intercept(&self, stream: RecvStream) -> Option<RecvStream> {
        if stream.id().index() > 0 {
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
        self.submit(Job::Send(message));
    }

    /// Replaces the stream's unsent read offset, so that those cannot pile up while the flow stream is blocked.
    pub(super) fn consumed(&self, stream: u64, offset: u64) {
        if self.offsets.lock().insert(stream, offset).is_none() {
            self.submit(Job::Flush);
        }
    }

    /// See [`Ledger::is_backlogged`]. `cwnd` may take quinn's lock.
    pub(in crate::backend::quic) fn is_backlogged(&self, cwnd: impl FnOnce() -> u64) -> bool {
        let is_idle = self.ledger().is_idle();
        (!is_idle).then(cwnd).is_some_and(|cwnd| self.ledger().is_backlogged(cwnd))
    }

    pub(in crate::backend::quic) fn is_credit_scarce(&self) -> bool {
        self.ledger().credit().is_scarce
    }

    pub(super) fn submit(&self, job: Job) {
        // The task ends only with the last stream, or with the runtime.
        let _ = self.jobs.send(job);
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }
}
