//! What the driver does at every tick, and when the node shuts down.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use super::stuck::{Change, Position};
use super::{Activity, Driver, TICK};
use crate::backend::{Backend, DynLink};
use crate::connection::association::Input;
use crate::connection::link_tasks::{LinkTasks, UNRESPONSIVE};
use crate::connection::registry::quarantine_list::QuarantineList;
use crate::error::AssociationError;
use crate::peer::PeerCore;
use crate::peer::outbound::TellLane;
use crate::peer::shared::DriverHistory;
use crate::peer::status::Eviction;
use crate::telemetry::event::{Event, LostReason};
use crate::telemetry::stats::{Lost, PeerState};
use crate::util::standby::time::{Interval, timeout_at};
use crate::wire::lane::Lane;

/// A peer still counts as unreachable for so long after the last try, because applications pause between calls.
const UNWANTED: Duration = Duration::from_secs(5);

/// The least time that a goodbye gets, even after the shutdown's deadline. Without a goodbye the peer would notice
/// only after its idle timeout.
const GOODBYE_GRACE: Duration = Duration::from_millis(50);

/// The most time that a goodbye gets after the deadline, if the round trip to the peer is long.
const MAX_GOODBYE_GRACE: Duration = Duration::from_millis(500);

/// An evicted peer whose tells were lost stays for so long, so that the metrics show them.
const LOSSES_SHOWN: Duration = Duration::from_secs(5);

impl<B: Backend> Driver<B> {
    pub(super) fn tick(&mut self) {
        let now = Instant::now();
        if self.peer.inbound.owes_acknowledgement() {
            // Acknowledge what a slow sink has handled so far, before it is done with all it was given.
            self.peer.inbound.delivered.notify_one();
        }
        let gap = self.pulse.beat(TICK);
        if !gap.is_zero() {
            self.peer.lanes.iter().for_each(|lane| lane.stood_still(now.into_std(), gap));
        }
        if self.active.is_none() || self.peer.has_pending() {
            let mark = |lane: &TellLane| lane.mark(now.into_std(), self.node.config.retention);
            self.peer.lanes.iter().for_each(mark);
            self.expire(now.into_std());
        }
        self.node.buffers.expire(now);
        self.report_failed_tells();
        self.hub.registry.dead_letters.attend();
        if self.reachability.check_at.is_none() {
            self.check_path();
        }
        self.check_handshake();
        self.note_stuck(now);
        self.give_up_silent(now);
        self.peer.say_left_out();
        self.note_activity(now);
        if self.association.is_idle() && now.duration_since(self.state_since) >= UNWANTED {
            self.peer.status().wanted_since = None;
        }
        self.release_if_idle(now);
        self.look_after_certificates(now);
        self.check_carrier(now);
        if self.association.is_idle() && self.up {
            // The connection that was to replace the last one has not come.
            self.say_down(AssociationError::Superseded);
        }
        let owes = self.peer.has_pending() || self.peer.inbound.owes_acknowledgement();
        if owes && !self.hurried && !self.node.is_running() {
            self.hurried = true;
            self.feed(Input::Hurry);
        }
        if self.is_grace_awaited() {
            self.feed(Input::Hurry);
        } else if self.peer.is_link_awaited() {
            self.feed(Input::Awaited);
        }
        // A push may have woken a writer that was exiting, so look again.
        if self.peer.has_pending() {
            self.attach_writers();
            self.feed(Input::Wanted);
        }
    }

    /// Reports lanes that are stuck now, or are not any more.
    pub(super) fn note_stuck(&mut self, now: Instant) {
        let path = self.active.as_ref().map(|active| &active.health);
        let position =
            |lane: &TellLane| Position { acked: lane.positions().0, pending: lane.pending() };
        let positions = self.peer.lanes.iter().map(position);
        for change in self.stuck.note(now.into_std(), path, positions) {
            self.report_stuck(now, change);
        }
    }

    fn report_stuck(&mut self, now: Instant, change: Change) {
        let peer = self.peer.address.clone();
        match change {
            Change::Stuck { lane, stuck_for, pending } => {
                self.peer.status().stuck.entry(lane).or_default().begin(now - stuck_for);
                let target_path = self.peer.lanes[usize::from(lane)].oldest_target();
                let lane = Lane::Tell(lane);
                say!(self.log_of_tells, warn, %lane, target_path, ?stuck_for, pending, "lane stuck although the peer is alive");
                self.node.emit(Event::LaneStuck { peer, lane, stuck_for, pending });
            }
            Change::Over { lane, stuck_for } => {
                self.peer.status().stuck.entry(lane).or_default().since = None;
                let lane = Lane::Tell(lane);
                say!(self.log_of_tells, info, %lane, ?stuck_for, "lane no longer stuck");
                self.node.emit(Event::LaneUnstuck { peer, lane, stuck_for });
            }
        }
    }

