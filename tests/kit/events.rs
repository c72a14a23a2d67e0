//! Waiting for an event.

use cluster_quic::Event;
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use tokio::time::timeout;

use crate::until::LIMIT;

/// Waits for the first event for which `pick` returns a value, and passes over the others.
pub async fn event<T>(events: &mut Events, mut pick: impl FnMut(&Event) -> Option<T>) -> T {
    let mut others = Vec::new();
    let picked = async {
        loop {
            let event = events.recv().await.expect("the node lives");
            if let Some(picked) = pick(&event) {
                return picked;
            }
            others.push(event);
        }
    };
    timeout(LIMIT, picked).await.unwrap_or_else(|_| panic!("it did not come, only {others:#?}"))
}

/// Picks why a connection has ended.
pub fn down(event: &Event) -> Option<AssociationError> {
    let Event::PeerDown { reason, .. } = event else { return None };
    Some(reason.clone())
}

/// Picks why a dial has failed.
pub fn dial_failed(event: &Event) -> Option<AssociationError> {
    let Event::DialFailed { error, .. } = event else { return None };
    Some(error.clone())
}

/// Picks why an incoming connection was refused.
pub fn incoming_refused(event: &Event) -> Option<AssociationError> {
    let Event::IncomingRefused { error, .. } = event else { return None };
    Some(error.clone())
}
