//! Waiting for a connection to a peer, and telling its driver when to dial.

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::futures::Notified;
use tokio::time::Instant;

use super::caller_link::DynCallerLink;
use super::shared::PeerCore;
use super::status::{Choice, Status};
use crate::backend::Flow;
use crate::error::{AssociationError, CallError, PeerError};
use crate::telemetry::stats::PeerState;
use crate::util::tasks::until;

impl PeerCore {
    /// Waits for a connection other than the one that was tried already, and for the peer to have this node's context.
    pub(crate) async fn link(
        &self,
        tried: Option<&Weak<dyn DynCallerLink>>,
    ) -> Result<Arc<dyn DynCallerLink>, PeerError> {
        let version = self.node.context.version();
        let other = |link: &Arc<dyn DynCallerLink>| {
            tried.is_none_or(|tried| !tried.ptr_eq(&Arc::downgrade(link)))
                && self.require_context(version)
        };
        let present = self.status().usable_link().cloned().filter(other);
        match present {
            Some(link) if !self.gossip.is_closed() => Ok(link),
            _ => {
                let _awaiting = Arc::clone(&self.awaiting_link);
                Box::pin(self.connected(|status| status.usable_link().cloned().filter(other))).await
            }
        }
    }

    /// Whether [`link`](Self::link) would return this one at once.
    pub(crate) fn is_ready(&self, link: &Arc<dyn DynCallerLink>) -> bool {
        let is_present = self.status().usable_link().is_some_and(|own| Arc::ptr_eq(own, link));
        is_present && self.require_context(self.node.context.version()) && !self.gossip.is_closed()
    }

    pub(crate) fn is_link_awaited(&self) -> bool {
        Arc::strong_count(&self.awaiting_link) > 1
    }

    /// Connects, and waits until `found` finds in the status what it looks for. Cancel-safe.
    pub(super) async fn connected<T>(
        &self,
        found: impl Fn(&Status) -> Option<T>,
    ) -> Result<T, PeerError> {
        loop {
            let changed = self.changed.notified();
            if self.gossip.is_closed() {
                return Err(PeerError::ShuttingDown);
            }
            {
                let mut status = self.status();
                if let Some(found) = found(&status) {
                    return Ok(found);
                }
                if status.state.unwrap_or(PeerState::Idle) == PeerState::Idle {
                    status.connect = true;
                }
            }
            self.wake.notify_one();
            changed.await;
        }
    }

    /// Why a request that fails fast must do so now. If the reason is outdated, the request waits for the dial that this starts.
    pub(crate) fn why_unreachable(&self, choice: Choice) -> Option<AssociationError> {
        let reason = self.why_last_unreachable().filter(|_| !self.status().is_outdated())?;
        self.grace_end(choice).is_none().then_some(reason)
    }

    /// Until when a request that fails fast waits for a closed port.
    pub(crate) fn grace_end(&self, choice: Choice) -> Option<Instant> {
        self.status().grace_end(|grace| grace.fail_fast).filter(|_| choice == Choice::OnlyThisPeer)
    }

    /// Lets the next request dial a peer that has said goodbye, however recently.
    pub(crate) fn expire_goodbye(&self) {
        let mut status = self.status();
        if status.has_just_left {
            status.outdated_at = Some(Instant::now());
        }
    }

    /// The latest reason, however old. Has an unreachable peer dialled, or nobody would notice its return.
    pub(crate) fn why_last_unreachable(&self) -> Option<AssociationError> {
        let mut status = self.status();
        let reason =
            status.why_unreachable().or(status.unanswered.map(AssociationError::NoAnswer))?;
        status.missed = true;
        drop(status);
        self.wake.notify_one();
        Some(reason)
    }

    /// Waits until the peer is unreachable, and returns why. `on_link`: whether the request is on a connection already.
    pub(crate) async fn unreachable(&self, on_link: bool, choice: Choice) -> AssociationError {
        loop {
            let changed = pin!(self.changed.notified());
            // Read first, so that it cannot pass unnoticed.
            let grace_end = self.grace_end(choice);
            // Without an active link, the request's is closed soon. After a goodbye the response may still come.
            let is_ending = on_link && self.status().link.is_none();
            if let Some(reason) = self.why_unreachable(choice).filter(|_| !is_ending) {
                return reason;
            }
            changed_or(grace_end, changed).await;
        }
    }

    /// Waits until the peer has no connection and a dial has failed, and returns why. A silent connection or a slow handshake does not
    /// count, and a closed port counts only after `dial_timeout`.
    #[cfg(feature = "tonic")]
    pub(crate) async fn disconnected(&self) -> AssociationError {
        loop {
            let changed = pin!(self.changed.notified());
            let (has_failed, grace_end) = {
                let status = self.status();
                let has_failed = status.link.is_none() && status.why_unreachable().is_some();
                (has_failed, status.grace_end(|grace| grace.dial))
            };
            if has_failed {
                self.expire_goodbye();
                let reason = self.why_unreachable(Choice::AnyMember);
                if let Some(reason) = reason.filter(|_| grace_end.is_none()) {
                    return reason;
                }
            }
            changed_or(grace_end, changed).await;
        }
    }

    /// An alias has just led to the peer over this `flow`. A dial in flight may still use an earlier one.
    pub(crate) fn dial_through(&self, flow: Option<Flow>) {
        let at = flow.as_ref().map(|flow| flow.to);
        let mut status = self.status();
        (status.through, status.restart_dial, status.is_draining) = (flow, true, false);
        drop(status);
        self.was_found(at);
    }

    /// Learns from the `error` of a request whether the peer is draining. Nothing else tells that before its goodbye.
    pub(crate) fn note_failed_request(&self, error: &CallError) {
        if *error == CallError::ShuttingDown && self.node.is_running() {
            self.status().is_draining = true;
        }
    }

    /// The peer is alive, perhaps `at` this address, so the next dial need not wait for a backoff.
    pub(crate) fn was_found(&self, at: Option<SocketAddr>) {
        use AssociationError::{Outdated, Quarantined, Stale};
        let mut status = self.status();
        status.last_found = at.or(status.last_found);
        // The peer was there when it refused, or was refused, so an earlier dial would not help.
        status.hurry = !matches!(status.last_error, Some(Quarantined | Outdated(_) | Stale { .. }));
        status.is_found = true;
        status.connect |= status.hurry && status.unreachable.is_some();
        drop(status);
        self.wake.notify_one();
    }

    /// Waits while gossip or an acknowledgement needs a connection that this node has been trying to make for less than `limit`.
    pub(crate) async fn dialled_for_goodbye(&self, limit: Duration) {
        loop {
            let changed = pin!(self.changed.notified());
            let (state, since) = {
                let status = self.status();
                (status.state, status.wanted_since)
            };
            let is_needed = match state {
                Some(PeerState::Connected) => false,
                Some(PeerState::Connecting) => {
                    self.gossip.needs_writer() || self.inbound.owes_acknowledgement()
                }
                _ => self.gossip.needs_writer(),
            };
            if !is_needed || until(since.map(|since| since + limit), changed).await.is_none() {
                return;
            }
        }
    }
}

/// Waits until the status has `changed`, or until `grace_end`.
async fn changed_or(grace_end: Option<Instant>, changed: Pin<&mut Notified<'_>>) {
    match grace_end {
        None => changed.await,
        // Boxed, to keep the future of every request small.
        Some(_) => drop(Box::pin(until(grace_end, changed)).await),
    }
}
