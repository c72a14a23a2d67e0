//! Serves a byte stream from the peer: queues it, runs its handler, and takes the handler's permit back when the peer has
//! left the stream.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::Instrument;

use super::ByteStream;
use super::handler::Unaccepted;
use crate::backend::{BackendLink, BidiError, Ends, SendHalf, StreamMonitor, Traffic};
use crate::error::CallError;
use crate::messaging::rpc::messages::receive;
use crate::node_state::decisions::log_decision;
use crate::peer::PeerCore;
use crate::peer::caller_link::RawStream;
use crate::peer::inbound::Fault;
use crate::peer::limits::{DEFAULT_TIMEOUT, StreamLimits};
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::permits::Permit;
use crate::peer::pipeline::nesting;
use crate::wire::bidi::{MAX_OPENING, Tier, read_opening};
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::items::FEED_STREAM;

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
    stream: Unaccepted,
    incoming: Incoming<L>,
    /// Closes when the application has dropped the stream.
    dropped: mpsc::Receiver<()>,
    overloaded: bool,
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
        let (monitor, (open, dropped)) = (link.monitor(&out, &arriving), mpsc::channel(1));
        // A subscriber sends nothing after its request.
        let window = if name == FEED_STREAM { 0 } else { INITIAL_WINDOW };
        // A peer without verdicts would not notice a refusal.
        let charge = link.has_flow_stream().then(|| peer.memory.admit_stream(window));
        let overloaded = matches!(charge, Some(None));
        let raw = RawStream {
            send: Box::new(out),
            receive: Box::new(arriving),
            monitor: Arc::clone(&monitor),
            guard: Arc::new((open, charge, negotiated.users.subscribe())),
            extensions: negotiated.extensions,
        };
        let stream = Unaccepted {
            raw,
            name: name.into(),
            from: negotiated.sender().with_opening(extensions),
        };
        let incoming = Incoming {
            peer: Arc::clone(peer),
            link: link.clone(),
            monitor,
            name: name.into(),
            tier,
            opener_retries: false,
            own_streams: negotiated.extensions.own_streams,
        };
        Some(Self { stream, incoming, dropped, overloaded })
    }

    pub(crate) fn name(&self) -> &str {
        &self.stream.name
    }

    pub(crate) fn refuse(self, error: &CallError) {
        self.stream.refuse(error);
    }

    /// Lets a subscription run beyond `max_streams`.
    pub(crate) fn without_limit(mut self) -> Self {
        self.incoming.tier = Tier::Spare;
        self
    }

    /// For an upload or a duplex stream, whose opener tries again if memory is short. It runs or is refused at once in that
    /// case, because a wait for a handler would use up its deadline.
    pub(crate) fn with_retries(mut self) -> Self {
        self.incoming.opener_retries = self.incoming.own_streams;
        self
    }

    /// Accepts a stream that this node has asked for, and that no handler serves.
    pub(crate) fn accept_as_own(self) -> ByteStream {
        self.incoming.limits().track(&self.incoming.monitor);
        self.stream.accept()
    }

    /// Runs `handle` when there is a permit for it. That has a task of its own, because a handler may still read what has
    /// arrived after the connection has ended.
    pub(crate) fn spawn<F: Future<Output = ()> + Send>(
        self,
        handle: impl FnOnce(Unaccepted) -> F + Send + 'static,
    ) {
        let Self { stream, incoming, mut dropped, overloaded } = self;
        if overloaded {
            return stream.refuse_for_memory();
        }
        let unfinished = incoming.limits().unfinished.subscribe();
        let application = incoming.peer.node.application.clone();
        let task = async move {
            let run = async {
                let Some(permit) = Box::pin(incoming.admit()).await else {
                    log_decision!(
                        peer = %incoming.peer.address,
                        name = incoming.name,
                        state = incoming.limits().accepted.describe(incoming.tier, None),
                        "refusing a stream that has got no handler"
                    );
                    if incoming.peer.memory.has_many_streams() {
                        return stream.refuse_for_memory();
                    }
                    return stream.refuse(&CallError::TooMany);
                };
                let handling = async {
                    nesting::serve(incoming.tier, Box::pin(handle(stream))).await;
                    // The handler may have passed the stream on.
                    dropped.recv().await;
                };
                tokio::select! {
                    biased;
                    () = handling => {}
                    () = incoming.supervise(permit, unfinished) => {}
                }
            };
            tokio::select! {
                biased;
                () = incoming.peer.inbound.over() => {}
                () = run => {}
            }
            // The stream's memory is free now.
            incoming.update_limit();
        };
        application.spawn(task.in_current_span());
    }
}

struct Incoming<L> {
    peer: Arc<PeerCore>,
    link: L,
    monitor: Arc<dyn StreamMonitor>,
    name: String,
    tier: Tier,
    opener_retries: bool,
    /// Whether the connection has that extension.
    own_streams: bool,
}

