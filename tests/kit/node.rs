//! A node that keeps what it receives.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::{Events, PeerStats};
use cluster_quic::raw::{Gossip, gossip_inbox};
use cluster_quic::{
    Address, ClusterTransport, ConfigBuilder, Event, Identity, InProcessNetwork, Peer,
    RecordingSink,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::{LIMIT, dial_failed, down, event};

/// Its gossip is of type `G`, and its inbox holds `INBOX` messages.
pub struct Node<G = u64, const INBOX: usize = 4096> {
    pub transport: ClusterTransport,
    pub sink: Arc<RecordingSink>,
    pub events: Events,
    pub gossip: mpsc::Receiver<Gossip<G>>,
}

impl<G, const INBOX: usize> Deref for Node<G, INBOX> {
    type Target = ClusterTransport;

    fn deref(&self) -> &ClusterTransport {
        &self.transport
    }
}

impl<G: Serialize + DeserializeOwned + Send + 'static, const INBOX: usize> Node<G, INBOX> {
    pub fn start(transport: ClusterTransport) -> Self {
        let (inbox, gossip) = gossip_inbox(INBOX);
        let (sink, events) = (RecordingSink::new(), transport.events());
        transport.start(inbox, sink.clone()).unwrap();
        Self { transport, sink, events, gossip }
    }

    /// A node with a real socket.
    pub fn bind(config: ConfigBuilder, identity: &Identity) -> Self {
        Self::start(ClusterTransport::bind(config.build().unwrap(), identity).unwrap())
    }

    pub fn in_process(config: ConfigBuilder, net: &InProcessNetwork, host: &str) -> Self {
        let config = config.build().unwrap();
        Self::start(ClusterTransport::in_process(config, net, host).unwrap())
    }

    /// The handle for sending to another node.
    pub fn to(&self, other: &Self) -> Peer {
        self.peer(other.address()).unwrap()
    }

    /// Connects to another node, and returns the handle for it.
    pub async fn connect(&self, other: &Self) -> Peer {
        let peer = self.to(other);
        timeout(LIMIT, peer.connect()).await.expect("a connection").unwrap();
        peer
    }

    /// The numbers of all tells received from another node, in their order.
    pub fn numbers(&self, from: &Self) -> Vec<u64> {
        let records = self.sink.records();
        let theirs = records.iter().filter(|(peer, _)| peer == from.address());
        theirs.map(|(_, tell)| u64::from_le_bytes(*tell.payload.first_chunk().unwrap())).collect()
    }

    /// Waits for the first event for which `pick` returns a value.
    pub async fn event<T>(&mut self, pick: impl FnMut(&Event) -> Option<T>) -> T {
        event(&mut self.events, pick).await
    }

    /// Waits until a connection ends, and returns the reason.
    pub async fn down(&mut self) -> AssociationError {
        self.event(down).await
    }

    /// Waits until a dial fails, and returns the reason.
    pub async fn refused(&mut self) -> AssociationError {
        self.event(dial_failed).await
    }

    /// The events that have come so far.
    pub async fn events_so_far(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        while let Ok(Some(event)) = timeout(Duration::ZERO, self.events.recv()).await {
            events.push(event);
        }
        events
    }

    pub fn stats_of(&self, other: &Address) -> PeerStats {
        self.peer_stats(other).unwrap()
    }

    /// Checks that `from`'s tells numbered 0..n have arrived, once and in order per target.
    pub fn check_received(&self, from: &Address, n: u64) {
        let records = self.sink.records();
        let ours: Vec<_> = records.iter().filter(|(peer, _)| peer == from).collect();
        assert_eq!(ours.len() as u64, n, "received from {from}");
        let mut last = HashMap::new();
        for (_, tell) in ours {
            let number = u64::from_le_bytes(*tell.payload.first_chunk().unwrap());
            let before = last.insert(tell.target_path.clone(), number);
            assert!(before.is_none_or(|before| before < number), "{before:?} before {number}");
        }
    }

    /// Checks that all `n` tells to `to` were acknowledged, and none is lost or pending.
    pub fn check_ledger(&self, to: &Address, n: u64) {
        let stats = self.stats_of(to);
        assert!(stats.is_balanced(), "{stats:?}");
        let tells = stats.tells();
        assert_eq!(tells.accepted_frames, n);
        assert_eq!(tells.acknowledged_frames, n);
        assert_eq!((tells.pending_frames(), tells.lost_in_all().frames), (0, 0));
    }
}
