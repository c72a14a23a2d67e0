//! [`OpenStream`]: tells a group how a stream ends that it has opened at any member.

use super::Balancers;
use super::balancer::Outcome;
use super::call::Terms;
use crate::error::CallError;
use crate::payload::cbor;
use crate::typed::receiver::Ending;

/// Counts as its member's load until it is dropped. Users cannot name it.
#[allow(unreachable_pub)]
pub struct OpenStream {
    balancers: Balancers,
    name: &'static str,
    member: u64,
    /// What counts if the stream is dropped now.
    outcome: Outcome,
}

impl OpenStream {
    pub(super) fn new(terms: &Terms, member: u64) -> Self {
        let balancers = terms.group.balancers.clone();
        Self { balancers, name: terms.name, member, outcome: Outcome::Cancelled }
    }

    pub(in crate::typed) fn on_item(&mut self) {
        self.outcome = Outcome::Succeeded;
    }

    pub(in crate::typed) fn end(mut self, error: Option<&Ending>) {
        self.outcome = match error {
            None => Outcome::Succeeded,
            // The caller may have set the deadline to end an endless stream.
            Some(Ending::Call(CallError::DeadlinePassed)) if self.outcome == Outcome::Succeeded => {
                Outcome::Succeeded
            }
            Some(Ending::Application(error)) => {
                Outcome::of_handler_error(cbor::decode(error).ok().as_ref())
            }
            Some(_) => Outcome::Failed,
        };
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.balancers.lock().entry(self.name).or_default().end_stream(self.member, self.outcome);
    }
}
