//! Makes a [`BackendLink`] of a QUIC connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use rustls::pki_types::CertificateDer;

use super::bidi::QuicMonitor;
use super::closed_port;
use super::common::{Common, Handshakes};
use super::fillers;
use super::flow::{FlowTask, Receiver, Sender};
use super::lane::{Parent, QuicReader, QuicWriter, READ_BATCH};
use super::over_tcp::{carrier_of, ended};
use super::path::Path;
use super::settings::streams;
use super::socket::canonical;
use super::tcp::Tunnel;
use super::timestamps::{Exchange, PROBE};
use crate::backend::{
    BackendLink, DynLink, Echo, LocalPort, Probe, SendHalf, Sizes, StreamMonitor, Traffic,
};
use crate::error::AssociationError;
use crate::identity::{
    Certificate, CertificateFailure, CertificateProblem, Naming, PeerIdentity, ShownBy, Side,
    verify_peer_name,
};
use crate::node_state::memory::PeerMemory;
use crate::telemetry::event::Carrier;
use crate::telemetry::stats::{ConnectionInfo, LinkStats};
use crate::util::standby::time::timeout;
use crate::wire::address::Address;
use crate::wire::control::Greeting;
use crate::wire::lane::{Lane, MAX_TELL_LANES};

#[cfg(test)]
mod tests;

#[derive(Clone)]
pub(crate) struct QuicLink {
    pub(super) connection: Connection,
    common: Arc<Common>,
    /// The number of the identity with which the link was made.
    made: u64,
    /// Whether the peer dialled or accepted.
    peer: ShownBy,
    /// When the handshake was completed.
    since: SystemTime,
    _timestamps: Arc<Exchange>,
    streams: Arc<FlowTask>,
    /// `None` until it is authorized.
    identity: Option<Arc<PeerIdentity>>,
    /// The policy's count of changes when it last admitted the peer.
    admitted_by: Arc<AtomicU64>,
    path: Arc<Path>,
    carrier: Carrier,
    /// The peer's index in [`Common::handshakes`].
    bucket: u8,
}

impl QuicLink {
    pub(super) fn new(
        connection: Connection,
        (path, tunnel): (Arc<Path>, Option<Arc<Tunnel>>),
        common: Arc<Common>,
        made: u64,
        peer: ShownBy,
    ) -> Self {
        let ports = common.ports.upgrade().filter(|_| tunnel.is_none());
        let shared = ports.map(|ports| Arc::clone(&ports.timestamps)).unwrap_or_default();
        // The peer's controller may need them even if ours does not.
        let timestamps = Exchange::start(connection.clone(), Arc::clone(&path.timestamps), shared);
        let since = common.config.wall_clock.now();
        let streams = FlowTask::start(&connection, &common.config);
        let carrier = carrier_of(tunnel.as_deref());
        if let Some(tunnel) = tunnel {
            let (connection, closing) = (connection.clone(), streams.flow.closing.clone());
            streams
                .flow
                .spawn(async move { closing.close(&connection, &ended(Some(&tunnel)).await) });
        }
        Self {
            connection,
            carrier,
            common,
            made,
            peer,
            since,
            _timestamps: timestamps,
            streams,
            identity: None,
            admitted_by: Arc::new(AtomicU64::new(u64::MAX)),
            path,
            bucket: 0,
        }
    }

    /// Reads who the peer is, and closes the link unless the node's policy admits that peer.
    pub(super) fn authorize(mut self) -> Result<Self, AssociationError> {
        let certificate = self.chain().into_iter().next();
        self.bucket = certificate.as_ref().and_then(|der| der.last().copied()).unwrap_or(0);
        self.identity = certificate.map(PeerIdentity::read).map(Arc::new);
        self.apply_policy()?;
        if self.peer == ShownBy::Dialler {
            self.handshakes().count.fetch_add(1, Ordering::Relaxed);
            self.handshakes().changed.notify_waiters();
        }
        Ok(self)
    }

    /// Asks the node's policy, unless that has admitted the peer since its last change.
    fn apply_policy(&self) -> Result<(), AssociationError> {
        let (policy, changes) = self.common.present.policy();
        if self.admitted_by.load(Ordering::Relaxed) == changes {
            return Ok(());
        }
        let own = self.common.present.identity();
        let peer =
            self.identity.as_ref().ok_or_else(|| "the peer presented no certificate".to_owned());
        if let Err(detail) = peer.and_then(|peer| policy.admit(own.as_peer(), peer)) {
            let problem = CertificateProblem::NotAllowed;
            let error = CertificateFailure { by: Side::Us, problem, detail: Some(detail) }.into();
            self.close(&error);
            return Err(error);
        }
        self.admitted_by.store(changes, Ordering::Relaxed);
        Ok(())
    }

