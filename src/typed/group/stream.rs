//! [`OpenStream`]: tells a group how a stream ends that it has opened at any member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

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
    failed_send: Option<FailedSend>,
}

/// Lets the sender of a duplex stream say that it has failed. Its caller may then return without reading the stream's error.
#[derive(Clone, Default)]
pub(in crate::typed) struct FailedSend(Arc<AtomicBool>);

impl FailedSend {
    pub(in crate::typed) fn set(&self) {
        self.0.store(true, Relaxed);
    }
}

impl OpenStream {
    pub(super) fn new(terms: &Terms, member: u64) -> Self {
        let balancers = terms.group.balancers.clone();
        Self { balancers, name: terms.name, member, outcome: Outcome::Cancelled, failed_send: None }
    }

    pub(super) fn failed_send(&mut self) -> FailedSend {
        self.failed_send.get_or_insert_default().clone()
    }

    pub(in crate::typed) fn on_item(&mut self) {
        self.outcome = Outcome::Succeeded;
    }

    #[cfg(feature = "tonic")]
    pub(crate) fn end_grpc(mut self, has_succeeded: bool) {
        self.outcome = if has_succeeded { Outcome::Succeeded } else { Outcome::Erred };
    }

    pub(in crate::typed) fn end(mut self, error: Option<&Ending>) {
        self.failed_send = None;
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
        if self.failed_send.as_ref().is_some_and(|failed| failed.0.load(Relaxed)) {
            self.outcome = Outcome::Erred;
        }
        self.balancers.lock().entry(self.name).or_default().end_stream(self.member, self.outcome);
    }
}
