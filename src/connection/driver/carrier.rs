//! Reports which carrier a peer's connection uses, and returns to UDP after a fallback to TCP.
//!
//! A change replaces the connection, as a new certificate does. The node that has fallen back first tries a handshake over UDP on
//! the side, so that a failure costs the association nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Driver;
use crate::config::Tcp;
use crate::connection::association::{Input, LinkId};
use crate::connection::hello;
use crate::error::AssociationError;
use crate::event::{Carrier, Event};
use crate::link::{Backend, Link, Route};

/// The time between two trials of UDP, and the least that a pair stays on TCP.
const TRIAL_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct CarrierWatch {
    /// That of the latest connection.
    carrier: Carrier,
    /// `None` unless this node has fallen back.
    next_trial: Option<Instant>,
    /// Returns whether UDP works.
    trial: Option<JoinSet<bool>>,
}

impl<B: Backend> Driver<B> {
    /// A link has become the active one.
    pub(super) fn note_carrier(&mut self, id: LinkId, link: &B::Link) {
        let carrier = link.stats().carrier;
        let may_return = self.node.config.tcp == Tcp::Fallback && matches!(id, LinkId::Dialled(_));
        let next_trial =
            (carrier == Carrier::Tcp && may_return).then(|| Instant::now() + TRIAL_INTERVAL);
        let before =
            std::mem::replace(&mut self.carrier, CarrierWatch { carrier, next_trial, trial: None });
        if before.carrier != carrier {
            say!(self.log, info, %carrier, "carrier changed");
            self.node.emit(Event::CarrierChanged { peer: self.peer.address.clone(), carrier });
        }
    }

    pub(super) fn try_udp(&mut self, now: Instant) {
        if self.session.is_none() || !self.node.is_running() {
            (self.carrier.next_trial, self.carrier.trial) = (None, None);
        }
        if let Some(works) = self.carrier.trial.as_mut().and_then(JoinSet::try_join_next) {
            self.carrier.trial = None;
            if works.is_ok_and(|works| works) {
                self.feed(Input::Renew { fresh: true });
            }
        }
        if self.carrier.trial.is_none() && self.carrier.next_trial.is_some_and(|at| now >= at) {
            self.carrier.next_trial = Some(now + TRIAL_INTERVAL);
            let (hub, to) = (Arc::clone(&self.hub), self.peer.address.clone());
            let route =
                Route { last: self.peer.status().last_found, udp_only: true, ..Route::default() };
            self.carrier.trial.insert(JoinSet::new()).spawn(async move {
                let link = hello::connect(&hub.node, &*hub.backend, &to, &route).await;
                // To the peer this is a dial that was cancelled before its hello.
                link.map(|link| link.close(&AssociationError::Superseded)).is_ok()
            });
        }
    }
}
