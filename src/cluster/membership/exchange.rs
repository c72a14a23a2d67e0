//! [`Exchange`]: all that the membership's task sends to other nodes, and receives from them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

use super::admission::{Admission, Check, JOIN, JoinRequest};
use super::content::Content;
use super::foreign::{Foreign, Prober};
use super::inbox::{Inbox, Unadmitted};
use super::operator::{self, Order};
use super::protocol::{JOIN_REQUEST, Membership, Message};
use crate::cluster::daemon;
use crate::error::{CallError, HandlerExists};
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::transport::seeds::Seeds;
use crate::typed::MethodError;
use crate::util::tasks::BoxFuture;
use crate::wire::address::Address;

/// How many messages that count wait for the task. All members may ping and acknowledge at once.
const ADMITTED_MESSAGES: usize = 4096;

/// The same for the messages of any peer, and for the requests of operators.
const OTHER_MESSAGES: usize = 256;

/// What the membership's task has to act on.
pub(super) enum Input {
    Message(Peer, Message),
    /// This node's messages count at the peer only after [`Exchange::call_join`].
    JoinRequired(Peer),
    /// That node's interceptor has refused the call, with this text.
    NotAllowed(Address, String),
    /// The node runs atomr's daemon, or an older release.
    Foreign(Address),
    StatusRequest(Peer),
    Order(Order),
}

pub(super) struct Exchange {
    node: ClusterTransport,
    /// The node receives only while this lives.
    inbox: Arc<Inbox>,
    admitted: mpsc::Receiver<(Peer, Message)>,
    unadmitted: mpsc::Receiver<(Peer, Unadmitted)>,
    orders: mpsc::Receiver<Order>,
    /// The calls of `JOIN` that are in flight, and their receivers.
    joins: FuturesUnordered<BoxFuture<'static, (Address, Result<(), MethodError>)>>,
    joining: BTreeSet<Address>,
    prober: Prober,
}

impl Exchange {
    /// Sets the node's handlers for the membership.
    pub(super) fn start(
        node: &ClusterTransport,
        check: Option<Check>,
    ) -> Result<Self, HandlerExists> {
        let (admitted_sender, admitted) = mpsc::channel(ADMITTED_MESSAGES);
        let (unadmitted_sender, unadmitted) = mpsc::channel(OTHER_MESSAGES);
        let (order_sender, orders) = mpsc::channel(OTHER_MESSAGES);
        let admission = Arc::new(Admission::new(check, admitted_sender));
        // Before the topic, whose first message may make its sender call.
        admission.serve(node)?;
        operator::serve(node, &admission, order_sender)?;
        let inbox = Arc::new(Inbox { admission, unadmitted: unadmitted_sender });
        node.set_membership(&inbox)?;
        Ok(Self {
            node: node.clone(),
            inbox,
            admitted,
            unadmitted,
            orders,
            joins: FuturesUnordered::new(),
            joining: BTreeSet::new(),
            prober: Prober::default(),
        })
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Input {
        loop {
            let input = tokio::select! {
                biased;
                Some((from, message)) = self.admitted.recv() => {
                    self.prober.on_heard(from.address());
                    Some(Input::Message(from, message))
                }
                Some((to, result)) = self.joins.next() => self.on_join_ended(to, result),
                Some(order) = self.orders.recv() => Some(Input::Order(order)),
                Some((from, input)) = self.unadmitted.recv() => self.on_unadmitted(from, input),
            };
            if let Some(input) = input {
                return input;
            }
        }
    }

    fn on_unadmitted(&mut self, from: Peer, input: Unadmitted) -> Option<Input> {
        match input {
            Unadmitted::JoinRequired => {
                self.prober.on_heard(from.address());
                Some(Input::JoinRequired(from))
            }
            Unadmitted::StatusRequest => Some(Input::StatusRequest(from)),
            Unadmitted::Refused => {
                if self.may_log() {
                    tracing::warn!(peer = %from.address(), "ignoring a node that `ClusterBuilder::admit` refuses");
                }
                None
            }
            Unadmitted::Foreign(Foreign::Introduction) => {
                let _ = from.send_gossip(&daemon::refusal(self.node.address(), from.address()));
                None
            }
            Unadmitted::Foreign(foreign) => {
                // A daemon's response to a probe is no `Status`, so the two do not go on for ever.
                if foreign == Foreign::Status {
                    self.prober.on_foreign_status(from.address());
                }
                Some(Input::Foreign(from.address().clone()))
            }
        }
    }

    /// Asks the interceptor of `peer` for the permission to take part.
    pub(super) fn call_join(&mut self, peer: &Peer, membership: &Membership, seeds: &Seeds) {
        let to = peer.address().clone();
        // The call carries this node's context.
        if !self.may_show_context(peer, membership, seeds) || !self.joining.insert(to.clone()) {
            return;
        }
        let call = JOIN.call(&self.node, &to, &JoinRequest { process: self.node.incarnation() });
        self.joins.push(Box::pin(async move { (to, call.await) }));
    }

    /// After a failure, the peer asks for another call when it gets the next heartbeat.
    fn on_join_ended(&mut self, to: Address, result: Result<(), MethodError>) -> Option<Input> {
        self.joining.remove(&to);
        let error = result.err()?;
        if self.may_log() {
            tracing::warn!(peer = %to, %error, "a node ignores this one until the call `{JOIN_REQUEST}` succeeds there");
        }
        match error {
            MethodError::Call { error: CallError::Refused(why), .. } => {
                Some(Input::NotAllowed(to, why))
            }
            _ => None,
        }
    }

    /// Call this before the membership's tick, so that its last pings have had a heartbeat's time.
    pub(super) fn on_tick(&mut self) {
        self.inbox.admission.forget_silent_processes();
        self.prober.send_probes(&self.node);
    }

    /// Sends the outbox of `membership`.
    pub(super) fn send(&mut self, membership: &mut Membership, seeds: &Seeds) {
        for (receivers, message) in std::mem::take(&mut membership.outbox) {
            let is_ping = message.is_ping();
            let Some(gossip) = Content::Protocol(message).encode() else { continue };
            for to in receivers {
                // A view may name any number of addresses.
                if !self.node.has_room_for(&to) {
                    continue;
                }
                let Ok(peer) = self.node.peer(&to) else { continue };
                let _ = gossip.send(&peer);
                if is_ping {
                    self.prober.on_ping_sent(&to);
                }
                // A receiver's own check gets no request, and may want this node's token.
                let is_guarded = self.inbox.admission.has_check() || peer.is_intercepted();
                if is_guarded && self.may_show_context(&peer, membership, seeds) {
                    peer.show_context();
                }
            }
        }
    }

    /// The context may hold a token. Any node can send a ping or `JoinRequired`, and a stranger may have taken a dead member's address.
    fn may_show_context(&self, peer: &Peer, membership: &Membership, seeds: &Seeds) -> bool {
        let Some(process) = peer.presence().process else { return false };
        let address = peer.address();
        let mut records = membership.members().iter().map(|member| &member.record);
        membership.looks_for_cluster_at(address)
            || records.any(|record| record.address == *address && record.incarnation == process)
            || self.inbox.admission.has_admitted(peer)
            || seeds.addresses().contains_key(address)
    }

    fn may_log(&self) -> bool {
        self.node.node().may_log(std::time::Instant::now())
    }
}