    fn handshakes(&self) -> &Handshakes {
        &self.common.handshakes[usize::from(self.bucket)]
    }

    fn error(&self, error: &ConnectionError) -> AssociationError {
        self.streams.flow.closing.error(error)
    }

    /// Makes the connection's window hold all lanes, and `bidi` streams that each side opens.
    fn expect_bidi(&self, bidi: u32) {
        self.streams.flow.expect_streams(streams(MAX_TELL_LANES) + 2 * bidi);
    }

    fn end_when_port_closes(&self, peer: Address) {
        let Parent { connection, closing } = self.parent();
        let (path, common) = (Arc::clone(&self.path), Arc::downgrade(&self.common));
        self.streams.flow.spawn(async move {
            if closed_port::wait(&connection, &path, &common, peer).await.is_some() {
                closing.close(&connection, &AssociationError::PortClosed);
            }
        });
    }

    fn parent(&self) -> Parent {
        Parent { connection: self.connection.clone(), closing: self.streams.flow.closing.clone() }
    }

    fn halves(&self, (send, receive): (SendStream, RecvStream)) -> (Sender, Receiver) {
        let receive = Receiver::new(&self.streams, receive);
        (Sender::new(&self.streams, send, Some(receive.shared())), receive)
    }

    /// The certificate chain that the peer showed, with the peer's own certificate first. Empty if it showed
    /// none.
    fn chain(&self) -> Vec<CertificateDer<'static>> {
        let identity = self.connection.peer_identity();
        let chain = identity.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
        chain.map_or_else(Vec::new, |chain| *chain)
    }
}

impl BackendLink for QuicLink {
    type Writer = QuicWriter;
    type Reader = QuicReader;
    type SendHalf = Sender;
    type ReceiveHalf = Receiver;

    async fn open_lane(&self, lane: Lane) -> Result<QuicWriter, AssociationError> {
        let few = "the peer permits fewer streams than this node has lanes";
        // After a shorter silence the connection goes on.
        let limit = self.common.config.idle_timeout;
        let stream = timeout(limit, self.connection.open_uni()).await;
        let stream = stream.map_err(|_| AssociationError::Protocol(few.into()))?;
        let stream = stream.map_err(|e| self.error(&e))?;
        let mut stream = Sender::new(&self.streams, stream, None);
        stream.set_traffic(Traffic::Lane(lane));
        let gossip_path = (lane == Lane::Gossip).then(|| Arc::clone(&self.path));
        Ok(QuicWriter { parent: self.parent(), stream, gossip_path })
    }

    async fn accept_lane(&self) -> Result<QuicReader, AssociationError> {
        loop {
            let stream = self.connection.accept_uni().await.map_err(|e| self.error(&e))?;
            if let Some(stream) = self.streams.flow.intercept(stream) {
                let stream = Receiver::new(&self.streams, stream);
                let batch = READ_BATCH * usize::from(self.common.config.max_udp_payload);
                return Ok(QuicReader { parent: self.parent(), stream, batch, begun: false });
            }
        }
    }

    async fn open_bidi(&self) -> Result<(Sender, Receiver), AssociationError> {
        let streams = self.connection.open_bi().await.map_err(|e| self.error(&e))?;
        // The responses count too. Each half of an open stream holds a reference.
        self.expect_bidi(Arc::strong_count(&self.streams).next_power_of_two() as u32);
        Ok(self.halves(streams))
    }

    async fn accept_bidi(&self) -> Result<(Sender, Receiver), AssociationError> {
        let streams = self.connection.accept_bi().await.map_err(|e| self.error(&e))?;
        Ok(self.halves(streams))
    }

    fn monitor(&self, send: &Sender, receive: &Receiver) -> Arc<dyn StreamMonitor> {
        Arc::new(QuicMonitor { outbound: send.shared(), inbound: receive.shared() })
    }

    fn permit_bidi(&self, streams: u32) {
        let streams = with_margin(streams);
        self.expect_bidi(streams);
        self.connection.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
    }

    async fn closed(&self) -> AssociationError {
        self.error(&self.connection.closed().await)
    }

    fn may_claim(&self, address: &Address) -> Result<(), AssociationError> {
        if self.common.config.policy.naming != Naming::Host {
            return Ok(());
        }
        verify_peer_name(&self.chain(), address.host())
            .map_err(|e| AssociationError::Claim(e.to_string()))
    }

    fn admit(&self, hello: &Greeting, memory: &Arc<PeerMemory>) {
        self.streams.flow.admit(&self.common.config, memory);
        if self.common.config.uses_large_packets() {
            let (path, flow) = (Arc::clone(&self.path), Arc::clone(&self.streams.flow));
            let task = fillers::run(self.connection.clone(), path, flow, self.common.ports.clone());
            self.streams.flow.spawn(task);
        }
        if self.carrier == Carrier::Udp {
            self.end_when_port_closes(hello.address.clone());
        }
        // One for the first call. quinn allocates memory for each permitted stream, and most peers make no calls.
        self.permit_bidi(1);
        if hello.lanes > self.common.config.tell_lanes {
            let streams = with_margin(streams(hello.lanes));
            self.connection.set_max_concurrent_uni_streams(VarInt::from_u32(streams));
        }
    }

