//! The orderly ends of a link: a node leaves, another link replaces it, or it is idle.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{LinkTasks, Shared};
use crate::admission::DEFAULT_TIMEOUT;
use crate::backend::BackendLink;
use crate::config::OnExpiry;
use crate::error::AssociationError;
use crate::identity::has_expired;
use crate::wire::control::GoodbyeReason;

/// How often the certificate behind a replaced connection is checked.
const TRUST_CHECKED: Duration = Duration::from_millis(250);

/// How long calls that crossed a goodbye get for their refusal, apart from round trips.
const LAST_CALLS: Duration = Duration::from_millis(500);

impl<L: BackendLink> LinkTasks<L> {
    /// Sends the last acknowledgements and a goodbye, waits until the peer has them, and closes the link. If tells
    /// are pending, also waits for the peer's last acknowledgements. All this takes at most `limit`.
    pub(crate) async fn say_goodbye(mut self, close: AssociationError, limit: Duration) {
        tokio::select! {
            biased;
            _ = self.path_lost() => {}
            () = self.send_last(&close, limit) => {}
        }
        self.shared.link.close(&close);
    }

    async fn send_last(&mut self, close: &AssociationError, limit: Duration) {
        // The readers keep running, although what they read is not handled any more. If they ended now, the peer
        // would see its streams refused before it has our last acknowledgements, and take that for an error.
        let end = Instant::now() + limit;
        if let Some(gossip) = &mut self.gossip {
            // On a shutdown, wait until the last gossip is sent, because it often says that this node leaves. Wait for
            // half the time at most, because a peer that reads no gossip still needs our acknowledgements.
            if *close == AssociationError::ShuttingDown {
                let _ = timeout(limit / 2, gossip).await;
            } else {
                gossip.abort();
            }
        }
        // A node that leaves refuses calls until the peer says goodbye too, and the peer does that when its calls have ended. So no
        // call is left to wonder whether it was handled.
        let last_calls = LAST_CALLS + 2 * self.shared.link.stats().rtt;
        let exchange = async {
            if *close == AssociationError::Goodbye {
                let _ = timeout(last_calls, self.callers.closed()).await;
            }
            self.exchange_goodbyes(GoodbyeReason::ShutDown).await;
            if *close == AssociationError::ShuttingDown {
                let _ = timeout(last_calls, self.shared.heard_out.wait()).await;
            }
        };
        let _ = timeout_at(end, exchange).await;
    }

    /// Ends a connection that another one has replaced, as soon as no call and no byte stream uses it any more. Ends it
    /// at once when `end` is sent, with that reason, or when the peer's certificate is not good any more, or
    /// when its path is lost.
    ///
    /// `dialled`: whether this node has dialled the new connection. Then the peer uses that already, and this node says
    /// goodbye first. Otherwise the peer does, because it might take our goodbye for the end of the association.
    pub(crate) fn retire(
        mut self,
        dialled: bool,
        end: oneshot::Receiver<AssociationError>,
    ) -> impl Future<Output = ()> + Send {
        let _ = self.shared.replaced.set(());
        let replaced_at = Instant::now();
        async move {
            let shared = Arc::clone(&self.shared);
            let path_lost = self.path_lost();
            let over = async {
                // If both nodes dialled, each may wait for the other.
                let limit = shared.peer.node.config.dial_timeout;
                let ready = dialled || timeout(limit, shared.heard_out.wait()).await.is_ok();
                shared.users.closed().await;
                // The peer's goodbye comes when its side is over too. If this node closed the link before, the reason with
                // which it has given up a byte stream would not arrive.
                let ready = ready || timeout(limit, shared.heard_out.wait()).await.is_ok();
                if ready {
                    let _ = timeout(limit, self.exchange_goodbyes(GoodbyeReason::Idle)).await;
                    // The peer may have made a call before it knew of the new connection.
                    shared.users.closed().await;
                    // A gRPC response may have overtaken the stream that continues it.
                    if let Some(limits) = shared.peer.limits_in_use() {
                        let _ = timeout(limit, limits.continuing.closed()).await;
                    }
                    shared.users.closed().await;
                }
            };
            let reason = tokio::select! {
                biased;
                () = over => AssociationError::Superseded,
                reason = shared.distrusted() => {
                    // The peer may not know yet that it has another connection. It must not take this for its end.
                    let is_known = dialled || replaced_at.elapsed() > shared.peer.node.config.dial_timeout;
                    if is_known { reason } else { AssociationError::Superseded }
                }
                reason = path_lost => reason,
                // After an error too: then the driver has ended.
                reason = end => reason.unwrap_or(AssociationError::ShuttingDown),
                reason = shared.link.closed() => reason,
            };
            shared.link.close(&reason);
        }
    }

