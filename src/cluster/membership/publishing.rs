//! Shows the listings to the application. The subscribers run on its runtime, so that they cannot hold up a heartbeat.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use atomr_cluster::{ClusterEvent, ClusterEventBus};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::Removal;
use super::listing::Listing;
use super::protocol::Obstacle;
use crate::util::standby::time::timeout;

/// How long the end of the membership waits for the subscribers, so that they usually have its last events first.
const LAST_EVENTS: Duration = Duration::from_millis(250);

/// A listing, and the events that lead to it.
pub(super) type Update = (Listing, Vec<ClusterEvent>);

/// Shows each listing to the application, and publishes its events.
pub(super) async fn publish(
    mut updates: mpsc::UnboundedReceiver<Update>,
    listings: watch::Sender<Listing>,
    bus: ClusterEventBus,
) {
    while let Some((listing, events)) = updates.recv().await {
        // Subscribers see the new listing, but waiting tasks are woken only after the events.
        listings.send_if_modified(|shown| {
            if !shown.is_final() {
                *shown = listing;
            }
            false
        });
        for event in events {
            if catch_unwind(AssertUnwindSafe(|| bus.publish(event))).is_err() {
                tracing::error!("a subscriber of the cluster's events has panicked");
            }
        }
        listings.send_modify(|_| {});
    }
}

/// Shows the `last` listing even if [`publish`] gets no thread. That is when the application most needs to learn of its removal.
pub(super) async fn show_end(
    last: Listing,
    publishing: JoinHandle<()>,
    listings: watch::Sender<Listing>,
) {
    let _ = timeout(LAST_EVENTS, publishing).await;
    listings.send_replace(last);
}

pub(super) fn log(events: &[ClusterEvent], before: &Listing, listing: &Listing) {
    for event in events {
        match event {
            ClusterEvent::UnreachableMember(it) => {
                tracing::warn!(member = %it.address, "member unreachable")
            }
            ClusterEvent::ReachableMember(it) => {
                tracing::info!(member = %it.address, "member reachable again")
            }
            ClusterEvent::MemberUp(it) => tracing::info!(member = %it.address, "member up"),
            ClusterEvent::MemberRemoved(it, after) => {
                tracing::info!(member = %it.address, ?after, "member removed")
            }
            _ => {}
        }
    }
    match listing.obstacle.as_ref().filter(|_| listing.obstacle != before.obstacle) {
        Some(reason @ (Obstacle::Discovery(_) | Obstacle::Founder(_) | Obstacle::Admission)) => {
            tracing::info!(%reason, "waiting to join a cluster");
        }
        Some(reason) => tracing::warn!(%reason, "waiting to join a cluster"),
        None => {}
    }
    match listing.removal.filter(|_| before.removal.is_none()) {
        None | Some(Removal::Left | Removal::ShutDown) => {}
        Some(reason) => {
            tracing::warn!(%reason, "this node is no member any more, and must restart to join again")
        }
    }
}
