//! A peer's present connection with its backend erased, for statistics, calls and byte streams.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use crate::context::CallContext;
use crate::error::{CallError, StreamError};
use crate::link::{Echo, ReceiveHalf, SendHalf, StreamMonitor};
use crate::peer::limits::{Budgets, Held};
use crate::rpc::call::exchange::Progress;
use crate::stats::{ConnectionInfo, LinkStats};
use crate::wire::bidi::Tier;

pub(crate) trait DynLink: Send + Sync {
    fn stats(&self) -> LinkStats;

    fn info(&self) -> ConnectionInfo;

    /// Sends a probe, and returns the link's counters.
    fn probe(&self) -> Echo;

    /// See [`Link::reauthorize`](crate::link::Link::reauthorize).
    fn reauthorize(&self);

    /// Sends the request, and waits for the response.
    fn call<'a>(
        &'a self,
        call: &'a mut OutgoingCall,
        budgets: &'a Budgets,
    ) -> BoxFuture<'a, CallResult>;

    /// Opens a byte stream.
    fn open<'a>(
        &'a self,
        name: &'a str,
        context: &'a CallContext,
        tier: Tier,
    ) -> BoxFuture<'a, Result<RawStream, StreamError>>;

    /// Whether the peer reads contexts.
    fn has_services(&self) -> bool;
}

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

pub(crate) type CallResult = Result<Bytes, CallError>;

/// A call that is being made.
pub(crate) struct OutgoingCall {
    /// `None` once it is being sent, because no call is sent twice.
    pub(crate) request: Option<Held<BytesMut>>,
    /// Whether its payload is a typed one.
    pub(crate) typed: bool,
    /// Whether it carries the values of a context.
    pub(crate) has_values: bool,
    pub(crate) tier: Tier,
    pub(crate) deadline: Instant,
    /// The error if the deadline passes now.
    pub(crate) on_timeout: CallError,
    pub(crate) progress: Progress,
}

/// A byte stream of any backend.
pub(crate) struct RawStream {
    pub(crate) send: Box<dyn SendHalf>,
    pub(crate) receive: Box<dyn ReceiveHalf>,
    pub(crate) monitor: Arc<dyn StreamMonitor>,
    pub(crate) guard: Guard,
    /// Whether the process at its other end reads packed arrays.
    pub(crate) packed: bool,
    /// Whether it reads contexts.
    pub(crate) services: bool,
}

/// Permits and the like, which a stream holds until both directions have ended and the transport has sent everything.
pub(crate) type Guard = Arc<dyn Any + Send + Sync>;
