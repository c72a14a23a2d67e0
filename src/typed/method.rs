//! [`Method`]: a typed RPC.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::coop;
use tokio::time::Instant;

use super::{MethodError, declaration};
use crate::address::Address;
use crate::cbor;
use crate::error::{CallError, HandlerExists};
use crate::peer::Peer;
use crate::peer::permits::{Pool, Sizes};
use crate::request::table::{Entry, RequestKind};
use crate::rpc::call::handler::CallHandler;
use crate::rpc::call::{Call, FailFast};
use crate::transport::{ClusterTransport, WeakTransport};
use crate::wire::call::{Response, response};

/// An RPC with the request `Q`, the response `R` and the application's error `E`. Caller and handler use one declaration,
/// so a mismatch does not compile.
///
/// Payloads are CBOR, with fields and variants by name. So nodes of different versions understand each other after you add
/// an optional field, reorder fields or insert a variant. What does not fit is an error that names the cause.
///
/// ```
/// use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method, MethodError};
///
/// const HALVE: Method<u32, u32> = Method::new("math/halve");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// HALVE.serve(&b, |_from, n| async move { if n % 2 == 0 { Ok(n / 2) } else { Err("odd".into()) } })?;
/// assert_eq!(HALVE.call(&a, b.address(), &42).await?, 21);
/// assert_eq!(HALVE.call(&b, b.address(), &7).await, Err(MethodError::Application("odd".into())));
/// # Ok(())
/// # }
/// ```
///
/// ```compile_fail
/// # fn example(a: &cluster_quic::ClusterTransport) {
/// const HALVE: cluster_quic::Method<u32, u32> = cluster_quic::Method::new("math/halve");
/// HALVE.call(a, a.address(), &42_i32);
/// # }
/// ```
#[doc(alias("rpc", "request", "unary", "ask"))]
pub struct Method<Q, R, E = String> {
    name: &'static str,
    max_concurrency: Option<u32>,
    repeat: Repeat,
    types: PhantomData<fn(Q, R, E)>,
}

declaration!(Method<Q, R, E> is Call, max_concurrency: None, repeat: Repeat::Never);

/// When a group may send a request again that a handler may have got. Users cannot name it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[allow(unreachable_pub)]
pub enum Repeat {
    Never,
    AfterFailure,
    Hedged,
}

