//! The victim, its healthy peer, and the hostile one's means.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use cluster_quic::raw::gossip_inbox;
use cluster_quic::{ClusterTransport, Config, DevCa, Event, RecordingSink, RemoteTell};
pub(crate) use kit::HOST;
use kit::raw::{self, ALPN, client_config};
pub(crate) use kit::raw::{Hello, Link, TELL, encode, framed};
use kit::{LIMIT, event, incoming_refused};
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream};
use serde::{Deserialize, Serialize};

pub(crate) const CONTROL: u8 = 0;
pub(crate) const GOSSIP: u8 = 1;

/// The victim's gossip: of a kind that a frame can do harm with.
#[derive(Serialize, Deserialize)]
enum Talk {
    Text(String),
    Nested(Vec<Talk>),
    Units(Vec<()>),
}

/// A node, a healthy peer of it, and a hostile one.
pub(crate) struct Victim {
    pub(crate) ca: DevCa,
    pub(crate) node: ClusterTransport,
    pub(crate) events: Events,
    pub(crate) sink: Arc<RecordingSink>,
    pub(crate) healthy: ClusterTransport,
    /// The hostile member's socket, with a certificate of the cluster's CA.
    pub(crate) endpoint: Endpoint,
    /// Dropped, they would tell the victim to stop its control lanes.
    pub(crate) answers: Vec<RecvStream>,
}

impl Victim {
    pub(crate) async fn new() -> Self {
        Self::with_dial_timeout(Duration::from_secs(5)).await
    }

    pub(crate) async fn with_dial_timeout(limit: Duration) -> Self {
        let ca = DevCa::new("hostile").unwrap();
        let identity = ca.identity(&[HOST]).unwrap();
        let config = || Config::builder("test").dial_timeout(limit).build().unwrap();
        let node = ClusterTransport::bind(config(), &identity).unwrap();
        let healthy = ClusterTransport::bind(config(), &identity).unwrap();
        let sink = RecordingSink::new();
        let events = node.events();
        node.start(gossip_inbox::<Talk>(16).0, sink.clone()).unwrap();
        healthy.start(gossip_inbox::<String>(16).0, RecordingSink::new()).unwrap();
        let (endpoint, answers) = (client(&ca, true), Vec::new());
        let victim = Self { ca, node, events, sink, healthy, endpoint, answers };
        victim.healthy_works().await;
        victim
    }

    /// The healthy peer's association is the first one still, and carries tells.
    pub(crate) async fn healthy_works(&self) {
        let to = self.node.address();
        self.healthy.tell(to, tell("/user/healthy")).unwrap();
        self.healthy.flush(to).await.unwrap();
        assert_eq!(self.healthy.peer_stats(to).unwrap().associations, 1);
    }

    pub(crate) fn has_received(&self, target_path: &str) -> bool {
        self.sink.records().iter().any(|(_, tell)| tell.target_path == target_path)
    }

    /// A raw connection with a certificate of the cluster's CA.
    pub(crate) async fn connect(&self) -> Link {
        Link::new(self.endpoint.connect(self.socket_address(), HOST).unwrap().await.unwrap())
    }

    pub(crate) fn socket_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.node.address().port()).into()
    }

    /// A connection that has greeted as `hello` says.
    pub(crate) async fn greet(&self, hello: &Hello) -> Link {
        let connection = self.connect().await;
        // Open for as long as the connection, which a finished control lane would end.
        let greeting = open(&connection, CONTROL, &control(&self.addressed(hello))).await;
        let until_closed = connection.clone();
        tokio::spawn(async move {
            until_closed.closed().await;
            drop(greeting);
        });
        connection
    }

    /// The greeting with the victim's address, unless it has another.
    pub(crate) fn addressed(&self, hello: &Hello) -> Hello {
        let to =
            if hello.to.is_empty() { self.node.address().to_string() } else { hello.to.clone() };
        Hello { to, ..hello.clone() }
    }

    /// A connection that was accepted.
    pub(crate) async fn accepted(&mut self, hello: &Hello) -> Link {
        let connection = self.greet(hello).await;
        let answer = connection.accept_uni().await.expect("the answer to a good greeting");
        self.answers.push(answer);
        let up = |event: &Event| match event {
            Event::PeerUp { peer, .. } if peer.to_string() == hello.address => Some(()),
            _ => None,
        };
        event(&mut self.events, up).await;
        connection
    }

    /// Why the association with this peer ended.
    pub(crate) async fn down(&mut self, address: &str) -> AssociationError {
        let down = |event: &Event| match event {
            Event::PeerDown { peer, reason } if peer.to_string() == address => Some(reason.clone()),
            _ => None,
        };
        event(&mut self.events, down).await
    }

    /// In which lane a frame from this peer was refused, and why.
    pub(crate) async fn refused_frame(&mut self, address: &str) -> String {
        let refused = |event: &Event| match event {
            Event::FrameRefused { peer, lane, error } if peer.to_string() == address => {
                Some(format!("{lane} lane: {error}"))
            }
            _ => None,
        };
        event(&mut self.events, refused).await
    }

    pub(crate) async fn refused(&mut self) -> AssociationError {
        event(&mut self.events, incoming_refused).await
    }
}

/// An endpoint without a certificate.
pub(crate) fn outsider(ca: &DevCa) -> Endpoint {
    client(ca, false)
}

fn client(ca: &DevCa, member: bool) -> Endpoint {
    let certificate = member.then(|| ca.issue(&[HOST]).unwrap().into());
    let mut endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    endpoint.set_default_client_config(client_config(ca.certificate(), certificate.as_ref(), ALPN));
    endpoint
}

pub(crate) fn hello(port: u16) -> Hello {
    Hello::new("test", format!("akka.quic://test@{HOST}:{port}"), "")
}

/// `Control::Hello`, framed.
pub(crate) fn control(hello: &Hello) -> Vec<u8> {
    framed(&encode((0_u32, hello)))
}

pub(crate) fn tell(target: &str) -> RemoteTell {
    RemoteTell::new(target, "", [1])
}

/// [`open`], for good.
pub(crate) async fn send(connection: &Connection, lane: u8, bytes: &[u8]) {
    std::mem::forget(open(connection, lane, bytes).await);
}

/// Opens a stream for a lane and writes `bytes` behind its header.
pub(crate) async fn open(connection: &Connection, lane: u8, bytes: &[u8]) -> SendStream {
    let mut stream = connection.open_uni().await.unwrap();
    // The victim may have closed already: what it says then is what counts.
    let _ = stream.write_all(&raw::stream(lane, bytes)).await;
    stream
}

/// The code that the victim closes with, and how long that took.
pub(crate) async fn closed(connection: &Connection) -> (u64, Duration) {
    let begin = Instant::now();
    let closed = tokio::time::timeout(LIMIT, connection.closed());
    match closed.await.expect("the victim closes") {
        ConnectionError::ApplicationClosed(close) => {
            (close.error_code.into_inner(), begin.elapsed())
        }
        other => panic!("{other}"),
    }
}

pub(crate) const WAITED_TOO_LONG: u64 = 4;
pub(crate) const PROTOCOL: u64 = 5;
pub(crate) const VERSION: u64 = 6;
pub(crate) const CLUSTER: u64 = 7;
pub(crate) const CLAIM: u64 = 8;
pub(crate) const STALE: u64 = 9;