impl<L: BackendLink> Incoming<L> {
    fn limits(&self) -> &StreamLimits {
        &self.peer.limits().streams
    }

    /// Sets the limit of the peer's handlers, and returns it. Before memory runs out and streams are refused, a lower limit makes
    /// them wait for a handler, which slows their senders down.
    fn update_limit(&self) -> u32 {
        let config = &self.peer.node.config;
        let limit = match self.own_streams && !self.peer.memory.has_many_streams() {
            true => config.max_streams,
            false => config.legacy_max_streams,
        };
        self.limits().fit(limit);
        limit
    }

    fn report(&self, error: String) {
        self.peer.report(Fault::Stream { name: self.name.clone(), error });
    }

    /// Waits for a handler's permit. `None` if the stream is to be refused.
    async fn admit(&self) -> Option<Permit> {
        let limits = self.limits();
        let is_lowered = self.update_limit() < self.peer.node.config.max_streams;
        let tier = if is_lowered && self.opener_retries { Tier::Spare } else { self.tier };
        if let Some(permit) = limits.accepted.try_acquire(tier) {
            return Some(permit);
        }
        log_decision!(
            peer = %self.peer.address,
            name = self.name,
            state = limits.accepted.describe(tier, None),
            "holding back an incoming stream"
        );
        let _queued = limits.queue.subscribe();
        limits.contended.notify_waiters();
        let stalled = async {
            let mut granted = None;
            while granted.replace(limits.accepted.granted()) != granted {
                sleep(DEFAULT_TIMEOUT).await;
            }
        };
        let cancelled = async { Arc::clone(&self.monitor).ends().await.receiving };
        // A peer without verdicts takes the stream for delivered, and would not notice a refusal.
        let notices = self.link.has_flow_stream();
        tokio::select! {
            biased;
            permit = limits.accepted.acquire(tier) => Some(permit),
            () = stalled, if notices => None,
            Err(_) = cancelled => None,
            _ = self.link.closed() => {
                if notices {
                    return None;
                }
                let Some(_waiting) = limits.detached.try_acquire(Tier::OUTERMOST) else {
                    self.report("stream dropped: too many are waiting for a handler".into());
                    return None;
                };
                Some(limits.accepted.acquire(tier).await)
            }
        }
    }

    /// Holds the handler's permit for as long as its stream needs it. Returns when the handler is to be cancelled.
    async fn supervise(&self, permit: Permit, unfinished: watch::Receiver<()>) {
        let (limits, begun) = (self.limits(), Instant::now());
        self.needed_elsewhere().await;
        let Ends { sending, receiving } = Arc::clone(&self.monitor).ends().await;
        let complete = receiving.is_ok();
        let _unfinished = complete.then_some(unfinished);
        let mut _permit = permit;
        if let (Err(BidiError::Reset(_)), Ok(())) | (_, Err(BidiError::Reset(_))) =
            (sending, receiving)
        {
            if complete {
                sleep_until(begun + BUSY).await;
                if self.monitor.unread() > UNREAD {
                    self.read_out().await;
                    sleep(BUSY).await;
                }
            }
            _permit = self.detach().await;
            return self.evicted(complete).await;
        }
        // The next connection needs the permit. Handlers of ended connections have a limit of their own, because a peer may
        // connect again and again.
        self.link.closed().await;
        match limits.disconnected.try_acquire(Tier::OUTERMOST) {
            Some(other) => _permit = other,
            None if complete => {}
            None => {
                return self.report("handler cancelled: its connection ended".into());
            }
        }
        pending().await
    }

    /// Waits until another stream, the next connection or a shutdown wants the handler's permit.
    async fn needed_elsewhere(&self) {
        let contended = self.limits().contended.notified();
        if self.limits().queue.is_closed() {
            tokio::select! {
                biased;
                () = contended => {}
                () = self.peer.node.shutting_down() => {}
                _ = self.link.closed() => {}
            }
        }
    }

    async fn read_out(&self) {
        while self.monitor.unread() > UNREAD {
            sleep(BUSY / 10).await;
        }
    }

    async fn detach(&self) -> Permit {
        let limits = self.limits();
        loop {
            if let Some(permit) = limits.detached.try_acquire(Tier::OUTERMOST) {
                return permit;
            }
            limits.evict.notify_one();
            if let Ok(permit) = timeout(BUSY, limits.detached.acquire(Tier::OUTERMOST)).await {
                return permit;
            }
        }
    }

    async fn evicted(&self, complete: bool) {
        if complete {
            sleep(IDLE).await;
        }
        tokio::select! {
            biased;
            () = self.limits().evict.notified() => {
                self.report("handler cancelled: too many are still running after the peer closed \
                    their streams; await `ByteStream::closed`".into());
            }
            () = self.peer.node.shutting_down(), if !complete => sleep(CLEAN_UP).await,
        }
    }
}
