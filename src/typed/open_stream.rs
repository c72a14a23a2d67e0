//! [`OpenStream`]: tells a group how a stream ends that it has opened at any member.

use std::sync::Arc;

use super::balancer::{Balancers, Outcome};
use super::ending::Ending;
use crate::error::CallError;
use crate::payload::cbor;
use crate::util::sync::Mutex;

/// Counts as its member's load until it is dropped. Users cannot name it.
#[allow(unreachable_pub)]
pub struct OpenStream {
    balancers: Balancers,
    name: &'static str,
    member: u64,
    /// What counts if the stream is dropped now.
    outcome: Outcome,
    last_send: Option<LastSend>,
}

/// Tells the group how the latest send of a duplex stream has ended, because its caller may never read to the stream's end.
#[derive(Clone, Default)]
pub(super) struct LastSend(Arc<Mutex<Option<Outcome>>>);

impl LastSend {
    pub(super) fn set(&self, has_succeeded: bool) {
        *self.0.lock() = Some(if has_succeeded { Outcome::Succeeded } else { Outcome::Erred });
    }
}

impl OpenStream {
    pub(super) fn new(balancers: Balancers, name: &'static str, member: u64) -> Self {
        Self { balancers, name, member, outcome: Outcome::Cancelled, last_send: None }
    }

    pub(super) fn last_send(&mut self) -> LastSend {
        self.last_send.get_or_insert_default().clone()
    }

    pub(super) fn on_item(&mut self) {
        self.outcome = Outcome::Succeeded;
    }

    #[cfg(feature = "tonic")]
    pub(crate) fn end_grpc(mut self, has_succeeded: bool) {
        self.outcome = if has_succeeded { Outcome::Succeeded } else { Outcome::Erred };
    }

    pub(super) fn end(mut self, error: Option<&Ending>) {
        self.last_send = None;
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
        let outcome =
            self.last_send.as_ref().and_then(|last| *last.0.lock()).unwrap_or(self.outcome);
        self.balancers.lock().entry(self.name).or_default().end_stream(self.member, outcome);
    }
}