    fn is_current(&self) -> bool {
        self.made == self.common.present.number()
    }

    fn certificate(&self) -> Option<Certificate> {
        self.common.present.identity().read(&self.chain(), self.peer)
    }

    fn identity(&self) -> Option<Arc<PeerIdentity>> {
        self.identity.clone()
    }

    fn is_trusted(&self) -> Result<(), CertificateFailure> {
        let vouched =
            self.common.present.identity().vouches_for(&self.chain(), self.peer, self.since);
        vouched.map_err(CertificateFailure::after_handshake)
    }

    fn info(&self) -> ConnectionInfo {
        let alpn = alpn(&self.connection);
        // The wire version, without its extensions.
        let protocol = alpn.split(|byte| *byte == b'+').next();
        let chain = self.chain();
        ConnectionInfo {
            remote: Some(canonical(self.connection.remote_address())),
            certificates: chain.iter().map(|certificate| certificate.to_vec()).collect(),
            protocol: String::from_utf8_lossy(protocol.unwrap_or_default()).into_owned(),
            ..ConnectionInfo::default()
        }
    }

    fn spare_port(&self) -> Option<LocalPort> {
        Some(self.path.port().spare()?.clone())
    }

    fn rejected_since(&self) -> Option<Instant> {
        self.path.rejected_since()
    }

    async fn activity(&self) {
        tokio::select! {
            biased;
            () = self.path.next_packet() => {}
            () = self.handshakes().changed.notified(), if self.peer == ShownBy::Acceptor => {}
        }
    }

    async fn rejection(&self) {
        self.path.rejection.notified().await;
    }
}

impl DynLink for QuicLink {
    fn close(&self, reason: &AssociationError) {
        self.streams.flow.closing.close(&self.connection, reason);
    }

    fn reauthorize(&self) {
        let _ = self.apply_policy();
    }

    fn stats(&self) -> LinkStats {
        let path = self.connection.stats().path;
        let (large_packets, mtu) = self.path.packet_size(|policy| policy.status());
        LinkStats {
            rtt: path.rtt,
            congestion_window: path.cwnd,
            mtu: mtu.min(path.current_mtu),
            large_packets,
            lost_packets: self.path.lost_packets(path.lost_packets),
            sent_packets: path.sent_packets,
            carrier: self.carrier,
            segmentation_offload: self.common.ports.upgrade().is_some_and(|p| p.has_offload()),
        }
    }

    fn is_backlogged(&self) -> bool {
        self.streams.flow.is_backlogged(|| self.connection.stats().path.cwnd)
    }

    fn peer_lacks_memory(&self) -> bool {
        self.streams.flow.is_credit_scarce()
    }

    #[cfg(feature = "simulation")]
    fn open_halves(&self) -> usize {
        // Each clone of the link holds both, and each open half only the first.
        Arc::strong_count(&self.streams) - Arc::strong_count(&self._timestamps)
    }

    fn echo(&self) -> Echo {
        let dialled = self.peer == ShownBy::Acceptor;
        let handshakes = if dialled { self.handshakes().count.load(Ordering::Relaxed) } else { 0 };
        let (stats, echo) = (self.connection.stats(), self.path.echo());
        let (lost_packets, lost_bytes) = (stats.path.lost_packets, stats.path.lost_bytes);
        let sizes = Sizes { lost_packets, lost_bytes, ..echo.sizes };
        let (heard, sent) = (stats.udp_rx.datagrams, stats.udp_tx.datagrams);
        Echo { heard, sent, handshakes, sizes, ..echo }
    }

    fn probe(&self, probe: Probe) {
        if probe == Probe::OtherPort
            && self.peer == ShownBy::Acceptor
            && self.carrier == Carrier::Udp
        {
            self.path.try_other_port(|avoid| self.common.ports.upgrade()?.spare(avoid));
        } else if probe != Probe::Ping {
            self.path.end_trial();
        }
        self.path.on_probe(probe);
        // Fails if the peer takes no datagrams. Then QUIC's own probes remain.
        let _ = self.connection.send_datagram(PROBE);
    }
}

/// The limit under which a peer can open so many `streams`. quinn announces no increase of an eighth or less.
fn with_margin(streams: u32) -> u32 {
    streams + streams / 7
}

fn alpn(connection: &Connection) -> Vec<u8> {
    let data = connection.handshake_data();
    data.and_then(|any| any.downcast::<HandshakeData>().ok()?.protocol).unwrap_or_default()
}
