//! [`Opening`]: a subscription or stream, until its handler has accepted it.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::MethodError;
use super::ending::Ending;
use super::outflow::Outflow;
use super::receiver::{Errors, Inflow};
use super::watch::Watch;
use crate::admission::DEFAULT_TIMEOUT;
use crate::error::{CallError, Limit};
use crate::messaging::rpc::call::{Attempts, FailFast};
use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::messaging::rpc::typed_stream::{self, Request};
use crate::messaging::rpc::{feed, subscriber};
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::pipeline::table::RequestKind;
use crate::peer::pipeline::{Outgoing, nesting};
use crate::peer::status::Choice;
use crate::transport::WeakTransport;
use crate::util::backoff::jittered;
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, after};
use crate::util::yielding::{poll_budget, use_budget};
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::items::{Frame, Kind};

/// The future that opens a subscription to a [`Feed`](crate::Feed), an [`Upload`](crate::Upload) or a [`Duplex`](crate::Duplex)
/// stream.
///
/// Opening starts when the future is first polled. It waits up to 10 s for a connection and, if
/// [`max_streams`](crate::ConfigBuilder::max_streams) streams are open, for one of them to end. The peer must accept the
/// request before the stream's [deadline](Self::within), or within the same 10 s if there is no deadline.
///
/// Dropping the future cancels the request. The opening of an upload or a duplex stream makes progress only while you poll the
/// future.
#[must_use = "await it to open the stream"]
pub struct Opening<O, E = String> {
    plan: Option<Plan>,
    /// The mutex only makes it `Sync`.
    running: Option<Mutex<BoxFuture<'static, Result<Opened, Ending>>>>,
    errors: Errors<E>,
    wrap: fn(Opened, Errors<E>) -> O,
}

pub(super) struct Opened {
    pub(super) inflow: Inflow,
    /// A subscription's is closed.
    pub(super) outflow: Outflow,
}

#[derive(Clone, Copy)]
pub(super) enum Shape {
    Feed { finite: bool, counted: bool },
    Stream { read_ahead: Option<usize> },
}

struct Plan {
    name: &'static str,
    shape: Shape,
    node: WeakTransport,
    to: Address,
    /// The first frame.
    request: Result<Bytes, CallError>,
    within: Option<Duration>,
    /// By when the handler must accept, if a group says that.
    by: Option<Instant>,
    fail_fast: FailFast,
    choice: Choice,
    /// In how many outgoing interceptors it was made.
    hooks: u8,
}

impl<O, E> Opening<O, E> {
    pub(super) fn new(
        name: &'static str,
        shape: Shape,
        (node, to): (WeakTransport, &Address),
        request: Result<Bytes, CallError>,
        wrap: fn(Opened, Errors<E>) -> O,
    ) -> Self
    where
        E: DeserializeOwned,
    {
        let own = node.upgrade().map(|node| Arc::clone(node.node()));
        let (errors, to) = (Errors::new(name, own, to), to.clone());
        let plan = Plan {
            name,
            shape,
            node,
            to,
            request,
            within: None,
            by: None,
            fail_fast: FailFast::Never,
            choice: Choice::OnlyThisPeer,
            hooks: nesting::hooks(),
        };
        Self { plan: Some(plan), running: None, errors, wrap }
    }

    /// Sets a deadline for the whole stream, from its opening to its last item. When the deadline passes, the stream fails and
    /// the peer cancels the handler.
    ///
    /// If the [context](crate::CallContext) has an earlier deadline, that one applies. Without any deadline, only the opening
    /// has a time limit.
    #[doc(alias("timeout", "deadline"))]
    pub fn within(mut self, limit: Duration) -> Self {
        self.plan.iter_mut().for_each(|plan| plan.within = Some(limit));
        self
    }

    /// Makes the stream fail with [`CallError::Unreachable`] as soon as the peer is not [reachable](Peer::is_reachable). This
    /// applies to the opening, and for as long as the stream is open. By default, an open stream notices a dead peer only after
    /// [`idle_timeout`](crate::ConfigBuilder::idle_timeout).
    ///
    /// If there is no connection yet, the opening waits 1 s for the handshake, or 3 s if [`tcp`](crate::ConfigBuilder::tcp) is
    /// enabled. After each such failure the node keeps dialling the peer for [`retention`](crate::ConfigBuilder::retention), so
    /// later requests succeed once the peer is back.
    ///
    /// A closed port counts only after as long as a silence does: 1 s without a connection, and 0.5 s with one.
    pub fn fail_fast(mut self) -> Self {
        self.plan.iter_mut().for_each(|plan| plan.fail_fast = FailFast::Always);
        self
    }

    /// Makes it one of a group's attempts, which share the deadline for the opening.
    pub(crate) fn of_group(mut self, attempts: Attempts) -> Self {
        if let Some(plan) = &mut self.plan {
            (plan.by, plan.fail_fast) = (Some(attempts.deadline), attempts.fail_fast);
            (plan.choice, plan.hooks) = (attempts.choice, attempts.hooks);
        }
        self
    }
}

impl<O, E> Future for Opening<O, E> {
    type Output = Result<O, MethodError<E>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(poll_budget(cx));
        if let Some(plan) = self.plan.take() {
            self.running = Some(Mutex::new(Box::pin(plan.run())));
        }
        let running = self.running.as_mut().expect("there is a plan until it runs");
        let opened = ready!(running.get_mut().as_mut().poll(cx));
        let opened = opened.map_err(|ending| self.errors.of(ending))?;
        Poll::Ready(Ok((self.wrap)(opened, self.errors.clone())))
    }
}

impl<O, E> fmt::Debug for Opening<O, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Opening({})", self.errors.name)
    }
}

