//! Both ends of the control messages about tells: acknowledgements, failures, returned tells and deadlock probes.

use std::collections::BTreeMap;

use super::hand_over::MAX_REASON;
use crate::error::CallError;
use crate::peer::PeerCore;
use crate::peer::inbound::{Handled, Inbound, Unhandled};
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::Lost;
use crate::util::text::escape_truncated;
use crate::wire::call::Refusal;
use crate::wire::control::Control;
use crate::wire::lane::Lane;

/// What one connection has told the peer of each lane.
#[derive(Default)]
pub(crate) struct Said {
    handled: BTreeMap<Lane, Handled>,
    /// The end of the last run of unhandled tells.
    unhandled: BTreeMap<Lane, u64>,
}

impl Said {
    /// Says what was handled since the last time. As a `sign` of life, repeats the last acknowledgements.
    pub(crate) fn acknowledge(&mut self, inbound: &Inbound, sign: bool) -> Vec<Control> {
        let mut news = Vec::new();
        for now in inbound.handled() {
            let Handled { lane, next, failed: Lost { frames: tells, bytes } } = now;
            let last = self.handled.insert(lane, now);
            if last == Some(now) && !sign {
                continue;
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
        if sign && news.is_empty() {
            // No tell has arrived completely, so there is nothing to repeat. This acknowledges nothing.
            news.push(Control::Ack { lane: Lane::Tell(0), next: 0 });
        }
        news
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
        }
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
