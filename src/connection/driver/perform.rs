//! Carries out what the association decides: dials, activates and closes links, and reports it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::{Instrument, debug, warn};

use super::Driver;
use super::reachability::Redial;
use crate::backend::{Backend, BackendLink, DynLink, Route};
use crate::connection::association::{Input, LinkId, Output};
use crate::connection::caught;
use crate::connection::hello;
use crate::connection::input::DriverInput;
use crate::connection::link_tasks::LinkTasks;
use crate::error::AssociationError;
use crate::peer::caller_link::CallerLink;
use crate::peer::outbound::TellLane;
use crate::telemetry::event::{Event, LostReason};
use crate::util::standby::cover;
use crate::wire::address::Incarnation;
use crate::wire::control::Instance;
use crate::wire::lane::Lane;

/// How long this node tries to deliver its last acknowledgements to a peer that has said goodbye.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// If a peer was away for longer than this, the log says for how long.
const AWAY: Duration = Duration::from_secs(10);

impl<B: Backend> Driver<B> {
    /// Carries out one decision of the association.
    pub(super) fn perform(&mut self, output: Output) {
        match output {
            Output::Dial { link } => self.dial(link),
            Output::Activate { link, instance } => self.activate(link, instance),
            Output::Deactivate { link, reason } => self.deactivate(link, reason),
            Output::Close { link, reason } => self.close_link(link, &reason),
            Output::ReportDialFailed { error, retry_in } => self.dial_failed(error, retry_in),
            Output::ReportRefused { error } => {
                self.node.refused(self.peer.address.to_string(), error);
            }
        }
    }

    pub(super) fn dial(&mut self, link: LinkId) {
        debug!(attempt = self.association.attempt(), "dialling");
        self.renew_grace();
        let (hub, peer, inbox) =
            (Arc::clone(&self.hub), Arc::clone(&self.peer), self.inbox.clone());
        let attempt = self.association.attempt();
        let silent = self.is_silent();
        self.reachability.redial = silent.then_some(Redial { id: link, held: None });
        // A dialler's connection tries other ports by itself.
        let spare_first = silent && matches!(self.association.active(), Some(LinkId::Incoming(_)));
        let (last, only) = (peer.status().last_found, self.carrier.next.take());
        let route = Route {
            last,
            through: peer.status().through.clone(),
            spare_first,
            only,
            ..Route::default()
        };
        let dial = async move {
            let may_proceed = |handle| async {
                let (proceed, told) = oneshot::channel();
                let done = DriverInput::HandshakeDone { id: link, link: handle, proceed };
                let _ = inbox.send(Box::new(done)).await;
                told.await.map_err(|_| AssociationError::Superseded)
            };
            let dial = || hello::dial(&hub.node, &*hub.backend, &peer, attempt, route, may_proceed);
            let result = caught(dial).await;
            let input = match result {
                Ok(candidate) => DriverInput::Dialled { link, candidate: Box::new(candidate) },
                Err(error) => DriverInput::DialFailed { link, error },
            };
            let _ = inbox.send(Box::new(input)).await;
        };
        let span = tracing::debug_span!("dial", attempt);
        let dial = tokio::spawn(cover(dial.instrument(span.or_current())));
        self.dials.insert(link, dial.abort_handle());
    }

