//! Waiting for an event.

use cluster_quic::{Event, Events};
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
