//! Makes calls and opens byte streams over the active connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::config::Config;
use crate::context::CallContext;
use crate::error::{AssociationError, CallError, StreamError};
use crate::link::{BidiError, Echo, Link, Probe, SendHalf, Traffic};
use crate::peer::dyn_link::{BoxFuture, CallResult, DynLink, OutgoingCall, RawStream};
use crate::peer::limits::{Budgets, streams_from_peer};
use crate::peer::permits::{Permit, Pool};
use crate::rpc::call::unsendable;
use crate::rpc::messages::{expect_end, read_exact, receive, send, write_all};
use crate::stats::{ConnectionInfo, LinkStats};
use crate::wire::bidi::{Concurrency, Kind, Tier, announced, opening};
use crate::wire::call::{Refusal, read_response, set_time_left, unpack_request};
use crate::wire::control::{BIDI, Greeting, PACKED, SERVICES, TIERS};
use crate::wire::frame::PREFIX;

/// How long a peer that resets calls may take to close the connection as well. It does both when it ends.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// The active link, and what the peer's hello says about it.
pub(crate) struct ActiveLink<L: Link> {
    link: L,
    lanes: u8,
    window: u64,
    /// Whether the peer knows calls and byte streams.
    bidi: bool,
    /// Whether it knows all their tiers.
    tiers: bool,
    /// Whether it reads packed arrays.
    packed: bool,
    /// Whether it reads contexts.
    services: bool,
    /// The peer's limits, where they are lower than ours. What exceeds them waits here, because at the peer it would take
    /// the QUIC streams that other tiers need.
    calls: Option<Box<Pool>>,
    streams: Option<Box<Pool>>,
    /// Keeps the link open while a caller has this.
    user: watch::Receiver<()>,
}

impl<L: Link> ActiveLink<L> {
    pub(crate) fn new(
        link: L,
        config: &Config,
        hello: &Greeting,
        user: watch::Receiver<()>,
    ) -> Self {
        let theirs = hello.extension(TIERS).and_then(Concurrency::decode);
        let calls = theirs.map(|theirs| theirs.max_calls);
        let streams = theirs.map(|theirs| streams_from_peer(theirs.max_streams));
        Self {
            packed: link.has_flow_stream() && hello.extension(PACKED).is_some(),
            services: link.has_flow_stream() && hello.extension(SERVICES).is_some(),
            link,
            lanes: hello.lanes,
            window: hello.stream_window,
            bidi: hello.extension(BIDI).is_some(),
            tiers: theirs.is_some(),
            calls: calls.filter(|n| *n < config.max_calls).map(|n| Pool::for_calls(n).into()),
            streams: streams
                .filter(|n| *n < config.max_streams)
                .map(|n| Pool::for_streams(n).into()),
            user,
        }
    }

    /// `tier`, as far as the peer knows it.
    fn known(&self, tier: Tier) -> Tier {
        if self.tiers || tier == Tier::Reserved { tier } else { Tier::OUTERMOST }
    }

    async fn admit(&self, pool: &Pool, tier: Tier) -> Result<Permit, AssociationError> {
        tokio::select! {
            biased;
            permit = pool.acquire(tier) => Ok(permit),
            reason = self.link.closed() => Err(reason),
        }
    }

    /// Opens a stream within the peer's limits. Rare waits are boxed here and below, to keep the future of every call small.
    async fn open_bidi(
        &self,
        limit: Option<&Pool>,
        tier: Tier,
    ) -> Result<(L::SendHalf, L::ReceiveHalf, Option<Permit>), AssociationError> {
        let permit = match limit {
            None => None,
            Some(pool) => Some(Box::pin(self.admit(pool, tier)).await?),
        };
        let (out, arriving) = self.link.open_bidi().await?;
        Ok((out, arriving, permit))
    }