    /// Ends a connection that either node has found idle. A call or a byte stream may have crossed the goodbye. The connection
    /// then stays until that has ended, as a [retired](Self::retire) one does.
    ///
    /// The node that has found it idle says goodbye first, and closes it. Only that node knows when it has responded to all that
    /// crossed its goodbye, because a response may continue on a stream of its own.
    pub(crate) fn release(
        mut self,
        end: oneshot::Receiver<AssociationError>,
    ) -> impl Future<Output = ()> + Send {
        let is_first = !self.shared.heard_out.initialized();
        let _ = self.shared.replaced.set(());
        async move {
            let shared = Arc::clone(&self.shared);
            let path_lost = self.path_lost();
            let limit = shared.peer.node.config.dial_timeout.max(DEFAULT_TIMEOUT);
            let over = async {
                if !is_first {
                    shared.users.closed().await;
                }
                let _ = timeout(limit, self.write_goodbye(GoodbyeReason::Idle)).await;
                if is_first {
                    let _ = timeout(limit, shared.heard_out.wait()).await;
                    shared.users.closed().await;
                    // The peer may still be reading what this node has finished.
                    let _ = timeout(limit, shared.heard_out.wait()).await;
                } else {
                    sleep(limit).await;
                    shared.users.closed().await;
                }
            };
            let reason = tokio::select! {
                biased;
                () = over => AssociationError::Idle,
                reason = shared.distrusted() => reason,
                reason = path_lost => reason,
                reason = end => reason.unwrap_or(AssociationError::ShuttingDown),
                reason = shared.link.closed() => reason,
            };
            shared.link.close(&reason);
        }
    }

    /// Waits until the peer has the last acknowledgements and the goodbye.
    async fn write_goodbye(&mut self, reason: GoodbyeReason) {
        let (ours, _) = oneshot::channel();
        let goodbye = std::mem::replace(&mut self.goodbye, ours);
        if goodbye.send(reason).is_ok() {
            let _ = (&mut self.control).await;
        }
    }

    async fn exchange_goodbyes(&mut self, reason: GoodbyeReason) {
        self.write_goodbye(reason).await;
        let idle = reason == GoodbyeReason::Idle;
        if idle || !self.shared.peer.is_settled() {
            self.shared.heard_out.wait().await;
        }
        // One side may have made a call before it knew that the connection ends.
        if idle {
            self.shared.users.closed().await;
        }
    }
}

impl<L: BackendLink> Shared<L> {
    /// Waits until the peer's certificate is not good any more, and says why.
    async fn distrusted(&self) -> AssociationError {
        let config = &self.peer.node.config;
        let until = self.link.certificate().map(|one| one.not_after);
        // The number of this node's identity when the peer's certificate was checked last.
        let mut checked = None;
        loop {
            self.link.reauthorize();
            let number = Some(self.peer.node.identities.number());
            if checked != number {
                checked = number;
                if let Err(failure) = self.link.is_trusted() {
                    return failure.into();
                }
            }
            let over = until.filter(|until| *until < config.wall_clock.now());
            if let (OnExpiry::End, Some(over)) = (config.on_expiry, over) {
                return has_expired(over).into();
            }
            sleep(TRUST_CHECKED).await;
        }
    }
}