    pub(super) fn activate(&mut self, link: LinkId, instance: Instance) {
        let Some(candidate) = self.candidates.remove(&link) else {
            // Never happens: a candidate goes only with the link.
            return self.feed(Input::Lost { link, reason: AssociationError::Superseded });
        };
        let peer = Arc::clone(&self.peer);
        // Stop the old connection's readers. If the peer dialled, our response then says where it resumes. If we dialled, our
        // `Hello` may be out of date, and what arrives twice is left out.
        peer.inbound.fence();
        self.adopt(instance);
        if peer.status().quarantined.take().is_some() {
            peer.admit();
        }
        let (hello, handle) = (candidate.hello.clone(), candidate.link.clone());
        handle.admit(&hello, &peer.memory);
        let attempt = self.association.attempt();
        let accept = || hello::of_this_node(&self.node, &peer, attempt);
        let inputs = self.inbox.clone();
        let handlers = &self.hub.handlers;
        let remote = candidate.remote.clone();
        let mut active = LinkTasks::start(handlers, &peer, link, *candidate, accept, inputs);
        let (user, caller) = (active.user(), active.caller());
        for (n, lane) in (0..).zip(peer.lanes.iter()) {
            let resume = hello.resume.as_ref();
            let resume = resume.and_then(|resume| resume.next_of(peer.instance, Lane::Tell(n)));
            lane.note_resume(resume);
            if lane.needs_writer() {
                active.write_tells(n, lane.attach(resume));
            }
        }
        peer.lanes.advance_moves();
        self.active = Some(active);
        self.reachability.redial = None;
        self.note_certificate(&handle);
        let mut status = peer.status();
        status.warned.clear();
        status.associations += 1;
        status.incarnation = Some(instance.incarnation);
        status.last_error = None;
        (status.unreachable, status.eviction, self.evicted) = (None, None, None);
        (status.grace, status.is_draining) = (None, false);
        status.release_spare_port();
        status.identity = handle.identity();
        status.last_found = handle.info().remote.map(|remote| match link {
            LinkId::Dialled(_) => remote,
            LinkId::Incoming(_) => (remote.ip(), peer.address.port()).into(),
        });
        status.end_link();
        status.link = Some(Arc::new(CallerLink::new(
            handle.clone(),
            &self.node.config,
            &hello,
            user,
            caller,
        )));
        drop(status);
        let away = self.down_since.take().map(|since| since.elapsed());
        let away = away.filter(|away| *away > AWAY).map(tracing::field::debug);
        say!(self.log, info, %remote, incarnation = %instance.incarnation, away, "peer up");
        // Calls wait for this connection, even if it replaces another one and the state stays the same.
        peer.changed.notify_waiters();
        self.up = true;
        self.note_status();
        let (peer, incarnation) = (peer.address.clone(), instance.incarnation);
        self.node.emit(Event::PeerUp { peer, incarnation });
        self.note_carrier(link, &handle);
        self.set_reachable();
        self.attach_writers();
    }

    /// Refuses this incarnation of the peer and the earlier ones that the node has met, because the user asked for it.
    pub(super) fn quarantine(&mut self, incarnation: Incarnation) {
        let before = self.association.quarantined();
        self.feed(Input::Quarantine { incarnation });
        let refused = self.association.quarantined();
        if refused.is_none() {
            // The peer has already come back as a later incarnation, which the user did not mean.
            self.peer.admit();
        }
        if refused == before {
            return;
        }
        self.replaced.end_all(&AssociationError::Quarantined);
        warn!(peer = self.peer.unless_in_span(), %incarnation, "peer quarantined");
        self.peer.status().quarantined = Some(incarnation);
        self.peer.changed.notify_waiters();
        let peer = self.peer.address.clone();
        self.node.emit(Event::PeerQuarantined { peer, incarnation });
        self.drop_all(TellLane::quarantine, LostReason::Quarantined);
        if self.up && self.active.is_none() {
            // The peer had closed the link as replaced by another one, which would be refused now.
            self.say_down(AssociationError::Quarantined);
        }
    }

    /// Takes note of the instance of the peer that is connected now. If it is a new one, reports the tells as lost
    /// that the old one has not acknowledged: it may have handled them, so they are not sent again.
    pub(super) fn adopt(&mut self, instance: Instance) {
        let old = self.peer.inbound.adopt(instance);
        if old == Some(instance) {
            return;
        }
        self.report_failed_tells();
        // These connections lead to the old process.
        self.replaced.end_all(&AssociationError::Reset);
        let new = instance.incarnation;
        // The lanes count their losses before the event, because its subscribers may call `flush` at once.
        let lanes = (0..).zip(self.peer.lanes.iter());
        let losses = lanes.filter_map(|(n, lane)| Some((n, lane.restart(new)?))).collect();
        if let Some(old) = old.map(|old| old.incarnation).filter(|old| *old != new) {
            say!(self.log, info, %old, %new, "peer restarted");
            self.node.emit(Event::PeerRestarted { peer: self.peer.address.clone(), old, new });
        }
        self.report_lost(losses);
    }

