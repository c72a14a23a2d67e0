//! How a link becomes active: this node dials the peer, the peer dials this node, or both at once.

use std::time::Instant;

use super::{AssociationMachine, LinkId, Lived, Output, Parked, SUPERSEDED, State};
use crate::error::AssociationError;
use crate::wire::control::Instance;

impl AssociationMachine {
    pub(super) fn dial(&mut self, out: &mut Vec<Output>) {
        (self.attempt, self.awaited_until) = (self.attempt + 1, None);
        let link = LinkId::Dialled(self.attempt);
        let old = match self.state {
            State::Active(old) => Some(old),
            _ => None,
        };
        self.state = State::Dialing { link, hello_sent: false, parked: None, old };
        out.push(Output::Dial { link });
    }

    pub(super) fn on_handshake(&mut self, link: LinkId) {
        if let State::Dialing { link: ours, hello_sent, .. } = &mut self.state {
            *hello_sent |= *ours == link;
        }
    }

    pub(super) fn renew(&mut self, now: Instant, fresh: bool, out: &mut Vec<Output>) {
        if fresh {
            (self.renewals_failed, self.renew_at) = (0, None);
        }
        let due = self.renew_at.is_none_or(|at| now >= at);
        if due && matches!(self.state, State::Active(_)) {
            self.dial(out);
        }
    }

    /// Stops our dial, and closes the connection that is parked behind it.
    pub(super) fn cancel_dial(&self, reason: &AssociationError, out: &mut Vec<Output>) {
        if let State::Dialing { link, parked, .. } = self.state {
            let close = |link| Output::Close { link, reason: reason.clone() };
            out.push(close(link));
            out.extend(parked.map(|parked| close(parked.link)));
        }
    }

    pub(super) fn accepted(
        &mut self,
        now: Instant,
        link: LinkId,
        instance: Instance,
        attempt: u64,
        out: &mut Vec<Output>,
    ) {
        let State::Dialing { link: ours, parked, .. } = self.state else {
            return superseded(link, out);
        };
        if ours != link {
            return superseded(link, out);
        }
        let checked = match self.seen {
            _ if self.refuses(instance) => Err(AssociationError::Quarantined),
            Some((known, _)) if instance.incarnation == known.incarnation && instance < known => {
                Err(stale(instance, known))
            }
            _ => self.check_succession(now, instance, out),
        };
        if let Err(error) = checked {
            out.push(Output::Close { link, reason: error.clone() });
            return self.dial_failed(now, link, error, out);
        }
        let seen = self.seen.filter(|(known, _)| *known == instance);
        self.see(instance, seen.map_or(attempt, |(_, seen)| attempt.max(seen)));
        if let Some(parked) = parked {
            superseded(parked.link, out);
        }
        self.activate(now, link, instance, out);
    }

    pub(super) fn dial_failed(
        &mut self,
        now: Instant,
        link: LinkId,
        error: AssociationError,
        out: &mut Vec<Output>,
    ) {
        let State::Dialing { link: ours, parked, old, .. } = self.state else { return };
        if ours != link {
            return;
        }
        if let Some(parked) = parked {
            return self.activate(now, parked.link, parked.instance, out);
        }
        if let Some(old) = old {
            // The old link stays in use, and this node tries again later.
            self.renewals_failed = self.renewals_failed.saturating_add(1);
            let retry_in = self.wait(self.doubled(self.renewals_failed));
            self.renew_at = Some(now + retry_in);
            self.state = State::Active(old);
            if error != AssociationError::Superseded {
                out.push(Output::ReportDialFailed { error, retry_in });
            }
            return;
        }
        if error == AssociationError::Superseded {
            self.superseded = self.superseded.saturating_add(1);
            if self.superseded < SUPERSEDED {
                // The peer's own dial is on its way here, so wait for it. This is no failure.
                self.back_off(now);
                return;
            }
        }
        self.count_failed_dial(&error);
        let retry_in = match (&error, self.succession.gone_at) {
            (AssociationError::Stale { .. }, Some(until)) if now < until => {
                self.state = State::Backoff { until };
                until - now
            }
            // The peer is looking for the newer incarnation, and may be unable to dial this node.
            (AssociationError::Outdated(_), _) => {
                self.back_off_for(now, self.timing.backoff_max.min(self.timing.gone_after))
            }
            _ if error.is_misconfiguration() => self.back_off_for(now, self.timing.backoff_max),
            _ => self.back_off(now),
        };
        out.push(Output::ReportDialFailed { error, retry_in });
    }

    pub(super) fn incoming(
        &mut self,
        now: Instant,
        link: LinkId,
        instance: Instance,
        attempt: u64,
        out: &mut Vec<Output>,
    ) {
        let previous = self.seen;
        if let Err(error) = self.check_succession(now, instance, out) {
            return refuse(link, error, out);
        }
        let of_process = previous.filter(|(known, _)| known.incarnation == instance.incarnation);
        // This is a late hello: the peer has cancelled that dial.
        if Some((instance, attempt)) <= of_process {
            return superseded(link, out);
        }
        if self.state == State::Closed {
            out.push(Output::Close { link, reason: AssociationError::ShuttingDown });
            return;
        }
        if self.refuses(instance) {
            return refuse(link, AssociationError::Quarantined, out);
        }
        self.see(instance, attempt);
        let restarted = previous.is_some_and(|(known, _)| known != instance);
        match self.state {
            // If the peer has restarted, our dial went to its earlier process and will fail. So use the new link.
            State::Dialing { hello_sent: true, ref mut parked, .. }
                if self.preferred && !restarted =>
            {
                if let Some(parked) = parked.replace(Parked { link, instance }) {
                    superseded(parked.link, out);
                }
            }
            _ => {
                self.cancel_dial(&AssociationError::Superseded, out);
                self.activate(now, link, instance, out);
            }
        }
    }

    /// Gives up the active link, if there is one, and uses this one.
    fn activate(&mut self, now: Instant, link: LinkId, instance: Instance, out: &mut Vec<Output>) {
        self.deactivate(AssociationError::Superseded, out);
        // The quarantined incarnation was refused before, so this is its successor.
        self.quarantined = None;
        self.succession.gone_at = None;
        (self.renewals_failed, self.renew_at, self.superseded) = (0, None, 0);
        self.state = State::Active(Lived { link, since: now });
        out.push(Output::Activate { link, instance });
    }
}

fn superseded(link: LinkId, out: &mut Vec<Output>) {
    out.push(Output::Close { link, reason: AssociationError::Superseded });
}

fn refuse(link: LinkId, error: AssociationError, out: &mut Vec<Output>) {
    out.push(Output::Close { link, reason: error.clone() });
    out.push(Output::ReportRefused { error });
}

fn stale(claimed: Instance, known: Instance) -> AssociationError {
    AssociationError::Stale { claimed: claimed.incarnation, known: known.incarnation }
}
