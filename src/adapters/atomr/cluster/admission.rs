//! Decides whose membership messages count. A node that may use none of this node's handlers must not join it, or down it.
//!
//! Membership bypasses the interceptor, because many interceptors allow only their application's methods. So the interceptor is
//! asked about each handler in turn, without running any. A peer is refused if it may use none, while this node itself may use one.

use std::collections::HashMap;
use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use super::envelope::Content;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::pipeline::table::{Entry, Registration};
use crate::peer::pipeline::{Pass, Pipeline};
use crate::transport::ClusterTransport;
use crate::util::tasks::{BoxFuture, has_passed};
use crate::wire::address::{Address, Incarnation};
use crate::wire::context::Values;

/// The application's own check.
pub(super) type Check = Box<dyn Fn(&Peer) -> bool + Send + Sync>;

/// A refused peer is tried again after this time, because its token may have changed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long the interceptor may take for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// After this time without a message, a peer's verdict is forgotten.
const MEMORY: Duration = Duration::from_mins(1);

/// What the interceptor has said about a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Finding {
    Allowed,
    Refused,
    /// It refuses this node too. Either it wants something that only a real request has, or it is out of order.
    RefusesAll,
    TimedOut,
}

struct Verdict {
    is_admitted: bool,
    /// When the next trial is due, if ever. None begins while one runs.
    retry_at: Option<Instant>,
    is_on_trial: bool,
    used: Instant,
    /// What it was decided for: the peer's process, the interceptor and the number of handlers.
    incarnation: Option<Incarnation>,
    pass: Pass,
    handlers: usize,
}

pub(super) struct Admission {
    check: Option<Check>,
    verdicts: HashMap<Address, Verdict>,
    trials: FuturesUnordered<BoxFuture<'static, Trial>>,
    /// How many handlers the node had at the last tick.
    handlers: usize,
    /// Whether the interceptor has ever allowed anything. If it then refuses all, it is out of order.
    can_tell: bool,
    has_warned: bool,
}

struct Trial {
    peer: Peer,
    incarnation: Option<Incarnation>,
    finding: Finding,
    /// The one that has begun the trial.
    message: Content,
}

impl Admission {
    pub(super) fn new(check: Option<Check>) -> Self {
        let (verdicts, trials) = Default::default();
        Self { check, verdicts, trials, handlers: 0, can_tell: false, has_warned: false }
    }

    /// Whether the decision may depend on the context of [`set_context`](ClusterTransport::set_context).
    pub(super) fn has_check(&self, node: &ClusterTransport) -> bool {
        self.check.is_some() || node.handlers().pipeline.incoming.is_set()
    }

    pub(super) fn has_admitted(&self, peer: &Address, incarnation: Incarnation) -> bool {
        self.verdicts
            .get(peer)
            .is_some_and(|it| it.is_admitted && it.incarnation == Some(incarnation))
    }

    pub(super) fn tick(&mut self, node: &ClusterTransport) {
        self.verdicts.retain(|_, verdict| verdict.used.elapsed() < MEMORY);
        if self.has_check(node) {
            self.handlers = node.handlers().registrations().len();
        }
    }

    /// Returns the message of `from` if it counts now. One that begins a trial may come from [`next`](Self::next) instead.
    pub(super) fn admit(
        &mut self,
        node: &ClusterTransport,
        from: &Address,
        message: Content,
    ) -> Option<Content> {
        if !self.has_check(node) {
            return Some(message);
        }
        let peer = Peer::new(node.registry().get(from)?).with_request(Values::default(), None);
        let (incarnation, pipeline) = (peer.core.status().incarnation, &node.handlers().pipeline);
        let now = Instant::now();
        let untried = |is_admitted| Verdict {
            is_admitted,
            retry_at: Some(now),
            is_on_trial: false,
            used: now,
            incarnation,
            pass: pipeline.pass(),
            handlers: self.handlers,
        };
        let verdict = self.verdicts.entry(from.clone()).or_insert_with(|| untried(false));
        if verdict.incarnation != incarnation {
            *verdict = untried(false);
        }
        verdict.used = now;
        if let Some(check) = &self.check {
            verdict.is_admitted = catch_unwind(AssertUnwindSafe(|| check(&peer))).unwrap_or(false);
            return report(&peer, verdict.is_admitted).then_some(message);
        }
        let is_outdated = !verdict.pass.is_valid() || verdict.handlers != self.handlers;
        if verdict.is_on_trial || !(is_outdated || has_passed(verdict.retry_at)) {
            return verdict.is_admitted.then_some(message);
        }
        *verdict = Verdict { is_on_trial: true, ..untried(verdict.is_admitted) };
        let finding = try_peer(node, peer.clone());
        self.trials.push(Box::pin(async move {
            Trial { finding: finding.await, peer, incarnation, message }
        }));
        None
    }