impl Plan {
    async fn run(self) -> Result<Opened, Ending> {
        use_budget(1);
        let peer = self.node.peer_or_self(&self.to).map_err(CallError::from)?;
        let context = self.within.into_iter().fold(self.node.context.clone(), CallContext::within);
        let by = self.by.or(context.deadline()).unwrap_or_else(|| after(DEFAULT_TIMEOUT));
        let (kind, tier) = match self.shape {
            // A subscription holds no permit, so it is never nested.
            Shape::Feed { .. } => (RequestKind::Feed, Some(Tier::OUTERMOST)),
            Shape::Stream { .. } => (RequestKind::TypedStream, nesting::enter()),
        };
        let Self { name, hooks, .. } = self;
        let request = Outgoing { kind, name, declared: true, peer: &peer, context, tier, hooks };
        let open =
            async |context, tier| Ok(self.open_when_admitted(&peer, context, tier, by).await);
        let outcome = |opened: &Result<_, _>| opened.as_ref().map(drop).map_err(Ending::failure);
        let (opened, measured) = request.send(open, outcome).await?;
        let mut opened = opened?;
        opened.inflow.measured = measured;
        Ok(opened)
    }

    /// Waits for the peer's memory as for `max_streams`. The peer cannot queue a stream without memory, so this asks again.
    async fn open_when_admitted(
        &self,
        peer: &Peer,
        context: CallContext,
        tier: Tier,
        by: Instant,
    ) -> Result<Opened, Ending> {
        let give_up_at = by.min(after(DEFAULT_TIMEOUT));
        let margin = (give_up_at - Instant::now()) / 16;
        let mut backoff = peer.core.node.config.backoff_min;
        loop {
            let opened = self.open(peer, context.clone(), tier, by).await;
            // A group tries another member instead.
            if self.by.is_some() || !matches!(opened, Err(Ending::TooMany(Limit::TotalMemory))) {
                return opened;
            }
            // The next attempt gets at least half of the time that is left. It must end in time although a packet is lost,
            // or its error would not say that no handler has run.
            let half = (give_up_at - Instant::now()) / 2;
            if half <= margin + 2 * peer.core.rtt() {
                return opened;
            }
            // Streams that were refused together must not all return together.
            let pause = jittered(backoff.min(half), &mut peer.core.node.random());
            let shutdown = timeout(pause, peer.core.node.shutting_down());
            let failing_fast = (self.fail_fast != FailFast::Never).then_some(peer);
            if Watch::new(None, failing_fast, false).run(shutdown).await?.is_ok() {
                return Err(CallError::ShuttingDown.into());
            }
            backoff = backoff.saturating_mul(2);
        }
    }

    /// Sends the request, and waits until the handler has accepted it, which it must do `by` then.
    async fn open(
        &self,
        peer: &Peer,
        context: CallContext,
        tier: Tier,
        by: Instant,
    ) -> Result<Opened, Ending> {
        let frame = self.request.clone()?;
        // The peer whose absence fails the request: until that is sent, and afterwards.
        let unsent = (self.fail_fast != FailFast::Never).then_some(peer);
        let failing_fast = (self.fail_fast == FailFast::Always).then_some(peer);
        if let Some(reason) = unsent.and_then(|peer| peer.core.why_unreachable(self.choice)) {
            return Err(CallError::Unreachable { reason, sent: false }.into());
        }
        let deadline = context.deadline();
        let (name, tier) = match self.shape {
            Shape::Feed { .. } => (feed::STREAM.into(), Tier::Spare),
            Shape::Stream { .. } => (typed_stream::stream_name(self.name), tier),
        };
        let send_by = by.min(after(DEFAULT_TIMEOUT));
        let request = Request { peer: peer.clone(), name, frame, context, tier, send_by };
        let sending = async {
            let Shape::Feed { finite, counted } = self.shape else { return request.send().await };
            let reader = subscriber::subscribe(request, finite, counted);
            Ok((reader.await?, FrameWriter::new(None, &peer.core)))
        };
        let sending = async { Watch::sending(unsent, self.choice).run(sending).await? };
        let (reader, writer) =
            accepted(peer, sending, Watch::acceptance(Some(by), failing_fast)).await?;
        if let Shape::Stream { read_ahead } = self.shape {
            writer.set_read_ahead(read_ahead);
        }
        let watch = || Watch::new(deadline, failing_fast, true);
        let inflow = Inflow::new(reader, watch(), &writer.node);
        Ok(Opened { inflow, outflow: Outflow::new(writer, watch()) })
    }
}

/// Waits until `sending` has sent a [`Request`], and then under `watch` until the handler has accepted that.
pub(crate) async fn accepted<W>(
    peer: &Peer,
    sending: impl Future<Output = Result<(FrameReader, W), CallError>>,
    mut watch: Watch,
) -> Result<(FrameReader, W), Ending> {
    let (mut reader, writer) = sending.await.map_err(|error| {
        let lacks_memory = !peer.core.memory.may_open_stream();
        Ending::at(if lacks_memory { Limit::TotalMemory } else { Limit::MaxStreams }, error)
    })?;
    let first = watch.run(poll_fn(|cx| reader.poll(cx))).await?;
    let ending = match first {
        Ok(Some(Frame { kind: Kind::Accepted, .. })) => return Ok((reader, writer)),
        Ok(Some(refusal)) => refusal.into(),
        Ok(None) => CallError::Cancelled.into(),
        Err(error) => Ending::at(reader.limit(), error),
    };
    if let Ending::Call(error) = &ending {
        peer.core.note_failed_request(error);
    }
    Err(ending)
}
