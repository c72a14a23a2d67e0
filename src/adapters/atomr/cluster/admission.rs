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

use super::protocol::Message;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::pipeline::table::{Entry, Registration};
use crate::peer::pipeline::{Pass, Pipeline};
use crate::transport::ClusterTransport;
use crate::util::tasks::BoxFuture;
use crate::wire::address::{Address, Incarnation};
use crate::wire::context::Values;

/// The application's own check.
pub(super) type Check = Box<dyn Fn(&Peer) -> bool + Send + Sync>;

/// A refused peer is tried again after this time, because its token may have changed. It is also the limit for one request.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// After this time without a message, a peer's verdict is forgotten.
const MEMORY: Duration = Duration::from_mins(1);

struct Verdict {
    is_admitted: bool,
    /// `None` during a trial.
    decided: Option<Instant>,
    used: Instant,
    /// What it was decided for: the peer's process, the interceptor and the number of handlers.
    incarnation: Option<Incarnation>,
    pass: Pass,
    handlers: usize,
}

pub(super) struct Admission {
    check: Option<Check>,
    verdicts: HashMap<Address, Verdict>,
    trials: FuturesUnordered<BoxFuture<'static, (Peer, bool, Message)>>,
    /// How many handlers the node had at the last tick.
    handlers: usize,
}

impl Admission {
    pub(super) fn new(check: Option<Check>) -> Self {
        Self { check, verdicts: HashMap::new(), trials: FuturesUnordered::new(), handlers: 0 }
    }

    /// Whether the decision may depend on the context of [`set_context`](ClusterTransport::set_context).
    pub(super) fn has_check(&self, node: &ClusterTransport) -> bool {
        self.check.is_some() || node.handlers().pipeline.incoming.is_set()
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
        message: Message,
    ) -> Option<Message> {
        if !self.has_check(node) {
            return Some(message);
        }
        let peer = Peer::new(node.registry().get(from)?).with_request(Values::default(), None);
        if let Some(check) = &self.check {
            let is_admitted = catch_unwind(AssertUnwindSafe(|| check(&peer))).unwrap_or(false);
            return report(node, &peer, is_admitted).then_some(message);
        }
        let (incarnation, pipeline) = (peer.0.status().incarnation, &node.handlers().pipeline);
        let mut was_admitted = false;
        if let Some(verdict) =
            self.verdicts.get_mut(from).filter(|it| it.incarnation == incarnation)
        {
            verdict.used = Instant::now();
            was_admitted = verdict.is_admitted;
            let is_current = |decided: Instant| match verdict.is_admitted {
                true => verdict.pass.is_valid() && verdict.handlers == self.handlers,
                false => decided.elapsed() < RETRY_INTERVAL,
            };
            if verdict.decided.is_none_or(is_current) {
                return was_admitted.then_some(message);
            }
        }
        let verdict = Verdict {
            is_admitted: was_admitted,
            decided: None,
            used: Instant::now(),
            incarnation,
            pass: pipeline.pass(),
            handlers: self.handlers,
        };
        self.verdicts.insert(from.clone(), verdict);
        let (pipeline, handlers) = (Arc::clone(pipeline), node.handlers().registrations());
        let (weak, own_values) = (node.downgrade(), node.node().context.values());
        let own_address = node.address().clone();
        self.trials.push(Box::pin(async move {
            let is_admitted = may_use_any(&pipeline, &handlers, &peer).await || {
                // An interceptor that refuses this node too wants something that only a real request has.
                let context = CallContext::received(Values::default(), own_values, None);
                match weak.peer_or_self(&own_address) {
                    Ok(own) => {
                        !may_use_any(&pipeline, &handlers, &own.with_received(context)).await
                    }
                    Err(_) => false,
                }
            };
            (peer, is_admitted, message)
        }));
        None
    }

    /// Waits for a message whose sender has passed its trial. Cancel-safe.
    pub(super) async fn next(&mut self, node: &ClusterTransport) -> Option<(Address, Message)> {
        loop {
            let (peer, is_admitted, message) = self.trials.next().await?;
            if let Some(verdict) = self.verdicts.get_mut(peer.address()) {
                (verdict.is_admitted, verdict.decided) = (is_admitted, Some(Instant::now()));
            }
            if report(node, &peer, is_admitted) {
                return Some((peer.address().clone(), message));
            }
        }
    }
}

fn report(node: &ClusterTransport, peer: &Peer, is_admitted: bool) -> bool {
    if !is_admitted && peer.0.may_log(&peer.0.log) && node.node().is_running() {
        tracing::warn!(
            peer = %peer.address(),
            "ignoring a node's membership messages: the interceptor or `ClusterBuilder::admit` refuses it"
        );
    }
    is_admitted
}

async fn may_use_any(pipeline: &Pipeline, handlers: &[Registration], peer: &Peer) -> bool {
    for Registration { kind, name } in handlers {
        let entry = Arc::new(Entry::new(*kind, name.as_deref(), ()));
        let (name, lookup) = (name.as_deref().unwrap_or("/"), || Some(Arc::clone(&entry)));
        let run = |_, _| ready(Ok(()));
        let request = pipeline.handle(name, peer.clone(), entry.clone(), lookup, run, |()| Ok(()));
        if let Ok(Ok(())) = timeout(RETRY_INTERVAL, request).await {
            return true;
        }
    }
    false
}
