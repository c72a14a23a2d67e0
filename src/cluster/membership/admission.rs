//! [`Admission`]: decides whose membership messages count. Whoever is heard can join, vote and down others.
//!
//! | the node has | a message counts |
//! |---|---|
//! | the check of `ClusterBuilder::admit` | if that allows its sender |
//! | else an interceptor | once its sender's process has passed that with a call of [`JOIN`] |
//! | neither | always |

use std::collections::HashMap;
use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::protocol::{JOIN_REQUEST, Message};
use crate::error::HandlerExists;
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::typed::Method;
use crate::util::sync::Mutex;
use crate::wire::address::{Address, Incarnation};

/// The handler allows each caller, so only an interceptor can refuse it.
pub(super) const JOIN: Method<JoinRequest, ()> = Method::new(JOIN_REQUEST);

/// After this time without a message, a process is forgotten, and has to call [`JOIN`] again.
const MEMORY: Duration = Duration::from_mins(1);

/// The application's own check.
pub(super) type Check = Box<dyn Fn(&Peer) -> bool + Send + Sync>;

#[derive(Serialize, Deserialize)]
pub(super) struct JoinRequest {
    /// The caller's. By the time that the interceptor has decided, another process may have its address.
    pub(super) process: Incarnation,
}

pub(super) struct Admission {
    check: Option<Check>,
    applicants: Mutex<HashMap<Address, Applicant>>,
    /// For the messages that count.
    admitted: mpsc::Sender<(Peer, Message)>,
}

/// The latest process at one address that has passed the check, if there is one.
struct Applicant {
    process: Option<Incarnation>,
    /// Whether it has called [`JOIN`].
    is_allowed: bool,
    /// Its latest message, while it is not allowed. That saves it the wait for its next heartbeat.
    waiting: Option<Message>,
    heard: Instant,
}

pub(super) enum Verdict {
    Counts,
    Refused,
    MustCallJoin,
}

impl Admission {
    pub(super) fn new(check: Option<Check>, admitted: mpsc::Sender<(Peer, Message)>) -> Self {
        Self { check, applicants: Mutex::default(), admitted }
    }

    pub(super) fn serve(self: &Arc<Self>, node: &ClusterTransport) -> Result<(), HandlerExists> {
        // The check may hold the node, which owns this handler.
        let admission = Arc::downgrade(self);
        JOIN.serve_own(node, move |from, request| {
            if let Some(admission) = admission.upgrade() {
                admission.allow(from, request.process);
            }
            ready(Ok(()))
        })
    }

    /// Passes `message` on if it counts.
    pub(super) fn receive(&self, from: &Peer, message: Message) -> Verdict {
        if !self.passes_check(from) {
            return Verdict::Refused;
        }
        let process = from.presence().process;
        let mut applicants = self.applicants.lock();
        let applicant = Applicant::of(&mut applicants, from.address(), process);
        if !applicant.is_allowed && self.needs_call(from) {
            applicant.waiting = Some(message);
            return Verdict::MustCallJoin;
        }
        self.pass_on(from.clone(), message);
        Verdict::Counts
    }

    fn allow(&self, peer: Peer, process: Incarnation) {
        if peer.presence().process != Some(process) {
            return;
        }
        let mut applicants = self.applicants.lock();
        let applicant = Applicant::of(&mut applicants, peer.address(), Some(process));
        applicant.is_allowed = true;
        // Under the lock, so that no later message overtakes it.
        if let Some(message) = applicant.waiting.take() {
            self.pass_on(peer, message);
        }
    }

    fn pass_on(&self, from: Peer, message: Message) {
        // Gossip may be lost, so the protocol repeats what matters.
        let _ = self.admitted.try_send((from, message));
    }

    /// `true` if the application has no check of its own.
    pub(super) fn passes_check(&self, peer: &Peer) -> bool {
        let Some(check) = &self.check else { return true };
        catch_unwind(AssertUnwindSafe(|| check(peer))).unwrap_or(false)
    }

    pub(super) fn has_check(&self) -> bool {
        self.check.is_some()
    }

    fn needs_call(&self, peer: &Peer) -> bool {
        self.check.is_none() && peer.is_intercepted()
    }

    /// Whether the present process of `peer` takes part in the protocol, and its messages count.
    pub(super) fn has_admitted(&self, peer: &Peer) -> bool {
        let process = peer.presence().process;
        let applicants = self.applicants.lock();
        let Some(applicant) = applicants.get(peer.address()) else { return false };
        applicant.process == process && (applicant.is_allowed || !self.needs_call(peer))
    }

    pub(super) fn forget_silent_processes(&self) {
        self.applicants.lock().retain(|_, applicant| applicant.heard.elapsed() < MEMORY);
    }
}

impl Applicant {
    /// The entry of a `process` that was heard just now. It replaces that of any other one at `address`.
    fn of<'a>(
        all: &'a mut HashMap<Address, Self>,
        address: &Address,
        process: Option<Incarnation>,
    ) -> &'a mut Self {
        let heard = Instant::now();
        let new = || Self { process, is_allowed: false, waiting: None, heard };
        let applicant = all.entry(address.clone()).or_insert_with(new);
        if applicant.process != process {
            *applicant = new();
        }
        applicant.heard = heard;
        applicant
    }
}
