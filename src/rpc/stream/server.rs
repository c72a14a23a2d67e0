//! Serves a byte stream from the peer: queues it, runs its handler, and takes the handler's permit back when the peer has
//! left the stream.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::Instrument;

use super::ByteStream;
use super::handler::StreamHandler;
use crate::connection::session::Shared;
use crate::context::CallContext;
use crate::link::{BidiError, Ends, Link, SendHalf, StreamMonitor, Traffic};
use crate::peer::Peer;
use crate::peer::dyn_link::RawStream;
use crate::peer::inbound::Fault;
use crate::peer::limits::{DEFAULT_TIMEOUT, StreamLimits};
use crate::peer::permits::Permit;
use crate::request::intercept::{Failure, Interceptor, RequestKind, Stopped, intercept};
use crate::request::nesting;
use crate::rpc::messages::receive;
use crate::wire::bidi::{
    MAX_OPENING, NO_HANDLER, REFUSED, SHUTTING_DOWN, TOO_MANY, Tier, read_opening,
};

/// A peer that finishes its direction and drops the stream has either completed an upload, or left a subscription. For so
/// long the handler counts as busy with an upload, and keeps its permit.
const BUSY: Duration = Duration::from_secs(3);

/// It also keeps its permit while more than so many bytes are unread.
const UNREAD: usize = 512;

/// After so much longer it counts as idle, and may be cancelled if there are too many such handlers.
const IDLE: Duration = Duration::from_secs(60);

/// How long a shutdown waits for the handler of a stream that the peer has reset.
const CLEAN_UP: Duration = Duration::from_secs(1);

/// Passes a stream to its handler. The first message of the stream has `len` more bytes.
pub(crate) async fn serve<L: Link>(
    shared: &Shared<L>,
    mut out: L::SendHalf,
    mut arriving: L::ReceiveHalf,
    len: usize,
    tier: Tier,
) {
    out.set_traffic(Traffic::ByteStream);
    if len > MAX_OPENING {
        return;
    }
    let Ok(fields) = receive(&mut arriving, len, None).await else { return };
    let Some((name, extensions)) = read_opening(&fields) else { return };
    let (name, context) = (name.to_owned(), CallContext::decode(extensions));
    shared.serving().await;
    let monitor = shared.link.monitor(&out, &arriving);
    let (open, dropped) = mpsc::channel(1);
    // A window each way, and slack. A peer without verdicts would not notice a refusal.
    let memory = shared.peer.memory.as_ref().filter(|_| shared.link.has_flow_stream());
    let charge =
        memory.map(|memory| memory.admit(tier, shared.peer.node.config.stream_window * 5 / 2));
    let overloaded = matches!(charge, Some(None));
    let stream = RawStream {
        send: Box::new(out),
        receive: Box::new(arriving),
        monitor: Arc::clone(&monitor),
        guard: Arc::new((open, charge, shared.users.subscribe())),
        packed: shared.packed,
        services: shared.services,
    };
    let handler = match shared.handlers.streams.get_for_path(&name) {
        _ if !shared.is_open() => return refuse(stream, SHUTTING_DOWN),
        None => return refuse(stream, NO_HANDLER),
        Some(_) if overloaded => return refuse(stream, TOO_MANY),
        Some(handler) => handler,
    };
    let unfinished = shared.peer.limits().streams.unfinished.subscribe();
    let (peer, link) = (shared.sender().with_received(context), shared.link.clone());
    let interceptor = shared.handlers.incoming.get().filter(|_| !handler.is_carrier);
    let incoming = Incoming { peer, link, monitor, name, tier, handler, interceptor };
    // In a task of its own, because the handler may still read what has arrived after the connection has ended.
    let task = async move {
        tokio::select! {
            biased;
            () = incoming.peer.0.inbound.over() => {}
            () = incoming.run(stream, dropped, unfinished) => {}
        }
    };
    tokio::spawn(task.in_current_span());
}

fn refuse(mut stream: RawStream, code: u64) {
    stream.monitor.send_verdict(Err(code));
    stream.send.reset(code);
    stream.receive.stop(code);
}

struct Incoming<L> {
    peer: Peer,
    link: L,
    monitor: Arc<dyn StreamMonitor>,
    name: String,
    tier: Tier,
    handler: Arc<StreamHandler>,
    interceptor: Option<Arc<Interceptor>>,
}

impl<L: Link> Incoming<L> {
    /// `dropped` closes when the application has dropped the stream.
    async fn run(
        &self,
        stream: RawStream,
        mut dropped: mpsc::Receiver<()>,
        unfinished: watch::Receiver<()>,
    ) {
        let Some(permit) = self.admit().await else { return refuse(stream, TOO_MANY) };
        let handling = async {
            if let Some(error) = nesting::serve(self.tier, None, self.handle(stream)).await {
                self.report(error);
            }
            // The handler may have passed the stream on.
            dropped.recv().await;
        };
        tokio::select! {
            biased;
            () = handling => {}
            () = self.supervise(permit, unfinished) => {}
        }
    }

    /// Returns the handler's error.
    async fn handle(&self, stream: RawStream) -> Option<String> {
        let mut unclaimed = Some(stream);
        let handle = |context| {
            self.monitor.send_verdict(Ok(()));
            let peer = self.peer.clone().with_received(context);
            let stream = unclaimed.take().map(|stream| ByteStream::new(stream, &self.name, &peer));
            async { self.handler.handle(stream?).await }
        };
        let outcome = |error: &Option<_>| error.as_ref().map_or(Ok(()), |_| Err(Failure::FAILED));
        let (request, from) =
            ((RequestKind::ByteStream, &*self.name), self.peer.clone().for_handler());
        let (hook, context) = (self.interceptor.clone(), from.context().clone());
        let handled = intercept(hook, request, &from, context, handle, outcome).await;
        unclaimed.into_iter().for_each(|stream| refuse(stream, REFUSED));
        handled.unwrap_or_else(|stopped| match stopped {
            Stopped::Refused(_) => None,
            Stopped::Abandoned(text) => Some(text),
        })
    }

    fn limits(&self) -> &StreamLimits {
        &self.peer.0.limits().streams
    }

    fn report(&self, error: String) {
        self.peer.0.report(Fault::Stream { name: self.name.clone(), error });
    }

    /// Waits for a handler's permit. `None` if the stream is to be refused.
    async fn admit(&self) -> Option<Permit> {
        let limits = self.limits();
        if let Some(permit) = limits.accepted.try_acquire(self.tier) {
            return Some(permit);
        }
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
            permit = limits.accepted.acquire(self.tier) => Some(permit),
            () = stalled, if notices => None,
            Err(_) = cancelled => None,
            _ = self.link.closed() => {
                if notices {
                    return None;
                }
                let Some(_waiting) = limits.detached.try_acquire() else {
                    self.report("stream dropped: too many are waiting for a handler".into());
                    return None;
                };
                Some(limits.accepted.acquire(self.tier).await)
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
        match limits.disconnected.try_acquire() {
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
                () = self.peer.0.node.shutting_down() => {}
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
            if let Some(permit) = limits.detached.try_acquire() {
                return permit;
            }
            limits.evict.notify_one();
            if let Ok(permit) = timeout(BUSY, limits.detached.acquire()).await {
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
            () = self.peer.0.node.shutting_down(), if !complete => sleep(CLEAN_UP).await,
        }
    }
}
