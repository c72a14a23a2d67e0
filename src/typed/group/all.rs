//! Calls to all members, and quorums.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::call::{Declaration, GroupCall, Terms};
use super::{Group, Member};
use crate::error::CallError;
use crate::typed::MethodError;
use crate::typed::status::{Code, Status};
use crate::util::tasks::BoxFuture;
use crate::wire::address::Address;

/// The responses, each with its member, in the order of their arrival.
type Gathered<D> = Result<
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
            let responses = Responses::start(&terms, &(terms.group.view)(), declaration, request);
            let needed = responses.pending.len().max(1);
            responses.gather(&terms, needed, |_| false).await
        })
    }

    /// Sends the request to each member once, and returns as soon as `needed` of them have responded. The other calls go on in the
    /// background until their deadline, so that a write still reaches the slower replicas. A stream that opens after the quorum is
    /// dropped, so upload to all replicas with [`each`](Self::each) instead.
    ///
    /// Take `needed` from the number of replicas that there should be. A majority of the present members is not safe, because both
    /// sides of a partition would find one.
    ///
    /// # Errors
    /// [`Incomplete`] as soon as too many members have failed. The other calls go on then too. If the group is empty or has fewer
    /// than `needed` members, nothing is sent.
    #[doc(alias = "majority")]
    pub fn quorum<'a, D: Declaration>(
        &self,
        needed: usize,
        declaration: D,
        request: &'a D::Request,
    ) -> GroupCall<'a, Gathered<D>> {
        GroupCall::new(self, declaration.describe().0, async move |mut terms| {
            terms.prioritize();
            let members = (terms.group.view)();
            if members.len() < needed.max(1) {
                let (responses, missing, pending) = Default::default();
                let (method, members) = (terms.name, members.len());
                return Err(Incomplete { method, members, needed, responses, missing, pending });
            }
            let is_decided = |so_far: &Incomplete<_, _>| {
                so_far.responses.len() >= needed || so_far.members - so_far.missing.len() < needed
            };
            let responses = Responses::start(&terms, &members, declaration, request);
            responses.gather(&terms, needed, is_decided).await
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
                members => Ok(Responses::start(&terms, members, declaration, request)),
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
    fn start<D: Declaration<Response = R, Error = E>>(
        terms: &Terms,
        members: &[Member],
        declaration: D,
        request: &D::Request,
    ) -> Self {
        let call = |(n, member): (usize, &Member)| {
            declaration
                .attempt(terms, &member.address, request, None)
                .map(move |end| (n, end))
                .boxed()
        };
        let pending = members.iter().map(|member| Some(Address::clone(&member.address))).collect();
        Self { calls: members.iter().enumerate().map(call).collect(), pending }
    }

    async fn gather(
        mut self,
        terms: &Terms,
        needed: usize,
        is_decided: impl Fn(&Incomplete<R, E>) -> bool,
    ) -> Result<Vec<(Address, R)>, Incomplete<R, E>> {
        let (responses, missing, pending) = Default::default();
        let (method, members) = (terms.name, self.pending.len());
        let mut so_far = Incomplete { method, members, needed, responses, missing, pending };
        while !is_decided(&so_far)
            && let Some((member, result)) = self.recv().await
        {
            match result {
                Ok(response) => so_far.responses.push((member, response)),
                Err(error) => so_far.missing.push((member, error)),
            }
        }
        so_far.pending.extend(self.pending.into_iter().flatten());
        if !self.calls.is_empty() {
            terms.group.node.application.spawn(self.calls.for_each(|_| async {}));
        }
        if so_far.responses.len() < needed { Err(so_far) } else { Ok(so_far.responses) }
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

/// Too few members have responded to [`Group::all`] or [`Group::quorum`]. This is the partial result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Incomplete<R, E = String> {
    /// The declaration's name.
    pub method: &'static str,
    /// How many members the group had.
    pub members: usize,
    /// How many responses were needed.
    pub needed: usize,
    /// The responses that did arrive.
    pub responses: Vec<(Address, R)>,
    /// The members that have failed or missed the deadline.
    pub missing: Vec<(Address, MethodError<E>)>,
    /// The members whose calls were still in flight when a quorum became impossible.
    pub pending: Vec<Address>,
}

impl<R, E: fmt::Display> fmt::Display for Incomplete<R, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, members, needed, responses, missing, .. } = self;
        match (*members, missing.first()) {
            (0, _) => write!(f, "`{method}`: {}", CallError::NoMembers),
            (_, None) => {
                write!(f, "`{method}`: the quorum is {needed}, but the group has only {members}")
            }
            (_, Some((member, error))) => {
                let (got, failed) = (responses.len(), missing.len());
                let error = crate::util::text::escape(&error.to_string());
                write!(
                    f,
                    "`{method}`: got {got} of {needed} responses; {failed} failed, first {member}: {error}"
                )
            }
        }
    }
}

impl<R: fmt::Debug, E: fmt::Debug + fmt::Display> std::error::Error for Incomplete<R, E> {}

/// So that `?` works in a handler with the default error type.
impl<R, E: fmt::Display> From<Incomplete<R, E>> for String {
    fn from(error: Incomplete<R, E>) -> Self {
        error.to_string()
    }
}

/// It has the code and the node of the first failure, or the code `Unavailable` if there were too few members.
impl<R, E: fmt::Display + 'static> From<Incomplete<R, E>> for Status {
    fn from(error: Incomplete<R, E>) -> Self {
        let message = error.to_string();
        match error.missing.into_iter().next() {
            Some((_, first)) => Self { message, ..first.into() },
            None => Self::new(Code::Unavailable, message),
        }
    }
}