    /// Starts a writer for each lane that has something to send and no writer.
    pub(super) fn attach_writers(&mut self) {
        let Some(active) = &mut self.active else { return };
        self.peer.release_held();
        for (n, lane) in (0..).zip(self.peer.lanes.iter()).filter(|(_, lane)| lane.needs_writer()) {
            // No position to resume from: `activate` has attached all lanes that had unacknowledged tells.
            active.write_tells(n, lane.attach(None));
        }
        if self.peer.gossip.needs_writer() {
            active.write_gossip(self.peer.gossip.attach());
        }
    }

    pub(super) fn deactivate(&mut self, link: LinkId, reason: AssociationError) {
        let now = Instant::now().into_std();
        self.note_silence(now);
        let since = self.silence.link_ended(now);
        self.peer.lanes.iter().for_each(|lane| lane.detach(since));
        self.peer.gossip.detach();
        self.peer.inbound.fence();
        self.peer.status().end_link();
        if let Some(active) = self.active.take() {
            self.end_active(link, active, &reason);
        }
        if reason == AssociationError::Goodbye {
            self.drop_tells(TellLane::lose_deferred);
        }
        self.report_end(reason);
        // Now and not at the next tick, because tells do not expire while a lane has a writer.
        self.expire(now);
    }

    fn end_active(&mut self, link: LinkId, active: LinkTasks<B::Link>, reason: &AssociationError) {
        debug_assert_eq!(active.id(), link);
        active.note_end(reason);
        if *reason != AssociationError::Superseded {
            // After a goodbye nobody waits for a response, so these connections end like any other that was replaced.
            let left = matches!(reason, AssociationError::Goodbye | AssociationError::Idle);
            let end = if left { &AssociationError::Superseded } else { reason };
            self.replaced.end_all(end);
        }
        // The peer still waits for our last acknowledgements, or responds to a call, so the link stays open for a while.
        match reason {
            AssociationError::Superseded => {
                let dialled = matches!(self.association.active(), Some(LinkId::Dialled(_)));
                let end = self.replaced.add(self.is_renewed(active.link()), &self.peer.memory);
                tokio::spawn(active.retire(dialled, end).in_current_span());
            }
            AssociationError::Idle => {
                debug!("idle connection closed");
                let end = self.replaced.add(false, &self.peer.memory);
                tokio::spawn(active.release(end).in_current_span());
            }
            AssociationError::Goodbye => {
                let leaving =
                    tokio::spawn(active.say_goodbye(AssociationError::Goodbye, FINAL_ACK_TIMEOUT));
                if let Some(earlier) = self.leaving.replace(leaving) {
                    // Without this, a peer that connects and leaves again and again could pile up connections.
                    earlier.abort();
                }
            }
            _ => active.link().close(reason),
        }
    }

    /// Whether either node has another certificate or bundle on the link that replaces `old`.
    fn is_renewed(&self, old: &B::Link) -> bool {
        let new = self.association.active().and_then(|id| self.candidates.get(&id));
        !old.is_current() || new.is_some_and(|new| new.link.certificate() != old.certificate())
    }

    /// Reports that the association has ended.
    fn report_end(&mut self, reason: AssociationError) {
        if !self.up {
            // `close` has reported it.
            return;
        }
        let mut status = self.peer.status();
        *status.ended.entry(reason.kind()).or_default() += 1;
        status.last_error = Some(reason.clone());
        drop(status);
        // Replaced, not lost: no `PeerDown`.
        if reason != AssociationError::Superseded {
            self.say_down(reason);
        }
    }

