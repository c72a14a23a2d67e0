//! Reports which carrier a peer's connection uses, leaves a UDP path that only works in part, and returns to UDP.
//!
//! A change replaces the connection, as a new certificate does. The node that has fallen back first tries UDP on the side, so that
//! a failure costs the association nothing.
//!
//! With `tcp = fallback`, an open UDP connection moves to TCP in three cases:
//!
//! * The peer is unreachable over UDP, and has been responding over TCP for about a second. A peer that has only paused
//!   responds over neither, so its connection stays on UDP.
//! * The connection has had to move to a spare port three times within 10 s, and lost packets each time. A peer that pauses
//!   often can also trigger this case, if packets are lost during the pauses.
//! * The path drops even packets of QUIC's minimum size, 1 200 bytes.
//!
//! A trial of UDP succeeds if its handshake completes, and the peer then acknowledges enough packets within three quarters
//! of `dial_timeout`.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Driver;
use crate::backend::{Backend, DynLink, Probe, Route};
use crate::config::Tcp;
use crate::connection::association::{Input, LinkId};
use crate::connection::hello::{self, close_on_drop};
use crate::error::AssociationError;
use crate::telemetry::event::{Carrier, Event};
use crate::util::backoff::doubled;

/// The time until the first trial of UDP. Each trial doubles it, up to the maximum.
const TRIAL_INTERVAL: Duration = Duration::from_secs(15);
const MAX_TRIAL_INTERVAL: Duration = Duration::from_secs(240);
/// A return to UDP has failed if it ends sooner than this. Then the interval goes on doubling.
const FAILED_RETURN: Duration = Duration::from_secs(30);

/// A trial needs so many acknowledgements, because some firewalls pass only the first packets of a flow.
const TRIAL_ACKS: u64 = 32;
const TRIAL_PROBE_GAP: Duration = Duration::from_millis(10);

/// A connection leaves UDP if so many of its flows were dropped within the window.
const DROPPED_FLOWS: usize = 3;
const DROPPED_FLOWS_WINDOW: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct CarrierWatch {
    /// That of the latest connection, and since when. The time is `None` until the first change.
    pub(super) carrier: Carrier,
    since: Option<Instant>,
    /// The only carrier that the next dial may use.
    pub(super) next: Option<Carrier>,
    /// How many returns to UDP have failed in a row.
    failed_returns: u32,
    /// The time of the next trial, and the interval before it. `None` unless this node has fallen back.
    next_trial: Option<(Instant, Duration)>,
    /// Returns whether UDP works.
    trial: Option<JoinSet<bool>>,
    /// The connection's migrations and lost packets at the last tick, and when both have grown.
    counts: (u32, u64),
    dropped_flows: Vec<Instant>,
}

impl<B: Backend> Driver<B> {
    /// A link has become the active one.
    pub(super) fn note_carrier(&mut self, id: LinkId, link: &B::Link) {
        let (watch, carrier, now) = (&mut self.carrier, link.stats().carrier, Instant::now());
        if std::mem::replace(&mut watch.carrier, carrier) != carrier {
            let was_short = watch.since.replace(now).is_some_and(|at| now < at + FAILED_RETURN);
            if carrier == Carrier::Tcp {
                watch.failed_returns = if was_short { watch.failed_returns + 1 } else { 0 };
            }
            say!(self.log, info, %carrier, "carrier changed");
            self.node.emit(Event::CarrierChanged { peer: self.peer.address.clone(), carrier });
        }
        let may_return = self.node.config.tcp == Tcp::Fallback && matches!(id, LinkId::Dialled(_));
        let interval = doubled(TRIAL_INTERVAL, watch.failed_returns);
        watch.next_trial =
            (carrier == Carrier::Tcp && may_return).then(|| trial_after(now, interval));
        (watch.next, watch.trial, watch.counts) = (None, None, (0, 0));
    }

    /// A dial has failed. If its handshake has passed but not its hello, UDP may carry too little.
    pub(super) fn note_failed_dial(&mut self, error: &AssociationError) {
        if matches!(error, AssociationError::GreetingTimeout(_))
            && self.node.config.tcp == Tcp::Fallback
        {
            self.carrier.next = Some(Carrier::Tcp);
        }
    }

    /// Replaces the connection with one over `carrier`, if the node may choose.
    pub(super) fn switch_to(&mut self, carrier: Carrier) {
        if self.node.config.tcp == Tcp::Fallback && self.carrier.carrier != carrier {
            self.carrier.next = Some(carrier);
            self.feed(Input::Renew { fresh: carrier == Carrier::Udp });
            self.carrier.next = None;
        }
    }

    /// At each tick.
    pub(super) fn check_carrier(&mut self, now: Instant) {
        let active = self.active.as_ref().filter(|_| self.node.is_running());
        let (watch, is_fallback) = (&mut self.carrier, self.node.config.tcp == Tcp::Fallback);
        let Some(link) = active.map(|active| active.link()).filter(|_| is_fallback) else {
            return (watch.next_trial, watch.trial) = (None, None);
        };
        // A connection to a paused peer may migrate too, but loses no packets.
        let counts = (link.echo().migrations, link.stats().lost_packets);
        let before = std::mem::replace(&mut watch.counts, counts);
        watch.dropped_flows.retain(|at| now < *at + DROPPED_FLOWS_WINDOW);
        watch.dropped_flows.extend((counts.0 > before.0 && counts.1 > before.1).then_some(now));
        if watch.dropped_flows.len() >= DROPPED_FLOWS && !self.is_silent() {
            self.switch_to(Carrier::Tcp);
        }
        if let Some(works) = self.carrier.trial.as_mut().and_then(JoinSet::try_join_next) {
            self.carrier.trial = None;
            if works.is_ok_and(|works| works) {
                self.switch_to(Carrier::Udp);
            }
        }
        if let Some((_, interval)) = self.carrier.next_trial.filter(|(at, _)| now >= *at) {
            self.carrier.next_trial = Some(trial_after(now, 2 * interval));
            self.try_udp();
        }
    }

    fn try_udp(&mut self) {
        let (hub, to) = (Arc::clone(&self.hub), self.peer.address.clone());
        let (last, only) = (self.peer.status().last_found, Some(Carrier::Udp));
        let route = Route { last, only, ..Route::default() };
        self.carrier.trial.insert(JoinSet::new()).spawn(async move {
            let Ok(link) = hello::connect(&hub.node, &*hub.backend, &to, &route).await else {
                return false;
            };
            // To the peer this is a dial that was cancelled before its hello, for which it waits `dial_timeout`.
            let _open = close_on_drop(&link);
            let limit = hub.node.config.dial_timeout * 3 / 4;
            let (end, gap) =
                (Instant::now() + limit, TRIAL_PROBE_GAP.min(limit / (2 * TRIAL_ACKS as u32)));
            while link.echo().acks < TRIAL_ACKS && Instant::now() < end {
                link.probe(Probe::SamePort);
                sleep(gap).await;
            }
            link.echo().acks >= TRIAL_ACKS
        });
    }
}

fn trial_after(now: Instant, interval: Duration) -> (Instant, Duration) {
    let interval = interval.min(MAX_TRIAL_INTERVAL);
    (now + interval, interval)
}
