//! Both ends of the control messages about tells: acknowledgements, failures, returned tells and deadlock probes.

use std::collections::BTreeMap;

use super::hand_over::MAX_REASON;
use crate::error::CallError;
use crate::peer::PeerCore;
use crate::peer::inbound::deferred::Report;
use crate::peer::inbound::{Handled, Inbound, Unhandled};
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::Lost;
use crate::util::text::escape_truncated;
use crate::wire::call::Refusal;
use crate::wire::control::{Control, Fate};
use crate::wire::lane::Lane;

/// What one connection has told the peer of each lane.
pub(crate) struct Said {
    /// The connection's.
    epoch: u64,
    handled: BTreeMap<Lane, Handled>,
    /// The end of the last run of unhandled tells.
    unhandled: BTreeMap<Lane, u64>,
}

impl Said {
    pub(crate) fn new(epoch: u64) -> Self {
        Self { epoch, handled: BTreeMap::new(), unhandled: BTreeMap::new() }
    }

    /// Says what was handled since the last time. As a `sign` of life, repeats the last acknowledgements.
    pub(crate) fn acknowledge(&mut self, inbound: &Inbound, sign: bool) -> Vec<Control> {
        let mut news = Vec::new();
        for steps in inbound.handled().chunk_by(|a, b| a.lane == b.lane) {
            let Handled { lane, next, .. } = steps[steps.len() - 1];
            let Report { before, after } = inbound.report_deferred(lane, self.epoch, next);
            news.extend(before);
            for step in steps {
                self.acknowledge_step(inbound, *step, sign, &mut news);
            }
            news.extend(after);
        }
        if sign && news.is_empty() {
            // No tell has arrived completely, so there is nothing to repeat. This acknowledges nothing.
            news.push(Control::Ack { lane: Lane::Tell(0), next: 0 });
        }
        news
    }

    fn acknowledge_step(
        &mut self,
        inbound: &Inbound,
        now: Handled,
        sign: bool,
        news: &mut Vec<Control>,
    ) {
        let Handled { lane, next, failed: Lost { frames: tells, bytes } } = now;
        let last = self.handled.insert(lane, now);
        if last == Some(now) && !sign {
            return;
        }
        if tells > last.map_or(0, |last| last.failed.frames) {
            let end = self.unhandled.entry(lane).or_default();
            let runs = inbound.unhandled(lane, *end);
            *end = runs.last().map_or(*end, |last| last.run.1);
            for Unhandled { run, refusal, reason } in runs {
                let (refusal, reason) = (refusal as u8, reason.to_string());
                news.push(Control::Returned { lane, run, refusal, reason });
            }
            // Before the acknowledgement, so that the sender does not take the failed tells for handled.
            news.push(Control::Failed { lane, tells, bytes });
        }
        news.push(Control::Ack { lane, next });
    }
}

/// Acts on a message about the tells to `peer`, or says how it breaks the protocol. Ignores any other message.
pub(crate) fn receive(peer: &PeerCore, message: Control) -> Result<(), String> {
    let find = |lane| {
        let found = if let Lane::Tell(n) = lane {
            peer.lanes.get(usize::from(n)).zip(Some(n))
        } else {
            None
        };
        found.ok_or_else(|| format!("acknowledgement for the unused {lane} lane"))
    };
    match message {
        Control::Ack { lane, next } => {
            let (lane, n) = find(lane)?;
            let (failed, returned) = (lane.ack(next)?, lane.take_returned());
            peer.lanes.advance_moves();
            if failed.frames > 0 {
                peer.status().note_failed_tells(n, LostReason::HandlerFailed, failed);
            }
            if !returned.is_empty() {
                peer.status().returned.extend(returned);
                peer.wake.notify_one();
            }
            if peer.redeem_tickets(lane) {
                peer.release_held();
            }
        }
        Control::Deferred { lane, runs } => find(lane)?.0.defer(runs),
        Control::Settled { lane: id, fate, runs } => {
            let (lane, n) = find(id)?;
            if let Some(loss) = lane.settle(&runs, fate) {
                peer.report_later(n, loss);
            }
            if fate != Fate::Handled {
                peer.send_notice(Control::LossSeen { lane: id, runs });
            }
            if peer.redeem_tickets(lane) {
                peer.release_held();
            }
        }
        Control::LossSeen { lane, runs } => peer.inbound.confirm_losses(lane, &runs),
        Control::Failed { lane, tells, bytes } => {
            find(lane)?.0.failed(Lost { frames: tells, bytes })
        }
        Control::Returned { lane, run, refusal, reason } => {
            let cause = CallError::refused(
                Refusal::from_byte(refusal),
                escape_truncated(&reason, MAX_REASON),
            );
            find(lane)?.0.unhandled(run, Some(cause.into()));
        }
        Control::Probe(probe) => _ = peer.detector.upgrade().map(|own| own.receive(peer, &probe)),
        _ => {}
    }
    Ok(())
}