    pub(super) fn say_down(&mut self, reason: AssociationError) {
        self.up = false;
        self.down_since = (reason != AssociationError::Idle).then(Instant::now);
        say!(self.log, info, %reason, "peer down");
        // Before the event, because its subscribers may look at the status at once.
        self.note_status();
        let gone = matches!(
            reason,
            AssociationError::TimedOut
                | AssociationError::Unheard
                | AssociationError::PortClosed
                | AssociationError::Goodbye
        );
        if gone {
            let mut status = self.peer.status();
            (status.unreachable, status.outdated_at) = (Some(reason.clone()), None);
            status.has_just_left = reason == AssociationError::Goodbye;
        }
        self.node.emit(Event::PeerDown { peer: self.peer.address.clone(), reason: reason.clone() });
        if gone {
            self.set_unreachable(reason);
        }
    }

    pub(super) fn close_link(&mut self, link: LinkId, reason: &AssociationError) {
        if let Some(dial) = self.dials.remove(&link) {
            // Dropping the dial closes its link, if it has one already, as superseded.
            dial.abort();
        }
        if let Some(candidate) = self.candidates.remove(&link) {
            debug!(remote = candidate.remote, %reason, "unused connection closed");
            candidate.link.close(reason);
        }
    }

    pub(super) fn dial_failed(&mut self, error: AssociationError, retry_in: Duration) {
        self.note_failed_dial(&error);
        if self.active.is_none() {
            let mut status = self.peer.status();
            (status.has_just_left, status.is_found) = (false, false);
            status.release_spare_port();
            drop(status);
            // Like a datagram, a membership packet gets one attempt. Its protocol decides when to try again.
            if self.peer.has_adapter.load(Ordering::Relaxed) {
                self.peer.gossip.drop_raw();
            }
        }
        let lacks_route = matches!(error, AssociationError::NoRoute(_));
        if self.is_silent() {
            let is_news = lacks_route && !self.peer.status().warned.contains(error.kind());
            if is_news && self.peer.may_log(&self.node.log_of_routes) {
                self.peer.status().warned.insert(error.kind());
                return warn!(peer = self.peer.unless_in_span(), %error, ?retry_in, "dial failed; other peers may lack a route too");
            }
            return debug!(%error, ?retry_in, "redial of the silent peer failed");
        }
        if self.up && self.active.is_none() {
            // The peer had closed the link as replaced by another one, which has not come.
            self.say_down(error.clone());
        }
        let mut status = self.peer.status();
        *status.failed_dials.entry(error.kind()).or_default() += 1;
        let known = status.last_error.replace(error.clone());
        if known.as_ref() == Some(&error) && self.active.is_some() {
            // The peer may be behind a NAT, so that only itself can replace the connection. One report is enough.
            return;
        }
        let warned = status.warned.contains(error.kind());
        drop(status);
        if warned {
            debug!(%error, ?retry_in, "dial failed again");
        } else if known == Some(AssociationError::Goodbye) && !error.is_misconfiguration() {
            // The peer left on purpose, so later dials that fail in the same way need no warning.
            self.peer.status().warned.insert(error.kind());
            say!(self.log, info, %error, ?retry_in, "the peer has shut down, and has not restarted yet");
        } else if lacks_route {
            self.peer.status().warned.insert(error.kind());
            match self.peer.may_log(&self.node.log_of_routes) {
                true => {
                    warn!(peer = self.peer.unless_in_span(), %error, ?retry_in, "dial failed; other peers may lack a route too")
                }
                false => debug!(%error, ?retry_in, "dial failed"),
            }
        } else if self.peer.may_log(&self.peer.log) {
            self.peer.status().warned.insert(error.kind());
            warn!(peer = self.peer.unless_in_span(), %error, ?retry_in, "dial failed");
        } else {
            debug!(%error, ?retry_in, "dial failed");
        }
        let peer = self.peer.address.clone();
        self.node.emit(Event::DialFailed { peer, error: error.clone(), retry_in });
        if self.active.is_none() && self.association.quarantined().is_none() {
            self.set_unreachable(error);
        }
    }
}