    /// Gives up tells and gossip that have waited for `retention`, if there is no connection to send them over.
    pub(super) fn expire(&mut self, now: std::time::Instant) {
        let retention = self.node.config.retention;
        // While there is a connection, a lane without a writer may still have tells in mailboxes.
        if self.active.is_none() {
            self.drop_tells(|lane| lane.expire(now, retention));
            if let Some(before) = self.peer.lanes[0].expiry_of_held(now, retention) {
                let held = self.peer.lose_held(LostReason::Expired, Some(before.into()));
                self.report_lost(Vec::from_iter(held.map(|loss| (0, loss))));
            }
        }
        self.peer.gossip.expire(now.into(), retention);
    }

    /// Returns how long tells have waited on the present connection without a sign of life.
    pub(super) fn note_silence(&mut self, now: std::time::Instant) -> Duration {
        let waiting = !self.peer.is_settled();
        match &self.active {
            Some(active) => self.silence.note(now, waiting, active.signs()),
            None => {
                self.silence.no_link(waiting);
                Duration::ZERO
            }
        }
    }

    /// Ends a connection whose peer ignores our tells. This also gives up the tells that have waited for
    /// `retention`.
    fn give_up_silent(&mut self, now: Instant) {
        let now = now.into_std();
        if self.note_silence(now) < UNRESPONSIVE {
            return;
        }
        let Some(link) = self.association.active() else { return };
        self.silence.give_up();
        self.feed(Input::Lost { link, reason: AssociationError::Unresponsive(UNRESPONSIVE) });
    }

    /// Notes when the peer was last in use.
    fn note_activity(&mut self, now: Instant) {
        let accepted = |lane: &TellLane| lane.positions().1;
        let received = self.peer.inbound.stats();
        let frames = self.peer.lanes.iter().map(accepted).sum::<u64>()
            + self.peer.gossip.stats().accepted
            + received.iter().map(|(_, lane)| lane.delivered_frames).sum::<u64>()
            // A large frame may take longer to arrive than a connection may be idle.
            + self.peer.inbound.arrivals.load(Ordering::Relaxed);
        let calls = self.peer.call_stats();
        let begun = calls.made + calls.received + calls.streams_opened + calls.streams_accepted;
        // A node's calls to itself are counted at their sending end.
        let caller = self.peer.reply_through.get().unwrap_or(&self.peer);
        let has_pushed = caller.limits_in_use().is_some_and(|limits| limits.has_pushed_streams());
        let is_in_use = calls.in_flight > 0 || has_pushed;
        let seen = (frames + begun, is_in_use, self.association.active());
        if seen != self.activity.seen || is_in_use {
            self.activity = Activity { seen, at: now };
        }
    }

    /// Reports the tells that have failed at the peer's handler or could not be queued since the last time. Together, because there may be many.
    pub(super) fn report_failed_tells(&mut self) {
        self.return_unhandled();
        let failed = std::mem::take(&mut self.peer.status().failed_tells);
        for (lane, reason, Lost { frames, bytes }) in failed {
            let (peer, lane) = (self.peer.address.clone(), Lane::Tell(lane));
            say!(self.log_of_tells, warn, %lane, frames, bytes, ?reason, "tells lost");
            self.node.emit(Event::TellsLost { peer, lane, frames, bytes, reason });
        }
    }

    pub(super) fn return_unhandled(&self) {
        let returned = std::mem::take(&mut self.peer.status().returned);
        if !returned.is_empty() {
            self.hub.registry.dead_letters.push(&self.peer.address, returned.into_iter());
        }
    }

    /// Forgets the peer, and returns `true`, if it is not connected and was not in use for `retention` and
    /// `backoff_max`. After `retention` its tells have expired. For `backoff_max` more, users can read the losses
    /// in its statistics. An evicted peer and a departed client go as soon as nobody uses them.
    pub(super) fn forget(&mut self) -> bool {
        // How many references the driver itself holds: `self.peer`, and the one in `drive`.
        const HELD: usize = 2;
        let is_due = self.activity.at.elapsed() >= self.node.config.forget_after()
            || self.evicted.is_some_and(|at| at <= Instant::now());
        let is_departed_client = self.peer.address.is_visitor() && self.accepted > 0 && !self.up;
        if self.association.active().is_some() || !(is_due || is_departed_client) {
            return false;
        }
        let unneeded = |held, quarantined: &QuarantineList| {
            let unneeded = held == HELD
                && self.inputs.is_empty()
                && !self.peer.has_pending()
                && self.peer.inbound.is_settled()
                && self.peer.status().quarantine.is_none()
                && (is_due || self.has_said_goodbye() || self.try_keep_session());
            if let Some(life) = self.association.quarantined().filter(|_| unneeded) {
                quarantined.put(&self.peer.address, life);
            }
            unneeded
        };
        if !self.hub.forget(&self.peer, &self.inbox, unneeded) {
            return false;
        }
        debug!("peer forgotten");
        true
    }

