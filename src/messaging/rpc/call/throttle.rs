//! Bounds the responses that wait to be sent.
//!
//! What a handler returns need not be `Send`, so it is encoded at once and cannot wait. Only a pause of the other
//! handlers of its name bounds the number of those copies. The pause concerns the calls of the same peer. It concerns all peers only
//! if so many of them leave their responses unread that `total_memory` is exhausted.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::node_state::memory::{Class, Lease};
use crate::node_state::overdrafts::{Overdraft, Overdrafts};
use crate::peer::PeerCore;
use crate::peer::limits::{Budgets, Held};
use crate::peer::permits::Permit;
use crate::peer::pipeline::nesting;
use crate::util::tasks::BoxFuture;
use crate::wire::bidi::Tier;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

#[derive(Clone, Copy)]
pub(super) struct Throttle<'a> {
    pub(super) peer: &'a PeerCore,
    pub(super) name: &'a Arc<str>,
    pub(super) tier: Tier,
}

impl<'a> Throttle<'a> {
    fn budgets(self) -> &'a Budgets {
        self.peer.limits().incoming.budgets(self.tier)
    }

    /// The overdrafts of the peer.
    pub(super) fn own(self) -> &'a Overdrafts {
        &self.budgets().overdrafts
    }

    /// Runs a handler, but not while a response of the same name is an overdraft.
    pub(super) async fn run<T>(self, mut handling: BoxFuture<'static, T>) -> T {
        let memory = &self.peer.memory;
        let lists = [Some(self.own()), memory.is_bounded().then(|| memory.overdrafts(self.tier))];
        loop {
            let step = poll_fn(|cx| {
                match lists.into_iter().flatten().find(|list| list.contains(self.name)) {
                    // The pause would also stop a nested call, for which the overdraft may be waiting.
                    Some(list) if !nesting::has_reentered() => Poll::Ready(Err(list)),
                    _ => handling.as_mut().poll(cx).map(Ok),
                }
            });
            let list = match step.await {
                Ok(response) => return response,
                Err(list) => list,
            };
            Box::pin(list.cleared(self.name)).await;
        }
    }

    /// Waits for capacity to send a response. Frees the method's permit, `running`, once the peer's other calls can see that.
    pub(super) async fn reserve(
        self,
        message: Message,
        is_typed: bool,
        permit: &Permit,
        running: Option<Permit>,
    ) -> Held {
        let (len, memory) = (message.len(), &self.peer.memory);
        let mut lease = None;
        if memory.covers(Class::ResponseToSend(self.tier), len) {
            lease = Some(Box::pin(self.lease(len)).await.into());
        }
        // The payload that a raw handler shares counts as the application's, except under `total_memory`.
        let pauses = if is_typed || memory.is_bounded() { len } else { message.buf.len() } > CHUNK;
        let _overdraft = pauses.then(|| self.own().add(self.name));
        drop(running);
        let mut held = self.budgets().hold(message, permit).await;
        held.lease = lease;
        held
    }

    /// A response beyond its peer's share is an overdraft until it has been sent.
    async fn lease(self, len: usize) -> (Lease, Option<Overdraft>) {
        let memory = &self.peer.memory;
        if let Some((lease, is_overdraft)) = memory.try_lease_response(len) {
            return (lease, is_overdraft.then(|| self.own().add(self.name)));
        }
        let own = (len > CHUNK).then(|| self.own().add(self.name));
        let _of_node = memory.overdrafts(self.tier).add(self.name);
        (memory.lease(Class::ResponseToSend(self.tier), len).await, own)
    }
}
