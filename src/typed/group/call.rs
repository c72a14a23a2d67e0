//! [`GroupCall`], and the declarations that it can send.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Group;
use crate::admission::DEFAULT_TIMEOUT;
use crate::error::CallError;
use crate::messaging::rpc::call::{Attempts, FailFast};
use crate::payload::cbor;
use crate::peer::pipeline::nesting;
use crate::peer::status::Choice;
use crate::typed::open_stream::OpenStream;
use crate::typed::stream::encode_request;
use crate::typed::{
    Duplex, Feed, ItemReceiver, ItemSender, Method, MethodError, Repeat, Subscription, Upload,
    Uploading,
};
use crate::util::tasks::{BoxFuture, after};
use crate::util::yielding::{poll_budget, use_budget};
use crate::wire::FrameError;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::call::Priority;
use crate::wire::message::Payload;

/// A request to a [`Group`]. Dropping it cancels the request at all members. Unlike a call to one address, it borrows its request,
/// and makes progress only while you poll it. So a handler that makes several should join them rather than spawn them, which also
/// keeps them [nested](crate::Method::serve).
///
/// A member that is [unreachable](crate::Peer::is_reachable) gets no request. But if the member has said goodbye, or the node has not
/// dialled it for a second or two, the node first dials it again, and waits 1 s for the handshake. A member whose port has just
/// closed gets as long to come back, unless another member can take the request. A request that was sent waits for
/// its response until the deadline, as a call to one node does.
#[must_use = "await it to make the call"]
pub struct GroupCall<'a, T> {
    name: &'static str,
    plan: Option<(Group, Run<'a, T>)>,
    within: Option<Duration>,
    fail_fast: FailFast,
    /// These two as seen from the task that made the call.
    tier: Tier,
    hooks: u8,
    running: Option<BoxFuture<'a, T>>,
}

type Run<'a, T> = Box<dyn FnOnce(Terms) -> BoxFuture<'a, T> + Send + 'a>;

impl<'a, T> GroupCall<'a, T> {
    pub(super) fn new<F: Future<Output = T> + Send + 'a>(
        group: &Group,
        name: &'static str,
        run: impl FnOnce(Terms) -> F + Send + 'a,
    ) -> Self {
        let run: Run<'a, T> = Box::new(|terms| Box::pin(run(terms)));
        let plan = Some((group.clone(), run));
        let (tier, hooks) = (nesting::enter().unwrap_or(Tier::OUTERMOST), nesting::hooks());
        Self {
            name,
            plan,
            within: None,
            fail_fast: FailFast::UntilSent,
            tier,
            hooks,
            running: None,
        }
    }

    /// Sets one deadline for all attempts. Default 10 s, or what is left of the group's [context](Group::with_context). For a
    /// stream or subscription it lasts to the last item, as with [`Opening::within`](crate::handles::Opening::within).
    #[doc(alias("timeout", "deadline"))]
    pub fn within(self, limit: Duration) -> Self {
        Self { within: Some(limit), ..self }
    }

    /// Does not wait for an unreachable member, even if it has the request already. Only one whose port has just closed gets up to 1 s.
    pub fn fail_fast(self) -> Self {
        Self { fail_fast: FailFast::Always, ..self }
    }

    /// Makes [`all`](Group::all), [`each`](Group::each) and [`quorum`](Group::quorum) wait for unreachable members until the
    /// deadline, as a call to one node does. A short partition or a restart then fails no call, and a quorum's background calls
    /// reach a member that returns in time. [`any`](Group::any) waits by default.
    ///
    /// If a member crashes while it has the request, only an [idempotent](Method::idempotent) method is sent to it again, at most twice.
    ///
    /// This method and [`fail_fast`](Self::fail_fast) replace each other.
    pub fn wait_for_ready(self) -> Self {
        Self { fail_fast: FailFast::Never, ..self }
    }
}

impl<T> Future for GroupCall<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // A loop of calls that fail at once must let other tasks run.
        ready!(poll_budget(cx));
        use_budget(1);
        if let Some((mut group, run)) = self.plan.take() {
            let context = &mut group.transport.context;
            if let Some(limit) = self.within {
                *context = std::mem::take(context).within(limit);
            }
            let deadline = context.deadline().unwrap_or_else(|| after(DEFAULT_TIMEOUT));
            let Self { name, fail_fast, tier, hooks, .. } = *self;
            let attempts =
                Attempts { deadline, fail_fast, choice: Choice::OnlyThisPeer, tier, hooks };
            self.running = Some(run(Terms { group, name, attempts }));
        }
        self.running.as_mut().expect("there is a plan until it runs").as_mut().poll(cx)
    }
}

impl<T> fmt::Debug for GroupCall<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupCall({})", self.name)
    }
}

/// What all attempts of a call share. Users cannot name it, which seals [`Declaration`].
#[allow(unreachable_pub)]
#[derive(Clone)]
pub struct Terms {
    pub(super) group: Group,
    pub(super) name: &'static str,
    pub(super) attempts: Attempts,
}

