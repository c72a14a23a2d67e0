//! [`Hosting`]: connects the membership with the node's entities. It passes placements and the lease to them, and their offers and
//! handovers to the other members. Clients get the placements too.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Removal;
use super::protocol::{Membership, ProcessId, Stage, Time};
use super::subscribers::Subscribers;
use super::tenure::Tenure;
use crate::cluster::entities::{Handover, Region};
use crate::telemetry::event::Interruption;
use crate::util::standby::time::sleep_until;
use crate::util::tasks::BoxFuture;

/// News are collected for so long, and for a further time for each entity in the last handovers. That bounds their share of the link.
const NEWS_INTERVAL: Duration = Duration::from_millis(2);
const NEWS_INTERVAL_PER_ENTITY: Duration = Duration::from_micros(2);

/// A member that leaves waits for so many heartbeats for the view that moves its entities.
const AGREEMENT_HEARTBEATS: u32 = 3;

pub(super) struct Hosting {
    region: Arc<Region>,
    clients: Arc<Subscribers>,
    /// The number of the view that the entities have.
    view: Option<u64>,
    /// When they got it.
    view_since: Instant,
    /// The latest handover for each member.
    sent: BTreeMap<ProcessId, Handover>,
    /// When the news that have come are passed on.
    news_due: Option<Instant>,
    /// Set while this member hands its entities over.
    handing_over: Option<BoxFuture<'static, ()>>,
    has_ended: bool,
}

pub(super) enum Step {
    News,
    HandedOver,
}

impl Hosting {
    pub(super) fn new(region: Arc<Region>, clients: Arc<Subscribers>) -> Self {
        Self {
            region,
            clients,
            view: None,
            view_since: Instant::now(),
            sent: BTreeMap::new(),
            news_due: None,
            handing_over: None,
            has_ended: false,
        }
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Step {
        let Self { region, sent, news_due, handing_over, .. } = self;
        let news = async {
            if news_due.is_none() {
                region.news().await;
            }
            let running: usize = sent.values().map(|handover| handover.running.listed.len()).sum();
            let interval = NEWS_INTERVAL + NEWS_INTERVAL_PER_ENTITY * running as u32;
            sleep_until(*news_due.get_or_insert(Instant::now() + interval)).await;
            *news_due = None;
        };
        let handed_over = async {
            match handing_over {
                Some(handing_over) => handing_over.await,
                None => pending().await,
            }
            *handing_over = None;
        };
        tokio::select! {
            biased;
            () = news => Step::News,
            () = handed_over => Step::HandedOver,
        }
    }

    /// Lets the member leave, if it has entities to hand over. It then stays until [`Step::HandedOver`].
    pub(super) fn hand_over(&mut self, now: Time, membership: &mut Membership) {
        if membership.stage == Stage::Member && self.region.is_in_use() {
            let lease = membership.own.lease;
            let agreement = AGREEMENT_HEARTBEATS * lease.heartbeat_interval();
            self.handing_over = Some(Box::pin(self.region.clone().hand_over(
                agreement,
                lease.length(),
                self.clients.clone().flushed(),
            )));
            membership.is_handing_over = true;
            membership.leave(now);
        }
    }

    pub(super) fn on_news(&mut self, now: Time, membership: &mut Membership) {
        membership.offer(now, self.region.kinds());
        self.send_handovers(membership, false);
    }

    pub(super) fn on_tick(&mut self, membership: &mut Membership) {
        // Gossip may be lost, so a member asks again for what it lacks.
        self.send_handovers(membership, true);
        // Entities also stop themselves for other reasons, which thus cost at most one view in each lease.
        let is_old = self.view_since.elapsed() >= membership.own.lease.length();
        if is_old && self.region.wants_later_term() {
            membership.renew_term();
        }
    }

    fn send_handovers(&mut self, membership: &mut Membership, repeats: bool) {
        let mut before = std::mem::take(&mut self.sent);
        let handovers = self.region.handovers();
        // The link to the awaited member may be broken, so all others are asked too.
        let asks_all = repeats && handovers.iter().any(|(member, _)| self.region.awaits(*member));
        for (to, handover) in handovers {
            let is_new = before.remove(&to).as_ref() != Some(&handover);
            let is_request = asks_all || (is_new && self.region.awaits(to));
            let is_wanted = self.region.is_host(to) || !handover.cleared.is_empty();
            if is_request || (is_new && is_wanted) {
                membership.send_handover(to, handover.clone(), is_request);
            }
            self.sent.insert(to, handover);
        }
    }

    /// Call this after each step of the membership, and before its messages are sent.
    pub(super) fn follow(&mut self, membership: &mut Membership, tenure: &Tenure) {
        match membership.stage {
            Stage::Outside => return,
            Stage::Member | Stage::Leaving { .. } | Stage::Left { .. } => {}
            Stage::Removed { .. } => self.end(Removal::Left),
            Stage::Ended { removal, .. } => self.end(removal),
        }
        let view = membership.view.as_ref().map(|view| view.number);
        if view != self.view
            && let Some(placement) = membership.placement()
        {
            self.view = view;
            self.view_since = Instant::now();
            self.clients.on_placement(
                &placement,
                membership.members().iter().map(|it| it.record.incarnation),
            );
            self.region.on_placement(placement);
        }
        if tenure.hosts_until.set(membership.hosts_until()) {
            self.region.on_lease();
        }
        for (from, handover, is_request) in std::mem::take(&mut membership.handovers) {
            // If the sender is ahead, it gets this member's handover when that has caught up.
            if is_request
                && let Some(own) = self.sent.get(&from).filter(|own| own.epoch == handover.epoch)
            {
                let mut own = own.clone();
                self.region.relay(&mut own);
                membership.send_handover(from, own, false);
            }
            self.region.on_handover(from, handover);
        }
    }

    fn end(&mut self, removal: Removal) {
        if !std::mem::replace(&mut self.has_ended, true) {
            let has_left = matches!(removal, Removal::Left | Removal::ShutDown);
            let cause = if has_left { Interruption::ShutDown } else { Interruption::LeaseLost };
            self.clients.end();
            self.region.explain_end(&removal);
            self.region.on_membership_ended(has_left, cause);
        }
    }
}

/// The node's runtime may end without a word.
impl Drop for Hosting {
    fn drop(&mut self) {
        if !self.has_ended {
            self.clients.end();
            self.region.on_membership_ended(false, Interruption::ShutDown);
        }
    }
}
