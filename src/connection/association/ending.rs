//! How an active link ends: it is lost, released when idle, closed by the user, or refused by a quarantine.

use std::time::Instant;

use super::{AssociationMachine, LinkId, Lived, Output, Parked, State};
use crate::error::AssociationError;
use crate::wire::address::Incarnation;
use crate::wire::control::Instance;

impl AssociationMachine {
    pub(super) fn lost(
        &mut self,
        now: Instant,
        link: LinkId,
        reason: AssociationError,
        out: &mut Vec<Output>,
    ) {
        match self.state {
            State::Active(active) if active.link == link => {
                self.note_lost(now, active, &reason);
                self.back_off(now);
                out.push(Output::Deactivate { link, reason });
            }
            State::Dialing { link: ours, hello_sent, parked: Some(parked), old }
                if parked.link == link =>
            {
                self.state = State::Dialing { link: ours, hello_sent, parked: None, old };
            }
            // The active link is lost while its replacement is being dialled. That dial goes on.
            State::Dialing { link: ours, hello_sent, parked, old: Some(old) }
                if old.link == link =>
            {
                self.note_lost(now, old, &reason);
                self.state = State::Dialing { link: ours, hello_sent, parked, old: None };
                out.push(Output::Deactivate { link, reason });
            }
            _ => {}
        }
    }

    /// Decides how soon, and for how long, to dial the peer again.
    fn note_lost(&mut self, now: Instant, lived: Lived, reason: &AssociationError) {
        let stable = now.saturating_duration_since(lived.since) >= self.timing.stable_after;
        self.failures = match reason {
            _ if stable => 0,
            // The connection ended because it was idle. That is no failure, so the next dial does not wait longer.
            AssociationError::Idle => self.failures,
            _ => self.failures.saturating_add(1),
        };
        self.succession.gone_at = (*reason == AssociationError::Goodbye).then_some(now);
        let left = matches!(reason, AssociationError::Goodbye | AssociationError::Idle);
        self.reconnect_until = (!left).then(|| now + self.timing.reconnect_for);
    }

    /// A lower incarnation that this node has never met may be a restart with the clock behind, which `succession` decides.
    pub(super) fn refuses(&self, Instance { incarnation, .. }: Instance) -> bool {
        self.quarantined.is_some_and(|refused| {
            incarnation == refused
                || (incarnation < refused && self.succession.is_retired(incarnation))
        })
    }

    pub(super) fn quarantine(&mut self, incarnation: Incarnation, out: &mut Vec<Output>) {
        self.keep_out(incarnation);
        let is_over = self.seen.is_some_and(|(known, _)| {
            let is_succeeded = self.succession.greatest == Some(incarnation);
            known.incarnation > incarnation || (known.incarnation < incarnation && is_succeeded)
        });
        if is_over || self.quarantined >= Some(incarnation) {
            return;
        }
        self.quarantined = Some(incarnation);
        if let Some((known, _)) = self.seen {
            self.keep_out(known.incarnation);
        }
        self.reconnect_until = None;
        self.deactivate(AssociationError::Quarantined, out);
        match self.state {
            State::Active(_) => self.state = State::Idle,
            // Our dial goes on, because a later incarnation may answer it. The other links are to the refused one.
            State::Dialing { link, hello_sent, parked, .. } => {
                self.state = State::Dialing { link, hello_sent, parked: None, old: None };
                if let Some(Parked { link, .. }) = parked {
                    out.push(Output::Close { link, reason: AssociationError::Quarantined });
                }
            }
            State::Idle | State::Backoff { .. } | State::Closed => {}
        }
    }

    /// Has the driver give up the active link, if there is one. The caller sets the next state.
    pub(super) fn deactivate(&self, reason: AssociationError, out: &mut Vec<Output>) {
        out.extend(self.active().map(|link| Output::Deactivate { link, reason }));
    }

    pub(super) fn shutdown(&mut self, out: &mut Vec<Output>) {
        self.deactivate(AssociationError::ShuttingDown, out);
        self.cancel_dial(&AssociationError::ShuttingDown, out);
        self.state = State::Closed;
    }

    pub(super) fn release(&mut self, out: &mut Vec<Output>) {
        if let State::Active(Lived { link, .. }) = self.state {
            self.state = State::Idle;
            self.failures = 0;
            out.push(Output::Deactivate { link, reason: AssociationError::Idle });
        }
    }

    pub(super) fn disconnect(&mut self, now: Instant, out: &mut Vec<Output>) {
        if let Some(link) = self.active() {
            self.lost(now, link, AssociationError::Disconnected, out);
        }
    }
}
