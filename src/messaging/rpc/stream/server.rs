//! Serves a byte stream from the peer: queues it, runs its handler, and takes the handler's permit back when the peer has
//! left the stream.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::Instrument;

use super::handler::Unaccepted;
use super::{ByteStream, Owner, Ties};
use crate::admission::DEFAULT_TIMEOUT;
use crate::admission::permits::Permit;
use crate::admission::streams::StreamLimits;
use crate::backend::{BackendLink, BidiError, Ends, SendHalf, StreamMonitor, Traffic};
use crate::error::CallError;
use crate::messaging::rpc::messages::receive;
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::Charge;
use crate::peer::PeerCore;
use crate::peer::caller_link::RawStream;
use crate::peer::inbound::Fault;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::pipeline::nesting;
use crate::util::tasks::standstill;
use crate::wire::bidi::{MAX_OPENING, Tier, read_opening};
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::items::{FEED_STREAM, GRPC_STREAMS};

/// The task of a stream's handler, and the stream's state in the backend. `tests/processes/bound.rs` compares it with the heap.
pub(crate) const STREAM_BYTES: u64 = 7000;

/// What is left of that if the handler outlives the stream.
const HANDLER_BYTES: u64 = 2 * 1024;

/// What tonic allocates for each direction of a streaming RPC.
pub(crate) const TONIC_BUFFER_BYTES: u64 = 8 * 1024;

/// A peer that finishes its direction and drops the stream has either completed an upload, or left a subscription. For so
/// long the handler counts as busy with an upload, and keeps its permit.
const BUSY: Duration = Duration::from_secs(3);

/// It also keeps its permit while more than so many bytes are unread.
const UNREAD: usize = 512;

/// After so much longer it counts as idle, and may be cancelled if there are too many such handlers.
const IDLE: Duration = Duration::from_secs(60);

/// How long a shutdown waits for the handler of a stream that the peer has reset.
const CLEAN_UP: Duration = Duration::from_secs(1);

/// A stream from the peer whose first message was read.
pub(crate) struct Arrived<L> {
    /// Boxed like the link, because each future that takes a value holds it twice, and there may be very many.
    pub(crate) stream: Box<Unaccepted>,
    incoming: Incoming,
    owner: Owner,
    link: Box<L>,
    /// Close when the application is done with the reader, and with the writer.
    dropped: [oneshot::Receiver<()>; 2],
    /// For the stream and its handler's task.
    charge: Option<Charge>,
}

impl<L: BackendLink> Arrived<L> {
    /// The first message has `len` more bytes. `None` if it is malformed.
    pub(crate) async fn read(
        negotiated: &NegotiatedLink<L>,
        mut out: L::SendHalf,
        mut arriving: L::ReceiveHalf,
        len: usize,
        tier: Tier,
    ) -> Option<Self> {
        out.set_traffic(Traffic::ByteStream);
        let fields = receive(&mut arriving, (len <= MAX_OPENING).then_some(len)?).await.ok()?;
        let (name, extensions) = read_opening(&fields)?;
        let NegotiatedLink { peer, link, .. } = negotiated;
        let raw = RawStream::new(link, (out, arriving));
        let monitor = Arc::clone(&raw.monitor);
        let owner = Owner::new(&raw, negotiated.users.subscribe());
        let (reader, reader_dropped) = oneshot::channel();
        let (writer, writer_dropped) = oneshot::channel();
        let dropped = [reader_dropped, writer_dropped];
        let ties = Ties { reader: Some(reader), writer: Some(writer), verdict: None };
        let (from, reads) = (negotiated.sender().with_opening(extensions), Arc::default());
        let stream = Box::new(Unaccepted { raw, ties, name: name.into(), from, reads });
        // A subscription runs beyond `max_streams`, and its subscriber sends nothing after the request.
        let (tier, bytes) = match name {
            FEED_STREAM => (Tier::Spare, STREAM_BYTES),
            _ if name.starts_with(GRPC_STREAMS) => {
                (tier, STREAM_BYTES + INITIAL_WINDOW + 2 * TONIC_BUFFER_BYTES)
            }
            _ => (tier, STREAM_BYTES + INITIAL_WINDOW),
        };
        let incoming = Incoming {
            peer: Arc::clone(peer),
            monitor,
            name: name.into(),
            tier,
            opener_retries: false,
        };
        let charge = peer.memory.admit_stream(bytes);
        Some(Self { stream, incoming, owner, link: link.clone().into(), dropped, charge })
    }

    /// For an upload or a duplex stream, whose opener tries again if memory is short. It runs or is refused at once in that
    /// case, because a wait for a handler would use up its deadline.
    pub(crate) fn with_retries(mut self) -> Self {
        self.incoming.opener_retries = true;
        self
    }

    /// Accepts a stream that this node has asked for, and that no handler serves.
    pub(crate) fn accept_as_own(self) -> ByteStream {
        let unfinished = self.incoming.limits().unfinished.subscribe();
        let guard = (self.incoming.peer.memory.own_stream(), unfinished);
        self.incoming.peer.node.runtime.spawn(self.owner.run().map(|_| drop(guard)));
        self.stream.accept()
    }

