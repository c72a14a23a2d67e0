//! The other side of the example conversation: QUIC and TLS, and for the rest the page's bytes.

use std::collections::HashMap;
use std::net::SocketAddr;

use cluster_quic::Identity;
use cluster_quic::simulation::unstable::Network;
use kit::ed25519::{Ca, Claims};
use kit::{HOST, LIMIT, raw};
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream};

use crate::notation::hex;

/// A socket that speaks QUIC with a certificate of the cluster's.
pub(crate) struct Peer {
    endpoint: Endpoint,
}

/// One connection, and its streams by the lane's name in the page.
pub(crate) struct Talk {
    connection: Connection,
    ours: HashMap<String, SendStream>,
    theirs: HashMap<String, RecvStream>,
}

impl Peer {
    /// At `address`, and the identity for a node beside it.
    pub(crate) fn new(network: &Network, address: SocketAddr) -> (Self, Identity) {
        let ca = Ca::new();
        let certificate = ca.issue(&Claims::default());
        let mut endpoint = raw::server(network, address, &ca, &certificate, raw::ALPN);
        endpoint.set_default_client_config(raw::client_config(
            &ca.pem,
            Some(&certificate),
            raw::ALPN,
        ));
        (Self { endpoint }, ca.identity())
    }

    pub(crate) async fn dial(&self, to: SocketAddr) -> Talk {
        Talk::new(within(self.endpoint.connect(to, HOST).unwrap()).await.unwrap()).await
    }

    pub(crate) async fn accept(&self) -> Talk {
        let incoming = within(self.endpoint.accept()).await.expect("a dial");
        assert!(incoming.orig_dst_cid().starts_with(b"cq1+flow"));
        Talk::new(within(incoming).await.unwrap()).await
    }
}

impl Talk {
    async fn new(connection: Connection) -> Self {
        let mut talk = Self { connection, ours: HashMap::new(), theirs: HashMap::new() };
        talk.write("flow", &[]).await;
        talk
    }

    /// Writes in one of our lanes, whose header is in its first bytes.
    pub(crate) async fn write(&mut self, lane: &str, bytes: &[u8]) {
        if !self.ours.contains_key(lane) {
            let stream = within(self.connection.open_uni()).await.unwrap();
            self.ours.insert(lane.into(), stream);
        }
        within(self.ours.get_mut(lane).unwrap().write_all(bytes)).await.unwrap();
    }

    /// Reads `expected` in one of the node's lanes: the next one that it opens, if it is a new one.
    pub(crate) async fn read(&mut self, lane: &str, expected: &[u8], place: &str) {
        while !self.theirs.contains_key(lane) {
            let stream = within(self.connection.accept_uni()).await.unwrap();
            let name = if stream.id().index() == 0 { "flow" } else { lane };
            self.theirs.insert(name.into(), stream);
        }
        let stream = self.theirs.get_mut(lane).unwrap();
        let mut bytes = vec![0; expected.len()];
        within(stream.read_exact(&mut bytes)).await.unwrap_or_else(|e| panic!("{place}: {e}"));
        assert_eq!(hex(&bytes), hex(expected), "{place}");
    }

    /// A lane of ours ends in order.
    pub(crate) fn finish(&mut self, lane: &str) {
        self.ours.get_mut(lane).unwrap().finish().unwrap();
    }

    /// A lane of the node's ends in order, with nothing more in it.
    pub(crate) async fn ends(&mut self, lane: &str) {
        let rest = within(self.theirs.get_mut(lane).unwrap().read_to_end(64)).await.unwrap();
        assert_eq!(hex(&rest), "", "{lane}");
    }

    /// What the node closes with.
    pub(crate) async fn closed(&self) -> u64 {
        match within(self.connection.closed()).await {
            ConnectionError::ApplicationClosed(close) => close.error_code.into_inner(),
            other => panic!("{other}"),
        }
    }
}

pub(crate) async fn within<T>(future: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(LIMIT, future).await.expect("in time")
}
