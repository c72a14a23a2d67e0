//! A peer's present connection with its backend erased, for statistics, calls and byte streams.

use std::sync::{Arc, Once};

use tokio::sync::watch;

use crate::admission::permits::{Permit, Pool, Sizes};
use crate::admission::streams::{lower_limit_of_peer, permit_of_peer};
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

    /// Gives `permits` the limits on calls that suit both nodes. Returns whether the peer's are lower than this node's.
    fn limit_calls(&self, permits: &Pool) -> bool;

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
    /// The peer's limit on streams, if it is lower than ours.
    streams: Option<Pool>,
    /// The limits on calls that suit both nodes.
    call_permits: Sizes,
    has_lower_call_limit: bool,
    resized: Once,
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
        let own = config.concurrency();
        let theirs = hello.concurrency().unwrap_or(own);
        let call_permits = Sizes::of_calls(
            theirs.max_calls.min(own.max_calls),
            theirs.spare_calls.min(own.spare_calls),
        );
        let own_permits = Sizes::of_calls(own.max_calls, own.spare_calls);
        Self {
            link,
            lanes: hello.lanes,
            window: hello.stream_window,
            has_lower_call_limit: call_permits != own_permits,
            streams: lower_limit_of_peer(own.max_streams, theirs.max_streams),
            call_permits,
            resized: Once::new(),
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

    fn limit_calls(&self, permits: &Pool) -> bool {
        self.resized.call_once(|| permits.resize(self.call_permits));
        self.has_lower_call_limit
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
            let permit = match &self.streams {
                None => None,
                Some(limit) => tokio::select! {
                    biased;
                    permit = permit_of_peer(limit, peer, tier) => Some(permit),
                    reason = self.closed() => return Err(reason),
                },
            };
            let (mut out, arriving) = self.link.open_bidi().await?;
            out.set_traffic(Traffic::ByteStream);
            let raw = RawStream::new(&self.link, (out, arriving));
            Ok((raw, (permit, self.user.clone())))
        })
    }
}
