//! Calls to all members.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::call::{Declaration, GroupCall, Terms};
use super::{Group, Incomplete, Member, persist};
use crate::error::CallError;
use crate::messaging::rpc::call::FailFast;
use crate::typed::MethodError;
use crate::util::tasks::BoxFuture;
use crate::wire::address::Address;

/// The responses, each with its member, in the order of their arrival.
pub(super) type Gathered<D> = Result<
    Vec<(Address, <D as Declaration>::Response)>,
    Incomplete<<D as Declaration>::Response, <D as Declaration>::Error>,
>;

type Opened<D> = Result<
    Responses<<D as Declaration>::Response, <D as Declaration>::Error>,
    MethodError<<D as Declaration>::Error>,
>;

impl Group {
    /// Sends the request to each member once, and waits for all of them until the deadline. Returns the responses with their
    /// members, in the order of their arrival.
    ///
    /// The calls share a random priority, so overloaded members shed the same requests. Nested calls keep that priority if you pass the
    /// context on. In a simulation, two front ends that call ten shards at 1.2 and at 3 times their capacity get a goodput of 88 % and 98 %
    /// (`cargo test --all-features --test simulation shedding -- --nocapture`).
    ///
    /// # Errors
    /// [`Incomplete`] if a member has failed or the group is empty. It has the other responses, and says who is missing and why.
    #[doc(alias("broadcast", "scatter", "gather", "fan_out"))]
    pub fn all<'a, D: Declaration>(
        &self,
        declaration: D,
        request: &'a D::Request,
    ) -> GroupCall<'a, Gathered<D>> {
        GroupCall::new(self, declaration.describe().0, async move |mut terms| {
            terms.prioritize();
            let members = (terms.group.view)();
            let mut responses = Responses::of(&terms, &members, declaration, request);
            let mut so_far = Incomplete::new(terms.name, members.len(), members.len().max(1));
            while let Some((member, result)) = responses.recv().await {
                so_far.add(member, result);
            }
            so_far.into_result()
        })
    }

    /// Like [`all`](Self::all), but returns at once, with a stream that yields each member's result as it comes.
    ///
    /// # Errors
    /// [`CallError::NoMembers`] if the group is empty.
    pub fn each<'a, D: Declaration>(
        &self,
        declaration: D,
        request: &'a D::Request,
    ) -> GroupCall<'a, Opened<D>> {
        GroupCall::new(self, declaration.describe().0, async move |mut terms| {
            terms.prioritize();
            match &*(terms.group.view)() {
                [] => Err(terms.error(CallError::NoMembers, None)),
                members => Ok(Responses::of(&terms, members, declaration, request)),
            }
        })
    }
}

/// One result for each member, as a `Stream`; made by [`Group::each`]. A member that has not responded by the deadline yields an
/// error. The requests are sent when it is first polled, and dropping it cancels those in flight.
#[must_use = "nothing is sent unless you poll it"]
pub struct Responses<R, E = String> {
    calls: FuturesUnordered<Numbered<R, E>>,
    /// `None` for a member whose result was taken.
    pending: Vec<Option<Address>>,
}

/// A call, with its member's position.
type Numbered<R, E> = BoxFuture<'static, (usize, Result<R, MethodError<E>>)>;

impl<R: 'static, E: 'static> Responses<R, E> {
    fn of<D: Declaration<Response = R, Error = E>>(
        terms: &Terms,
        members: &[Member],
        declaration: D,
        request: &D::Request,
    ) -> Self {
        let request = Arc::new(declaration.encode(request));
        Self::start(terms, members, |member| persist::call(declaration, terms, member, &request))
    }

    pub(super) fn start(
        terms: &Terms,
        members: &[Member],
        attempt: impl Fn(&Address) -> BoxFuture<'static, Result<R, MethodError<E>>>,
    ) -> Self {
        let call = |(n, Member { address, .. }): (usize, &Member)| {
            if terms.attempts.fail_fast != FailFast::Always
                && let Ok(peer) = terms.group.transport.peer_or_self(address)
            {
                peer.core.expire_goodbye();
            }
            attempt(address).map(move |end| (n, end)).boxed()
        };
        let pending = members.iter().map(|member| Some(Address::clone(&member.address))).collect();
        Self { calls: members.iter().enumerate().map(call).collect(), pending }
    }

    /// The members that have no result yet.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Address> {
        self.pending.iter().flatten()
    }
}

impl<R, E> Responses<R, E> {
    /// Waits for the next result, as `StreamExt::next` does. Cancel-safe.
    pub async fn recv(&mut self) -> Option<(Address, Result<R, MethodError<E>>)> {
        self.next().await
    }
}

impl<R, E> Stream for Responses<R, E> {
    type Item = (Address, Result<R, MethodError<E>>);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.calls.poll_next_unpin(cx));
        Poll::Ready(next.and_then(|(n, result)| Some((self.pending[n].take()?, result))))
    }
}

impl<R, E> fmt::Debug for Responses<R, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Responses({} pending)", self.calls.len())
    }
}
