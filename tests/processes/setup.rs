//! Nodes that count what they receive.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use cluster_quic::raw::gossip_inbox;
use cluster_quic::{ClusterTransport, Config, Event, Identity, TellSink};
use kit::{Folder, event, identity};

use crate::ledger::Ledger;
use crate::message::Options;

pub(crate) fn config(options: &Options) -> Config {
    let ms = Duration::from_millis;
    Config::builder("test")
        .bind(([127, 0, 0, 1], options.port).into())
        .tell_lanes(options.lanes)
        .stream_window(options.stream_window)
        .lane_budget(options.lane_budget)
        .peer_budget(options.peer_budget)
        .large_budget(options.large_budget)
        .retention(ms(options.retention_ms))
        .idle_timeout(ms(options.idle_timeout_ms))
        .keep_alive(ms(options.idle_timeout_ms / 5))
        .dial_timeout(ms(options.dial_timeout_ms))
        .backoff_min(ms(10))
        .backoff_max(ms(200))
        .build()
        .unwrap()
}

/// A node with its sink.
pub(crate) struct LedgerNode {
    pub(crate) transport: ClusterTransport,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) events: Events,
}

impl LedgerNode {
    /// A node with the identity in `folder`.
    pub(crate) fn of(folder: &Folder, options: &Options) -> Self {
        Self::start(&identity(folder), options)
    }

    pub(crate) fn start(identity: &Identity, options: &Options) -> Self {
        let node = Self::unstarted(identity, options);
        node.take();
        node
    }

    /// What it is sent waits until [`take`](Self::take).
    pub(crate) fn unstarted(identity: &Identity, options: &Options) -> Self {
        let transport = ClusterTransport::bind(config(options), identity).unwrap();
        let events = transport.events();
        Self { transport, ledger: Ledger::new(options), events }
    }

    pub(crate) fn take(&self) {
        let (inbox, mut gossip) = gossip_inbox::<String>(16);
        tokio::spawn(async move { while gossip.recv().await.is_some() {} });
        self.transport.start(inbox, TellSink::from(self.ledger.clone()).blocking()).unwrap();
    }

    /// Waits for the first event that `pick` takes.
    pub(crate) async fn event<T>(&mut self, pick: impl FnMut(&Event) -> Option<T>) -> T {
        event(&mut self.events, pick).await
    }

    /// Waits until a connection ends, and returns the reason.
    pub(crate) async fn down(&mut self) -> AssociationError {
        self.event(kit::down).await
    }
}