impl<Q, R, E> Method<Q, R, E> {
    /// Lets a node that serves this method run at most `limit` of its calls at a time, for all peers together. Further calls wait
    /// there, before the interceptor. Those that cannot finish in time are shed with [`CallError::TooMany`]. A shutdown refuses
    /// those that still wait. Callers need not declare the limit.
    ///
    /// The limit has no reserve for nested calls, so the handler should not wait for another call of the same method.
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), cluster_quic::errors::HandlerExists> {
    /// const QUERY: cluster_quic::Method<String, u64> = cluster_quic::Method::new("db/query");
    ///
    /// QUERY.max_concurrency(8).serve(node, |_from, text| async move { Ok(text.len() as u64) })
    /// # }
    /// ```
    ///
    /// # Panics
    /// If `limit` is 0.
    #[must_use]
    #[doc(alias("concurrency_limit", "load_shed"))]
    pub const fn max_concurrency(self, limit: u32) -> Self {
        assert!(limit > 0, "max_concurrency must be at least 1");
        Self { max_concurrency: Some(limit), ..self }
    }

    /// Says that handling a request twice does no harm, even at the same time on two nodes. [`Group::any`](crate::group::Group::any)
    /// then repeats a call at another member after a crash. A call to one address is never repeated.
    #[must_use]
    pub const fn idempotent(self) -> Self {
        match self.repeat {
            Repeat::Never => Self { repeat: Repeat::AfterFailure, ..self },
            _ => self,
        }
    }

    /// Lets [`Group::any`](crate::group::Group::any) send the request to a second member when the first has taken longer than 95 % of
    /// the recent calls. The first response wins, and the other call is cancelled.
    ///
    /// ```
    /// const GET: cluster_quic::Method<u64, String> = cluster_quic::Method::new("kv/get").idempotent().hedged();
    /// ```
    ///
    /// # Panics
    /// Unless the method is [`idempotent`](Self::idempotent). In a constant, that is a compile error.
    #[must_use]
    pub const fn hedged(self) -> Self {
        assert!(!matches!(self.repeat, Repeat::Never), "only an idempotent method can be hedged");
        Self { repeat: Repeat::Hedged, ..self }
    }

    pub(crate) fn repeat(self) -> Repeat {
        self.repeat
    }

    /// Calls the node at `to`, which may be this node itself. `node` is a `&ClusterTransport`, a `&WeakTransport`, or what
    /// [`with_context`](ClusterTransport::with_context) returns. `to` may be a `&Peer`.
    ///
    /// Deadlines, limits and cancellation are those of [`Peer::call`]. The call is handled at most once.
    pub fn call(self, node: impl Into<WeakTransport>, to: &Address, request: &Q) -> MethodCall<R, E>
    where
        Q: Serialize,
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        let decode = |response: Bytes| cbor::decode_sharing(&response).map_err(CallError::Decode);
        let node = node.into();
        let call = |peer: Peer| {
            let call = peer.calling(self.name, |buf| cbor::encode_sharing(request, buf), decode);
            call.typed().with_context(&node.context)
        };
        let call = node.peer_or_self(to).map(call).map_err(|error| (error.into(), to.clone()));
        MethodCall { method: self.name, call, _load: None }
    }

    /// Sets the handler, which gets the caller and the request. It runs as described at
    /// [`on_call`](ClusterTransport::on_call): in a task of its own, which ends if the caller cancels.
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn serve<F, A>(self, node: &ClusterTransport, handler: F) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        E: Serialize + 'static,
        F: Fn(Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<R, E>> + Send + 'static,
    {
        let own = Arc::clone(node.node());
        let encode = move |result: Result<R, E>| {
            let encode = || response(|buf| cbor::encode_sharing(&result, buf));
            let encoded = if result.is_ok() { encode() } else { own.as_origin(encode) };
            encoded
                .map(Response::Typed)
                .map_err(|error| format!("cannot encode the response: {error}"))
        };
        let decode = |request: Bytes| cbor::decode_sharing(&request);
        node.start_loopback();
        let entry = Entry::new(
            RequestKind::Call,
            Some(self.name),
            CallHandler::new(decode, handler, encode),
        );
        let permits = self.max_concurrency.map(Sizes::exactly).map(Pool::new);
        node.handlers().calls.insert(self.name, Entry { permits, ..entry })
    }

    /// Like [`serve`](Self::serve), and passes the handler a clone of `state`, such as an `Arc`. So the handler can be an
    /// `async fn get(self: Arc<Self>, from: Peer, key: String)`.
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn serve_with<S, F, A>(
        self,
        node: &ClusterTransport,
        state: S,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        E: Serialize + 'static,
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<R, E>> + Send + 'static,
    {
        self.serve(node, move |from, request| handler(state.clone(), from, request))
    }
}

/// A call of a [`Method`]. It begins when it is first polled.
#[must_use = "await it to make the call"]
pub struct MethodCall<R, E = String> {
    method: &'static str,
    call: Result<Call<Result<R, E>>, (CallError, Address)>,
    _load: Option<Arc<()>>,
}

impl<R, E> MethodCall<R, E> {
    /// Sets how long the call may take, with all waiting. Default 10 s, or what is left of its context's deadline.
    #[doc(alias("timeout", "deadline"))]
    pub fn within(self, limit: Duration) -> Self {
        Self { call: self.call.map(|call| call.within(limit)), ..self }
    }

    /// Fails as soon as the peer is unreachable; see [`Call::fail_fast`].
    pub fn fail_fast(self) -> Self {
        Self { call: self.call.map(Call::fail_fast), ..self }
    }

    /// Makes it one of a group's attempts, which share their deadline. It holds `load` until it ends.
    pub(crate) fn of_group(
        self,
        deadline: Instant,
        fail_fast: FailFast,
        load: Option<Arc<()>>,
    ) -> Self {
        Self { call: self.call.map(|call| call.of_group(deadline, fail_fast)), _load: load, ..self }
    }
}

impl<R, E> Future for MethodCall<R, E> {
    type Output = Result<R, MethodError<E>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let method = self.method;
        let result = match &mut self.call {
            Ok(call) => ready!(Pin::new(&mut *call).poll(cx)).map_err(|error| {
                let (peer, limit) = (call.peer(), call.limit());
                MethodError::new(method, error, limit, Some(peer.0.node.public()), Some(peer))
            }),
            Err((error, to)) => {
                ready!(coop::poll_proceed(cx)).made_progress();
                Err(MethodError::new(method, error.clone(), None, None, Some(to)))
            }
        }?;
        Poll::Ready(result.map_err(MethodError::Application))
    }
}

impl<R, E> fmt::Debug for MethodCall<R, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MethodCall({})", self.method)
    }
}
