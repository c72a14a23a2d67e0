//! A peer's present connection with its backend erased, for statistics, calls and byte streams.

use std::sync::Arc;

use tokio::sync::watch;

use crate::admission::lower_limits::{self, LowerLimits};
use crate::admission::permits::{Permit, Pool};
use crate::backend::{BackendLink, DynLink, ReceiveHalf, SendHalf, StreamMonitor, Traffic};
use crate::config::Config;
use crate::error::AssociationError;
use crate::telemetry::stats::ConnectionInfo;
use crate::util::tasks::BoxFuture;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::control::Greeting;

pub(crate) trait DynCallerLink: Send + Sync {
    fn backend(&self) -> &dyn DynLink;

    fn info(&self) -> ConnectionInfo;

    fn closed(&self) -> BoxFuture<'_, AssociationError>;

    /// See [`LowerLimits::calls`].
    fn call_limit(&self, permits: &Pool) -> Option<&Pool>;

    /// Opens the stream of a call, or of a batch.
    fn open_call(&self) -> BoxFuture<'_, Result<CallStream, AssociationError>>;

    /// Opens a byte stream, within the limits of `peer`.
    fn open_stream<'a>(
        &'a self,
        peer: &'a Address,
        tier: Tier,
    ) -> BoxFuture<'a, Result<Opened, AssociationError>>;
}

pub(crate) type CallStream = (Box<dyn SendHalf>, Box<dyn ReceiveHalf>);

/// Waits for a permit of one of the peer's limits, unless `link` ends first.
pub(crate) async fn admit(
    link: &dyn DynCallerLink,
    peer: &Address,
    limit: Option<&Pool>,
    tier: Tier,
) -> Result<Option<Permit>, AssociationError> {
    let Some(limit) = limit else { return Ok(None) };
    // Boxed, to keep the future of every call small.
    Box::pin(async {
        tokio::select! {
            biased;
            permit = lower_limits::permit(limit, peer, tier) => Ok(Some(permit)),
            reason = async { link.closed().await } => Err(reason),
        }
    })
    .await
}

/// A byte stream of any backend.
pub(crate) struct RawStream {
    pub(crate) send: Box<dyn SendHalf>,
    pub(crate) receive: Box<dyn ReceiveHalf>,
    pub(crate) monitor: Arc<dyn StreamMonitor>,
}

impl RawStream {
    pub(crate) fn new<L: BackendLink>(
        link: &L,
        (send, receive): (L::SendHalf, L::ReceiveHalf),
    ) -> Self {
        let monitor = link.monitor(&send, &receive);
        Self { send: Box::new(send), receive: Box::new(receive), monitor }
    }
}

/// A byte stream that this node has opened, and what its owner holds of the link.
type Opened = (RawStream, (Option<Permit>, watch::Receiver<()>));

/// The active link, and what the peer's hello says about it.
pub(crate) struct CallerLink<L: BackendLink> {
    link: L,
    lanes: u8,
    window: u64,
    limits: LowerLimits,
    /// Keeps the link open while a caller has this.
    user: watch::Receiver<()>,
    /// The same, but byte streams get no clone.
    _caller: watch::Receiver<()>,
}

impl<L: BackendLink> CallerLink<L> {
    pub(crate) fn new(
        link: L,
        config: &Config,
        hello: &Greeting,
        user: watch::Receiver<()>,
        caller: watch::Receiver<()>,
    ) -> Self {
        Self {
            link,
            lanes: hello.lanes,
            window: hello.stream_window,
            limits: LowerLimits::new(config, hello),
            user,
            _caller: caller,
        }
    }
}

impl<L: BackendLink> DynCallerLink for CallerLink<L> {
    fn backend(&self) -> &dyn DynLink {
        &self.link
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo { tell_lanes: self.lanes, stream_window: self.window, ..self.link.info() }
    }

    fn closed(&self) -> BoxFuture<'_, AssociationError> {
        Box::pin(self.link.closed())
    }

    fn call_limit(&self, permits: &Pool) -> Option<&Pool> {
        self.limits.calls(permits)
    }

    fn open_call(&self) -> BoxFuture<'_, Result<CallStream, AssociationError>> {
        Box::pin(async move {
            let (out, arriving) = self.link.open_bidi().await?;
            Ok((Box::new(out) as _, Box::new(arriving) as _))
        })
    }

    fn open_stream<'a>(
        &'a self,
        peer: &'a Address,
        tier: Tier,
    ) -> BoxFuture<'a, Result<Opened, AssociationError>> {
        Box::pin(async move {
            let permit = admit(self, peer, self.limits.streams.as_ref(), tier).await?;
            let (mut out, arriving) = self.link.open_bidi().await?;
            out.set_traffic(Traffic::ByteStream);
            let raw = RawStream::new(&self.link, (out, arriving));
            Ok((raw, (permit, self.user.clone())))
        })
    }
}
