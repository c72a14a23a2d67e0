//! A node that keeps what it receives, numbered tells, and certificates.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster_quic::{
    AssociationError, CertificateProblem, ClusterTransport, ConfigBuilder, DevCa, DevCertOptions,
    DevCertificate, Event, Events, Gossip, Identity, InProcessNetwork, Peer, RecordingSink,
    RemoteTell, Side, gossip_inbox,
};
use kit::{LIMIT, event};
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(crate) const HOST: &str = "127.0.0.1";

pub(crate) const DAY: Duration = Duration::from_secs(86_400);

pub(crate) struct Node {
    pub(crate) transport: ClusterTransport,
    pub(crate) sink: Arc<RecordingSink>,
    pub(crate) events: Events,
    pub(crate) gossip: mpsc::Receiver<Gossip<u64>>,
}

impl Deref for Node {
    type Target = ClusterTransport;

    fn deref(&self) -> &ClusterTransport {
        &self.transport
    }
}

impl Node {
    pub(crate) fn start(transport: ClusterTransport) -> Self {
        let (inbox, gossip) = gossip_inbox(4096);
        let (sink, events) = (RecordingSink::new(), transport.events());
        transport.start(inbox, sink.clone()).unwrap();
        Self { transport, sink, events, gossip }
    }

    /// A node with a real socket.
    pub(crate) fn bind(config: ConfigBuilder, identity: &Identity) -> Self {
        Self::start(ClusterTransport::bind(config.build().unwrap(), identity).unwrap())
    }

    pub(crate) fn in_process(config: ConfigBuilder, net: &InProcessNetwork, host: &str) -> Self {
        let config = config.build().unwrap();
        Self::start(ClusterTransport::in_process(config, net, host).unwrap())
    }

    /// The handle for sending to another node.
    pub(crate) fn to(&self, other: &Self) -> Peer {
        self.peer(other.address()).unwrap()
    }

    /// Connects to another node, and returns the handle for it.
    pub(crate) async fn connect(&self, other: &Self) -> Peer {
        let peer = self.to(other);
        timeout(LIMIT, peer.connect()).await.expect("a connection").unwrap();
        peer
    }

    /// The numbers of all tells received from another node, in their order.
    pub(crate) fn numbers(&self, from: &Self) -> Vec<u64> {
        let records = self.sink.records();
        let theirs = records.iter().filter(|(peer, _)| peer == from.address());
        theirs.map(|(_, tell)| u64::from_le_bytes(*tell.payload.first_chunk().unwrap())).collect()
    }

    /// Waits for the first event for which `pick` returns a value.
    pub(crate) async fn event<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> T {
        event(&mut self.events, pick).await
    }

    /// Waits until a connection ends, and returns the reason.
    pub(crate) async fn down(&mut self) -> AssociationError {
        self.event(down).await
    }

    /// Waits until a dial fails, and returns the reason.
    pub(crate) async fn refused(&mut self) -> AssociationError {
        self.event(|event| match event {
            Event::DialFailed { error, .. } => Some(error.clone()),
            _ => None,
        })
        .await
    }

    /// The events that have come so far.
    pub(crate) async fn events_so_far(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        while let Ok(Some(event)) = timeout(Duration::ZERO, self.events.recv()).await {
            events.push(event);
        }
        events
    }
}

/// Why a connection has ended, if the event is about that.
pub(crate) fn down(event: &Event) -> Option<AssociationError> {
    match event {
        Event::PeerDown { reason, .. } => Some(reason.clone()),
        _ => None,
    }
}

/// A tell with a number. All have the same target, so they arrive in order.
pub(crate) fn tell(n: u64) -> RemoteTell {
    RemoteTell::new("/user/target", "number", n.to_le_bytes())
}

/// What is wrong with a certificate, as `by` has found.
#[track_caller]
pub(crate) fn problem(error: &AssociationError, by: Side) -> CertificateProblem {
    match error {
        AssociationError::Certificate(failure) => {
            assert_eq!(failure.by, by, "{failure}");
            failure.problem.clone()
        }
        other => panic!("{other}"),
    }
}

/// A certificate that is valid from now on.
pub(crate) fn issue(ca: &DevCa, life: Duration) -> DevCertificate {
    let now = SystemTime::now();
    let options =
        DevCertOptions { not_before: now, not_after: now + life, ..DevCertOptions::default() };
    ca.issue_with(&[HOST], &options).unwrap()
}

/// An identity with a certificate of `ca`, which trusts all of `trusted`.
pub(crate) fn identity(ca: &DevCa, trusted: &[&DevCa], life: Duration) -> Identity {
    let issued = issue(ca, life);
    let bundle: String = trusted.iter().map(|ca| ca.certificate()).collect();
    Identity::from_pem(issued.chain.as_bytes(), issued.key.as_bytes(), bundle.as_bytes()).unwrap()
}
