//! [`Method`]: a typed RPC.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{MethodError, declaration};
use crate::admission::incoming::MethodLimit;
use crate::error::{CallError, HandlerExists};
use crate::messaging::rpc::call::handler::{CallHandler, Response};
use crate::messaging::rpc::call::{Attempts, Call};
use crate::payload::cbor;
use crate::peer::Peer;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::yielding::{poll_budget, use_budget};
use crate::wire::address::Address;
use crate::wire::call::response;
use crate::wire::message::Appended;

/// Declares a unary RPC with the request type `Q`, the response type `R` and the application's error type `E`.
///
/// One node sets a handler with [`serve`](Self::serve), and others [`call`](Self::call) it. Both sides use the same
/// declaration, so a request of the wrong type does not compile.
///
/// Payloads are encoded as CBOR, which identifies fields and variants by name. So old and new nodes still understand each other
/// after you add an optional field, reorder fields or insert a variant. A payload that does not match the receiver's type is
/// refused, with an error that names the cause. The guide lists the
/// [compatible changes and the size limits](crate::manual::guide#payloads).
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
///
/// # Flattened structs and tagged enums
///
/// serde does not decode a flattened struct, an internally tagged enum or an untagged enum directly. It first copies the content into
/// a buffer, and then decodes that buffer by its own rules. Inside such types, the payloads of all declarations and actors
/// behave differently:
///
/// | problem | what to do |
/// |---|---|
/// | A flattened `Option<S>` turns any decoding error into `None`. | Do not flatten an `Option`. |
/// | After an error, an untagged enum tries its next variant. For a recursive enum that takes exponential time. | Use a tagged enum. |
/// | A unit variant or unit struct cannot gain fields. This also holds for the unit variants of an adjacently tagged enum. | Declare it with braces from the start: `Ping {}`. |
/// | A number is rounded to fit a float field, and a tuple is accepted as a struct, both without an error. | Do not change a field between these types. |
/// | 128-bit integers are refused. | Keep them outside such types. |
/// | `#[serde(other)]` does not match an unknown variant that has content. | Upgrade the receivers before you send the new variant. |
/// | A large `Vec<u8>` exceeds the memory limit for decoded values. | Use `serde_bytes` from the start, because old nodes refuse a later change to it. |
/// | The memory limit does not count the size of a collection's elements. | Box large elements. |
/// | Each variant counts as two of the 128 levels of nesting. | Nest less deeply. |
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
    /// Limits how many calls of this method the serving node runs at a time, from all peers together. Only the serving node
    /// needs to declare the limit.
    ///
    /// Further calls wait at the serving node, before its interceptor runs. A waiting call is shed with [`CallError::TooMany`]
    /// if it can no longer finish before its deadline. A shutdown refuses the calls that are still waiting.
    ///
    /// Nested calls count against the same limit. So the handler should not wait for another call of the same method, because
    /// that call may never get a permit.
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

    /// Declares that handling a request twice does no harm, even on two nodes at the same time.
    /// [`Group::any`](crate::group::Group::any) may then retry a call at another member after the first member has crashed. A
    /// call to a single address is never retried.
    #[must_use]
    pub const fn idempotent(self) -> Self {
        match self.repeat {
            Repeat::Never => Self { repeat: Repeat::AfterFailure, ..self },
            _ => self,
        }
    }

    /// Enables hedging: if the first member takes longer than 95 % of the recent calls did,
    /// [`Group::any`](crate::group::Group::any) also sends the request to a second member. It returns the first response, and
    /// cancels the other call.
    ///
    /// ```
    /// const GET: cluster_quic::Method<u64, String> = cluster_quic::Method::new("kv/get").idempotent().hedged();
    /// ```
    ///
    /// # Panics
    /// If the method was not declared [`idempotent`](Self::idempotent) first. In a constant, that is a compile error.
    #[must_use]
    pub const fn hedged(self) -> Self {
        assert!(!matches!(self.repeat, Repeat::Never), "only an idempotent method can be hedged");
        Self { repeat: Repeat::Hedged, ..self }
    }

    pub(crate) fn repeat(self) -> Repeat {
        self.repeat
    }

    /// Calls this method on the node at `to`, which may be this node itself. Await the result to make the call.
    ///
    /// `node` is the calling node: a `&ClusterTransport`, a `&WeakTransport`, or the handle that
    /// [`with_context`](ClusterTransport::with_context) returns. You can pass a `&Peer` as `to`.
    ///
    /// The request is encoded at once, and the [`MethodCall`] holds the encoded copy until it is sent. The request is
    /// handled at most once.
    ///
    /// # Deadline
    /// The deadline is 10 s, or the deadline of the context if there is one. [`within`](MethodCall::within) sets another. The
    /// deadline covers the whole call, including these waits:
    ///
    /// * **For a connection.** If the peer is unreachable, the call waits for it to return. Use
    ///   [`fail_fast`](MethodCall::fail_fast) to get an error instead.
    /// * **For a permit,** while [`max_calls`](crate::ConfigBuilder::max_calls) calls to the peer are in flight. A waiting call
    ///   is shed with [`CallError::TooMany`] if it can no longer finish before its deadline.
    /// * **For capacity,** if the request is larger than 64 KiB. Such requests to one peer share 16 MiB while they are sent.
    ///
    /// On a saturated link, calls keep their share of the bandwidth beside tells and byte streams.
    ///
    /// # Cancellation
    /// Dropping the future cancels the call. The peer then cancels the handler at its next `.await`, as it does when the
    /// deadline passes. The handler may already have done some or all of its work.
    ///
    /// # Errors
    /// * [`MethodError::Application`] holds the error that the handler returned.
    /// * [`MethodError::Call`] holds a [`CallError`] that says why the call itself failed.
    ///
    /// If the error [`is_unhandled`](MethodError::is_unhandled), no handler ran and a retry is safe. Otherwise, as after a
    /// timeout or a lost connection, retry only if the method is idempotent.
    pub fn call(self, node: impl Into<WeakTransport>, to: &Address, request: &Q) -> MethodCall<R, E>
    where
        Q: Serialize,
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        self.call_encoded(&node.into(), to, |buf| cbor::encode_sharing(request, buf))
    }

    pub(super) fn call_encoded(
        self,
        node: &WeakTransport,
        to: &Address,
        request: impl FnOnce(&mut BytesMut) -> Appended,
    ) -> MethodCall<R, E>
    where
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        let decode = |response: Bytes| cbor::decode_sharing(&response).map_err(CallError::Decode);
        let call = |peer: Peer| {
            peer.calling(self.name, request, decode).typed().with_context(&node.context)
        };
        let call = node.peer_or_self(to).map(call).map_err(|error| (error.into(), to.clone()));
        MethodCall { method: self.name, call }
    }

    /// Sets this method's handler on `node`. The handler gets the caller and the request, and returns the response or an error.
    ///
    /// Each call runs in a task of its own, so calls are handled concurrently and never wait behind tells. If the handler
    /// panics, the caller gets [`CallError::Failed`].
    ///
    /// You can set the handler at any time, but a call that arrives earlier fails with [`CallError::NoHandler`]. To make early
    /// calls wait instead, configure [`defer_serving`](crate::ConfigBuilder::defer_serving).
    ///
    /// # Cancellation
    /// The handler's future is dropped if the caller cancels the call, the deadline passes or the connection ends. So the
    /// handler can stop at any `.await`, even between two steps of a write. Pass work that must finish to `tokio::spawn`, and
    /// await the spawned task.
    ///
    /// # Rules for the handler
    /// * **Do not block** a worker thread of the runtime. Put blocking work into tokio's `spawn_blocking`.
    /// * **Do not capture a [`ClusterTransport`].** The node owns the handler, so that handle would keep the node alive after
    ///   you drop yours. Capture the result of [`downgrade`](ClusterTransport::downgrade) instead.
    ///
    /// # Nested calls
    /// A handler may make calls itself, up to 16 levels deep. Nested calls have their own permits and capacity, so they cannot
    /// deadlock with the outer calls over `max_calls`. The node recognises a nested call by the task that makes it. To run one
    /// in another task, create the [`MethodCall`] in the handler and then spawn it.
    ///
    /// # Large responses
    /// If this method's responses to a peer lack memory, or the link cannot carry them in time, that peer's further calls of it wait
    /// before their handlers start, and the excess is shed. A handler that has started is paused only if
    /// its responses would otherwise exceed [`total_memory`](crate::ConfigBuilder::total_memory).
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
        node.start_loopback();
        node.handlers().calls.insert(self.name, self.entry(node, handler))
    }

    /// Serves a method of the library itself. Its handler waits neither for a deferred start nor for the application's runtime.
    pub(crate) fn serve_own<F, A>(
        self,
        node: &ClusterTransport,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        E: Serialize + 'static,
        F: Fn(Peer, Q) -> A + Send + Sync + 'static,
        A: Future<Output = Result<R, E>> + Send + 'static,
    {
        let entry =
            Entry { runs_on_transport: true, awaits_start: false, ..self.entry(node, handler) };
        node.handlers().calls.insert(self.name, entry)
    }

    fn entry<F, A>(self, node: &ClusterTransport, handler: F) -> Entry<CallHandler>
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
        let entry = Entry::new(
            RequestKind::Call,
            Some(self.name),
            CallHandler::new(decode, handler, encode),
        );
        let limit = self.max_concurrency.map(MethodLimit::new);
        Entry { limit, ..entry }
    }

    /// Like [`serve`](Self::serve), but also passes the handler a clone of `state`, such as an `Arc`. The handler can then be a
    /// method, such as `async fn get(self: Arc<Self>, from: Peer, key: String)`.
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