    /// Runs `handle` when there is a permit for it. That has a task of its own, because a handler may still read what has
    /// arrived after the connection has ended.
    pub(crate) fn spawn<F: Future<Output = ()> + Send>(
        self,
        handle: impl FnOnce(Box<Unaccepted>) -> F + Send + 'static,
    ) {
        let Self { stream, incoming, owner, link, dropped, mut charge } = self;
        if charge.is_none() {
            return stream.refuse_for_memory();
        }
        let unfinished = incoming.limits().unfinished.subscribe();
        let application = incoming.peer.node.application.clone();
        let task = async move {
            let run = async {
                let Some(permit) = Box::pin(incoming.admit(&*link)).await else {
                    return incoming.refuse(stream);
                };
                if incoming.opener_retries && !incoming.peer.memory.may_start_stream() {
                    return stream.refuse_for_memory();
                }
                let reads = Arc::clone(&stream.reads);
                let handling = async {
                    nesting::serve(incoming.tier, Box::pin(handle(stream))).await;
                    Box::pin(incoming.passed_on(dropped, &reads)).await;
                };
                let ends = owner.run().inspect(|_| {
                    charge.iter_mut().for_each(|charge| charge.shrink_to(HANDLER_BYTES));
                });
                let supervising = incoming.supervise(ends, link, permit, unfinished);
                tokio::select! {
                    biased;
                    () = handling => {}
                    () = supervising => {}
                }
            };
            tokio::select! {
                biased;
                () = incoming.peer.inbound.over() => {}
                () = run => {}
            }
            drop(charge);
            incoming.limits().update_limit();
        };
        application.spawn(task.in_current_span());
    }
}

struct Incoming {
    peer: Arc<PeerCore>,
    monitor: Arc<dyn StreamMonitor>,
    name: String,
    tier: Tier,
    opener_retries: bool,
}

impl Incoming {
    fn limits(&self) -> &StreamLimits {
        &self.peer.limits().streams
    }

    fn report(&self, error: &str) {
        self.peer.report(Fault::Stream { name: self.name.clone(), error: error.into() });
    }

    /// Waits for a handler's permit. `None` if the stream is to be refused.
    async fn admit(&self, link: &impl BackendLink) -> Option<Permit> {
        let Self { peer, name, tier, opener_retries, .. } = self;
        let cancelled = async { Arc::clone(&self.monitor).ends().await.receiving };
        tokio::select! {
            biased;
            permit = self.limits().permit_to_handle(&peer.address, name, *tier, *opener_retries) => permit,
            Err(_) = cancelled => None,
            _ = link.closed() => None,
        }
    }

    fn refuse(&self, stream: Box<Unaccepted>) {
        log_decision!(
            peer = %self.peer.address,
            name = self.name,
            state = self.limits().accepted.describe(self.tier, None),
            "refusing a stream that has got no handler"
        );
        match self.peer.memory.has_many_streams() {
            true => stream.refuse_for_memory(),
            false => stream.refuse(&CallError::TooMany),
        }
    }

    /// A handler that has returned may have passed its stream on. Waits until that has ended. If the peer was told
    /// that all has arrived, also waits while somebody may be storing that, so that a shutdown does not lose it.
    async fn passed_on(&self, dropped: [oneshot::Receiver<()>; 2], reads: &AtomicU64) {
        let [reader_dropped, writer_dropped] = dropped;
        let progress = || (self.monitor.unread(), reads.load(Relaxed));
        if Arc::clone(&self.monitor).ends().await.receiving.is_ok() {
            tokio::select! {
                biased;
                _ = reader_dropped => drop(timeout(DEFAULT_TIMEOUT, writer_dropped).await),
                () = standstill(IDLE, progress) => {}
            }
        }
    }

    /// Holds the handler's permit for as long as the peer may wait for the handler. Returns when
    /// the handler is to be cancelled.
    async fn supervise(
        &self,
        ends: impl Future<Output = Ends>,
        link: Box<impl BackendLink>,
        mut _permit: Permit,
        unfinished: watch::Receiver<()>,
    ) {
        let begun = Instant::now();
        let Ends { sending, receiving } = ends.await;
        let is_complete = receiving.is_ok();
        let _unfinished = is_complete.then_some(unfinished);
        if let (Err(BidiError::Reset(_)), Ok(())) | (_, Err(BidiError::Reset(_))) =
            (sending, receiving)
        {
            drop(link);
            return Box::pin(self.abandoned(_permit, is_complete.then_some(begun))).await;
        }
        // The next connection needs the permit. Handlers of ended connections have a limit of their own, because a peer may
        // connect again and again.
        Box::pin(async move { link.closed().await }).await;
        match self.limits().disconnected.try_acquire(Tier::OUTERMOST) {
            Some(other) => _permit = other,
            None if is_complete => {}
            None => return self.report("handler cancelled: its connection ended"),
        }
        pending().await
    }

    /// Supervises a handler whose stream the peer has left. `upload` is when it began, if that stream has arrived whole.
    async fn abandoned(&self, permit: Permit, upload: Option<Instant>) {
        let limits = self.limits();
        if let Some(begun) = upload {
            sleep_until(begun + BUSY).await;
            while self.monitor.unread() > UNREAD {
                sleep(BUSY).await;
            }
        }
        let _detached = loop {
            if let Some(detached) = limits.detached.try_acquire(Tier::OUTERMOST) {
                break detached;
            }
            limits.evict.notify_one();
            if let Ok(detached) = timeout(BUSY, limits.detached.acquire(Tier::OUTERMOST)).await {
                break detached;
            }
        };
        drop(permit);
        if upload.is_some() {
            sleep(IDLE).await;
        }
        tokio::select! {
            biased;
            () = limits.evict.notified() => self.report(
                "handler cancelled: too many are still running after the peer closed \
                their streams; await `ByteStream::closed`",
            ),
            () = self.peer.node.shutting_down(), if upload.is_none() => sleep(CLEAN_UP).await,
        }
    }
}
