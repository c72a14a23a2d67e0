//! [`Incomplete`]: the partial result of a call to all members.

use std::fmt;

use crate::error::CallError;
use crate::typed::MethodError;
use crate::typed::status::{Code, Status};
use crate::util::text::escape;
use crate::wire::address::Address;

/// Too few members have responded to [`all`](super::Group::all) or [`quorum`](super::Group::quorum). This is the partial result.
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

impl<R, E> Incomplete<R, E> {
    pub(super) fn new(method: &'static str, members: usize, needed: usize) -> Self {
        let (responses, missing, pending) = Default::default();
        Self { method, members, needed, responses, missing, pending }
    }

    pub(super) fn add(&mut self, member: Address, result: Result<R, MethodError<E>>) {
        match result {
            Ok(response) => self.responses.push((member, response)),
            Err(error) => self.missing.push((member, error)),
        }
    }

    pub(super) fn into_result(self) -> Result<Vec<(Address, R)>, Self> {
        if self.responses.len() < self.needed { Err(self) } else { Ok(self.responses) }
    }

    /// The text, which gives the failure at this position of `missing` as its example.
    fn text(&self, example: usize) -> String
    where
        E: fmt::Display,
    {
        let Self { method, members, needed, responses, missing, .. } = self;
        match (*members, missing.get(example)) {
            (0, _) => format!("`{method}`: {}", CallError::NoMembers),
            (_, None) => {
                format!("`{method}`: the quorum is {needed}, but the group has only {members}")
            }
            (_, Some((member, error))) => {
                let (got, failed) = (responses.len(), missing.len());
                let which = if example == 0 { "first" } else { "among them" };
                let error = escape(&error.to_string());
                format!(
                    "`{method}`: got {got} of {needed} responses; {failed} failed, {which} {member}: {error}"
                )
            }
        }
    }
}

impl<R, E: fmt::Display> fmt::Display for Incomplete<R, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_of_handler = |(_, error): &(_, _)| matches!(error, MethodError::Application(_));
        f.write_str(&self.text(self.missing.iter().position(is_of_handler).unwrap_or(0)))
    }
}

impl<R: fmt::Debug, E: fmt::Debug + fmt::Display> std::error::Error for Incomplete<R, E> {}

/// So that `?` works in a handler with the default error type.
impl<R, E: fmt::Display> From<Incomplete<R, E>> for String {
    fn from(error: Incomplete<R, E>) -> Self {
        error.to_string()
    }
}

/// It has the code, the node and the peer of one failure: the first error of a handler that a retry would not cure, or else the
/// first failure. If the group had too few members, the code is `Unavailable`.
impl<R, E: fmt::Display + 'static> From<Incomplete<R, E>> for Status {
    fn from(error: Incomplete<R, E>) -> Self {
        let is_answer = |(_, error): &(_, MethodError<E>)| {
            matches!(error, MethodError::Application(_)) && !error.may_succeed_elsewhere()
        };
        let cause = error.missing.iter().position(is_answer).unwrap_or(0);
        let message = error.text(cause);
        match error.missing.into_iter().nth(cause) {
            Some((_, cause)) => Self { message, ..cause.into() },
            None => Self::new(Code::Unavailable, message),
        }
    }
}