    /// Waits for a message whose sender has passed its trial. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<(Address, Content)> {
        loop {
            let Trial { peer, incarnation, finding, message } = self.trials.next().await?;
            self.can_tell |= matches!(finding, Finding::Allowed | Finding::Refused);
            let verdict = self.verdicts.get_mut(peer.address());
            let Some(verdict) = verdict.filter(|it| it.incarnation == incarnation) else {
                continue;
            };
            let is_blind = finding == Finding::RefusesAll && !self.can_tell;
            if is_blind && !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    "the interceptor refuses even this node's own requests, so any node with a valid certificate may join: \
                     decide with `ClusterBuilder::admit`"
                );
            }
            verdict.is_admitted = match finding {
                Finding::Allowed => true,
                Finding::Refused => false,
                Finding::RefusesAll | Finding::TimedOut => verdict.is_admitted || is_blind,
            };
            let wait = if verdict.is_admitted { MEMORY } else { RETRY_INTERVAL };
            verdict.retry_at = (finding != Finding::Allowed).then(|| Instant::now() + wait);
            verdict.is_on_trial = false;
            if report(&peer, verdict.is_admitted) {
                return Some((peer.address().clone(), message));
            }
        }
    }
}

fn report(peer: &Peer, is_admitted: bool) -> bool {
    if !is_admitted && peer.core.may_log(&peer.core.log) {
        tracing::warn!(
            peer = %peer.address(),
            "ignoring a node's membership messages: the interceptor or `ClusterBuilder::admit` refuses it"
        );
    }
    is_admitted
}

fn try_peer(node: &ClusterTransport, peer: Peer) -> impl Future<Output = Finding> + use<> {
    let (pipeline, handlers) =
        (Arc::clone(&node.handlers().pipeline), node.handlers().registrations());
    let (weak, address) = (node.downgrade(), node.address().clone());
    let context = CallContext::received(Values::default(), node.node().context.values(), None);
    async move {
        let finding = try_handlers(&pipeline, &handlers, &peer).await;
        if finding != Finding::Refused {
            return finding;
        }
        let Ok(own) = weak.peer_or_self(&address) else { return finding };
        match try_handlers(&pipeline, &handlers, &own.with_received(context)).await {
            Finding::Allowed => Finding::Refused,
            Finding::Refused => Finding::RefusesAll,
            finding => finding,
        }
    }
}

async fn try_handlers(pipeline: &Pipeline, handlers: &[Registration], peer: &Peer) -> Finding {
    let mut finding = Finding::Refused;
    for Registration { kind, name } in handlers {
        let entry = Arc::new(Entry::new(*kind, name.as_deref(), ()));
        let (name, lookup) = (name.as_deref().unwrap_or("/"), || Some(Arc::clone(&entry)));
        let run = |_, _| ready(Ok(()));
        let request = pipeline.handle(name, peer.clone(), entry.clone(), lookup, run, |()| Ok(()));
        match timeout(REQUEST_TIMEOUT, request).await {
            Ok(Ok(())) => return Finding::Allowed,
            Ok(Err(_)) => {}
            Err(_) => finding = Finding::TimedOut,
        }
    }
    finding
}