    async fn call(&self, call: &mut OutgoingCall, budgets: &Budgets) -> CallResult {
        if !self.bidi || (call.has_values && !self.services) {
            return Err(CallError::Unsupported);
        }
        if let Some(request) = call.request.as_mut().filter(|_| call.typed && !self.packed) {
            unpack_request(&mut request.message).map_err(unsendable)?;
        }
        call.on_timeout = CallError::TooMany;
        let opened = self.open_bidi(self.calls.as_deref(), call.tier).await;
        let (mut out, mut arriving, _permit) = opened.map_err(CallError::ConnectionLost)?;
        let Some(mut request) = call.request.take() else { return Err(CallError::DeadlinePassed) };
        call.progress.on_sent();
        Kind::Call(self.known(call.tier)).write_into(&mut request.message);
        set_time_left(
            &mut request.message,
            call.deadline.saturating_duration_since(Instant::now()),
        );
        if call.tier == Tier::Reserved {
            out.set_traffic(Traffic::ReservedCall);
        }
        call.on_timeout = CallError::DeadlinePassed;
        let exchange = async {
            send(&mut out, request.into()).await?;
            let mut prefix = [0; PREFIX];
            read_exact(&mut arriving, &mut prefix).await?;
            let len = announced(prefix).ok_or(BidiError::Reset(0))?;
            let capacity = budgets.received.grant(len).await;
            let response = receive(&mut arriving, len, capacity.as_ref()).await?.freeze();
            expect_end(&mut arriving).await?;
            Ok(response)
        };
        let response = match exchange.await {
            Ok(response) => response,
            Err(BidiError::Link(reason)) => return Err(CallError::ConnectionLost(reason)),
            Err(BidiError::Reset(_)) => {
                let closed = Box::pin(timeout(CLOSE_GRACE, self.link.closed())).await;
                // The deadline's timer does not fire while the caller's runtime is blocked.
                if closed.is_err() && Instant::now() >= call.deadline {
                    return Err(CallError::DeadlinePassed);
                }
                let breach = || AssociationError::Protocol("the peer reset a call".into());
                return Err(CallError::ConnectionLost(closed.unwrap_or_else(|_| breach())));
            }
        };
        match read_response(&response) {
            Ok(payload) => Ok(payload),
            Err((Refusal::NoHandler, _)) => Err(CallError::NoHandler),
            Err((Refusal::Failed, text)) => Err(CallError::Failed(text)),
            Err((Refusal::Undecodable, text)) => Err(CallError::QuestionRefused(text)),
            Err((Refusal::Refused, text)) => Err(CallError::Refused(text)),
            Err((Refusal::Overloaded, _)) => Err(CallError::TooMany),
            Err((Refusal::ShuttingDown, _)) => Err(CallError::ShuttingDown),
        }
    }

    async fn open(
        &self,
        name: &str,
        context: &CallContext,
        tier: Tier,
    ) -> Result<RawStream, StreamError> {
        let extensions = context.encode(self.services).filter(|_| self.bidi);
        let mut opening = opening(name, &extensions.ok_or(StreamError::Unsupported)?)
            .ok_or(StreamError::NameTooLong(name.len()))?;
        let opened = self.open_bidi(self.streams.as_deref(), tier).await;
        let (mut out, arriving, permit) = opened.map_err(StreamError::ConnectionLost)?;
        out.set_traffic(Traffic::ByteStream);
        Kind::Bytes(self.known(tier)).write_into(&mut opening);
        // If this fails, the caller learns why from the stream itself.
        let _ = write_all(&mut out, opening.freeze()).await;
        Ok(RawStream {
            monitor: self.link.monitor(&out, &arriving),
            send: Box::new(out),
            receive: Box::new(arriving),
            guard: Arc::new((permit, self.user.clone())),
            packed: self.packed,
            services: self.services,
        })
    }
}

impl<L: Link> DynLink for ActiveLink<L> {
    fn stats(&self) -> LinkStats {
        self.link.stats()
    }

    fn probe(&self) -> Echo {
        self.link.probe(Probe::SamePort);
        self.link.echo()
    }

    fn reauthorize(&self) {
        self.link.reauthorize();
    }

    #[allow(deprecated)]
    fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            wire_version: 1,
            tell_lanes: self.lanes,
            stream_window: self.window,
            ..self.link.info()
        }
    }

    fn call<'a>(
        &'a self,
        call: &'a mut OutgoingCall,
        budgets: &'a Budgets,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(self.call(call, budgets))
    }

    fn open<'a>(
        &'a self,
        name: &'a str,
        context: &'a CallContext,
        tier: Tier,
    ) -> BoxFuture<'a, Result<RawStream, StreamError>> {
        Box::pin(self.open(name, context, tier))
    }

    fn has_services(&self) -> bool {
        self.services
    }
}