    fn has_said_goodbye(&self) -> bool {
        self.peer.status().unreachable == Some(AssociationError::Goodbye)
    }

    /// Leaves in the register what the client needs if it comes back. Returns `false` if there is no capacity for that.
    fn try_keep_session(&self) -> bool {
        let history = DriverHistory {
            dials: self.association.attempt(),
            is_reported_unreachable: self.reachability.reported,
        };
        self.hub.registry.departed.try_put(&self.peer.address, self.peer.resumption(history))
    }

    /// Gives up what waits for the peer, and returns `true`, if others need its slot.
    pub(super) fn evict(&mut self) -> bool {
        let Some(eviction) = self.peer.status().eviction.take() else { return false };
        let mut at = Instant::now();
        self.peer.gossip.expire(at, Duration::ZERO);
        if eviction == Eviction::WithTells {
            self.drop_all(TellLane::expire_all, LostReason::Expired);
            at += LOSSES_SHOWN;
        }
        self.evicted = self.evicted.max(Some(at));
        true
    }

    fn release_if_idle(&mut self, now: Instant) {
        let Some(limit) = self.node.config.idle_release else { return };
        let settled = self.peer.is_settled() && self.peer.inbound.is_settled();
        if settled && now.duration_since(self.activity.at) >= limit {
            // Has no effect without a connection.
            self.feed(Input::Release);
        }
    }

    pub(super) fn note_status(&mut self) {
        let state = match (self.association.active(), self.association.is_idle()) {
            (Some(_), _) => PeerState::Connected,
            (None, true) => PeerState::Idle,
            (None, false) => PeerState::Connecting,
        };
        let mut status = self.peer.status();
        if !self.association.is_shaking_hands() {
            (self.reachability.unanswered, status.unanswered) = (Duration::ZERO, None);
        }
        if status.state.replace(state) != Some(state) {
            self.state_since = Instant::now();
            self.peer.changed.notify_waiters();
        }
        match state {
            PeerState::Connecting => {
                status.wanted_since.get_or_insert_with(Instant::now);
            }
            PeerState::Connected => status.wanted_since = None,
            // `tick` clears it after `UNWANTED`, because a call may want the peer again.
            PeerState::Idle => {}
        }
    }

    /// Ends the association because the node shuts down: waits for the handlers of received tells, sends the last
    /// acknowledgements, and says goodbye.
    pub(super) async fn close(&mut self, deadline: Instant) {
        self.attach_writers();
        self.peer.close();
        self.peer.inbound.fence();
        // The handlers' acknowledgements may need another port. They finish even if the path is lost.
        let path = self.active.as_ref().map(LinkTasks::path_lost);
        let watched = async {
            if let Some(path) = path {
                path.await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = timeout_at(deadline, settled(&self.peer)) => {}
            () = watched => {}
        }
        // From here on no handler is called, even if there are still received tells.
        self.peer.inbound.end();
        self.replaced.end_all(&AssociationError::ShuttingDown);
        if let Some(leaving) = self.leaving.take() {
            let _ = timeout_at(deadline, leaving).await;
        }
        if let Some(active) = self.active.take() {
            // A goodbye that leaves at the deadline still has to get there, and its acknowledgement back. If one of them is
            // lost, a probe timeout takes three more RTTs.
            let round_trips = (active.link().stats().rtt * 4).min(MAX_GOODBYE_GRACE);
            let limit = deadline.saturating_duration_since(Instant::now());
            let limit = limit.max(GOODBYE_GRACE).max(round_trips);
            active.say_goodbye(AssociationError::ShuttingDown, limit).await;
            let mut status = self.peer.status();
            status.end_link();
            *status.ended.entry(AssociationError::ShuttingDown.kind()).or_default() += 1;
        }
        if self.up {
            self.up = false;
            let (peer, reason) = (self.peer.address.clone(), AssociationError::ShuttingDown);
            self.node.emit(Event::PeerDown { peer, reason });
        }
    }
}

/// Accepts no more tells for the peer, and reports the pending ones as lost. This is in `drop` because a driver
/// can also end by a panic, or with its runtime.
impl<B: Backend> Drop for Driver<B> {
    fn drop(&mut self) {
        self.peer.close();
        self.peer.inbound.end();
        self.feed(Input::Shutdown);
        self.peer.gossip.abandon();
        self.drop_all(TellLane::abandon, LostReason::ShutDown);
        self.report_failed_tells();
        self.note_stuck(Instant::now());
        self.note_status();
        self.peer.status().wanted_since = None;
    }
}

/// Waits until no handler is busy with received tells. Has their progress acknowledged meanwhile.
async fn settled(peer: &PeerCore) {
    let mut tick = Interval::new(TICK);
    loop {
        tokio::select! {
            biased;
            () = peer.inbound.settled() => return,
            () = peer.inbound.over() => return,
            _ = tick.tick() => peer.inbound.delivered.notify_one(),
        }
    }
}
