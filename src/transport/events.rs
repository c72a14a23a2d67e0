//! [`Events`]: receives a node's events.

use tokio::sync::broadcast;

use crate::telemetry::event::Event;

/// A subscription to a node's events; made by [`ClusterTransport::events`](crate::ClusterTransport::events).
#[derive(Debug)]
pub struct Events(pub(super) broadcast::Receiver<Event>);

impl Events {
    /// Waits for the next event; returns `None` once the node has ended. Cancel-safe.
    ///
    /// A subscriber that falls more than 1024 events behind gets [`Event::Missed`], and then continues with the oldest event
    /// that is still buffered.
    pub async fn recv(&mut self) -> Option<Event> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(events)) => Some(Event::Missed { events }),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