impl Terms {
    /// Gives all calls one priority, so that overloaded members agree on whether to serve them. Nested calls keep their caller's.
    pub(super) fn prioritize(&mut self) {
        let Group { transport, node, .. } = &mut self.group;
        transport.context.priority.get_or_insert_with(|| Priority(node.random().next_u64() as u16));
    }

    /// The error of a call that has made no attempt.
    pub(super) fn error<E>(&self, error: CallError, member: Option<&Address>) -> MethodError<E> {
        MethodError::new(self.name, error, None, Some(&self.group.node), member)
    }
}

/// A declaration whose requests have a response: a [`Method`], a [`Feed`], an [`Upload`] or a [`Duplex`]. For the last three, the
/// response is the open stream, which counts as load until its items end. The group does not reopen a stream that breaks.
pub trait Declaration: Copy + Send + Sync + 'static {
    /// The request's type.
    type Request: Sync;
    /// What the declaration's own `call`, `subscribe` or `open` returns.
    type Response: Send + 'static;
    /// The application's error.
    type Error: Send + 'static;

    /// Its name, and unless it opens a stream, when it may be repeated.
    #[doc(hidden)]
    fn describe(self) -> (&'static str, Option<Repeat>);

    #[doc(hidden)]
    fn encode(self, request: &Self::Request) -> Encoded;

    #[doc(hidden)]
    fn attempt(
        self,
        terms: &Terms,
        to: &Address,
        request: &Encoded,
    ) -> Attempt<Self::Response, Self::Error>;

    /// Lets an open stream report to its group.
    #[doc(hidden)]
    fn track(_response: &mut Self::Response, _stream: OpenStream) {}
}

pub(super) type Attempt<R, E> = BoxFuture<'static, Result<R, MethodError<E>>>;
pub(super) type Answer<D> =
    Result<<D as Declaration>::Response, MethodError<<D as Declaration>::Error>>;

/// A request that is encoded once for all attempts. Users cannot name it.
#[allow(unreachable_pub)]
pub struct Encoded(Request);

enum Request {
    Call(Result<Payload, FrameError>),
    Stream(Result<Bytes, CallError>),
}

impl Encoded {
    pub(super) fn len(&self) -> usize {
        match &self.0 {
            Request::Call(payload) => payload.as_ref().map_or(0, Payload::len),
            Request::Stream(frame) => frame.as_ref().map_or(0, Bytes::len),
        }
    }
}

impl<Q, R, E> Declaration for Method<Q, R, E>
where
    Q: Serialize + Sync + 'static,
    R: DeserializeOwned + Send + 'static,
    E: DeserializeOwned + Send + 'static,
{
    type Request = Q;
    type Response = R;
    type Error = E;

    fn describe(self) -> (&'static str, Option<Repeat>) {
        (self.name(), Some(self.repeat()))
    }

    fn encode(self, request: &Q) -> Encoded {
        Encoded(Request::Call(Payload::new(|buf| cbor::encode_sharing(request, buf))))
    }

    fn attempt(
        self,
        terms: &Terms,
        to: &Address,
        request: &Encoded,
    ) -> Attempt<Self::Response, Self::Error> {
        let Request::Call(payload) = &request.0 else { unreachable!("`encode` has made it") };
        let append = |buf: &mut _| Ok(payload.as_ref().map_err(Clone::clone)?.append_to(buf));
        Box::pin(self.call_encoded(&terms.group.transport, to, append).of_group(terms.attempts))
    }
}

macro_rules! stream_declaration {
    ($name:ident<Q, $($type:ident),*> gives $response:ty, $encode:expr, |$open:ident, $stream:ident| $track:expr) => {
        impl<Q, $($type,)* E> Declaration for $name<Q, $($type,)* E>
        where
            Q: Serialize + Sync + 'static,
            $($type: Send + 'static,)*
            E: DeserializeOwned + Send + 'static,
        {
            type Request = Q;
            type Response = $response;
            type Error = E;

            fn describe(self) -> (&'static str, Option<Repeat>) {
                (self.name(), None)
            }

            fn encode(self, request: &Q) -> Encoded {
                Encoded(Request::Stream($encode(self, request)))
            }

            fn attempt(self, terms: &Terms, to: &Address, request: &Encoded) -> Attempt<Self::Response, Self::Error> {
                let Request::Stream(frame) = &request.0 else { unreachable!("`encode` has made it") };
                let opening = self.open_encoded(terms.group.transport.clone(), to, frame.clone());
                Box::pin(opening.of_group(terms.attempts))
            }

            fn track($open: &mut Self::Response, $stream: OpenStream) {
                $track;
            }
        }
    };
}

stream_declaration!(
    Feed<Q, T> gives Subscription<T, E>,
    Self::encode_request,
    |subscription, stream| subscription.0.inflow.load = Some(stream)
);
stream_declaration!(
    Upload<Q, T, R> gives Uploading<T, R, E>,
    |_, request| encode_request(request),
    |upload, stream| upload.inflow().load = Some(stream)
);
stream_declaration!(
    Duplex<Q, T, R> gives (ItemSender<T, E>, ItemReceiver<R, E>),
    |_, request| encode_request(request),
    |halves, stream| halves.0.last_send = Some(halves.1.inflow.load.insert(stream).last_send())
);