/// The future of one call, returned by [`Method::call`].
///
/// The call starts when the future is first polled, for example by `.await`, `tokio::spawn` or `join_all`. From then on it runs
/// until it completes or its deadline passes, even if you stop polling it, so it holds up no other call. The future keeps the
/// response until you poll it again. Dropping the future cancels the call.
#[must_use = "await it to make the call"]
pub struct MethodCall<R, E = String> {
    method: &'static str,
    call: Result<Call<Result<R, E>>, (CallError, Address)>,
}

impl<R, E> MethodCall<R, E> {
    /// Sets the call's deadline to `limit` after its first poll, in place of the default of 10 s. If the call's
    /// [context](crate::CallContext) has an earlier deadline, that one applies.
    ///
    /// The deadline includes the time spent waiting for a connection and in queues. When it passes, the call fails and the peer
    /// cancels the handler.
    #[doc(alias("timeout", "deadline"))]
    pub fn within(self, limit: Duration) -> Self {
        Self { call: self.call.map(|call| call.within(limit)), ..self }
    }

    /// Makes the call fail with [`CallError::Unreachable`] as soon as the peer is not [reachable](Peer::is_reachable). By
    /// default a call waits for the peer until its deadline. Use this when another node can take the request.
    ///
    /// If there is no connection yet, the call waits 1 s for the handshake, or 3 s if [`tcp`](crate::ConfigBuilder::tcp) is
    /// enabled. After each such failure the node keeps dialling the peer for [`retention`](crate::ConfigBuilder::retention), so
    /// later calls succeed once the peer is back.
    ///
    /// A call that fails after its request was sent may have been handled, so check [`MethodError::is_unhandled`] before you
    /// retry.
    ///
    /// A closed port counts only after as long as a silence does: 1 s without a connection, and 0.5 s with one.
    pub fn fail_fast(self) -> Self {
        Self { call: self.call.map(Call::fail_fast), ..self }
    }

    /// Makes it one of a group's attempts.
    pub(crate) fn of_group(self, attempts: Attempts) -> Self {
        Self { call: self.call.map(|call| call.of_group(attempts)), ..self }
    }
}

impl<R, E> Future for MethodCall<R, E> {
    type Output = Result<R, MethodError<E>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let method = self.method;
        let result = match &mut self.call {
            Ok(call) => ready!(Pin::new(&mut *call).poll(cx)).map_err(|error| {
                let (peer, limit) = (call.peer(), call.limit());
                MethodError::new(method, error, limit, Some(peer.core.node.public()), Some(peer))
            }),
            Err((error, to)) => {
                ready!(poll_budget(cx));
                use_budget(1);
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
