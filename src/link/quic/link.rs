//! Makes a [`Link`] of a QUIC connection, and lanes of its streams.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use quinn::{
    Connection, ConnectionError, ReadError, RecvStream, SendStream, StoppedError, VarInt,
    WriteError,
};
use rustls::pki_types::CertificateDer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Common;
use super::congestion::{acknowledged, lift_window, timestamps};
use super::settings::streams;
use super::timestamps::{Exchange, Timestamps};
use super::two_way::{QuicReceiveHalf, QuicSendHalf, halves};
use crate::address::Address;
use crate::error::AssociationError;
use crate::identity::{Certificate, CertificateFailure, ShownBy, classify, verify_peer_name};
use crate::lane::Lane;
use crate::link::{Echo, LaneReader, LaneWriter, Link, from_wire, to_wire};
use crate::stats::{ConnectionInfo, LinkStats};
use crate::wire::frame::{CHUNK, PIECE};

#[cfg(test)]
mod tests;

/// A smaller piece counts as this many bytes, because it keeps a larger block in memory, and quinn keeps a
/// record of it.
const SMALL_PIECE: usize = 1024;

/// Small pieces are counted together, in groups of at least this many bytes, because counting each tell takes
/// too much processor time.
const COUNTED_TOGETHER: usize = 16 * 1024;

/// How long a peer that stops a lane may take to close the connection as well.
const STOPPED_GRACE: Duration = Duration::from_secs(1);

/// How long a peer that resets a lane may take to close the connection as well. The peer may first say goodbye
/// over a path that loses packets, and that takes longer.
const RESET_GRACE: Duration = Duration::from_secs(5);

/// How many received pieces one read returns at most. Many at a time are cheaper, because each read locks the
/// connection once. A lane has room for [`IDLE_BATCH`] pieces until it is busy for the first time, because most
/// lanes are idle.
pub(crate) const READ_BATCH: usize = 32;
const IDLE_BATCH: usize = 2;

/// The error code for the TLS alert `no_application_protocol` (RFC 7301): the peer speaks another wire version.
const NO_APPLICATION_PROTOCOL: u64 = 0x178;

/// QUIC's error code for a connection that the other side's application closed during the handshake.
const APPLICATION_ERROR: u64 = 0x0c;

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
    closing: Closing,
}

/// Why this node has closed a connection. quinn only says that it has.
#[derive(Clone, Default)]
pub(super) struct Closing(Arc<OnceLock<AssociationError>>);

impl Closing {
    pub(super) fn error(&self, error: &ConnectionError) -> AssociationError {
        match (error, self.0.get()) {
            (ConnectionError::LocallyClosed, Some(reason)) => reason.clone(),
            _ => connection_error(error),
        }
    }
}

impl QuicLink {
    pub(super) fn new(
        connection: Connection,
        common: Arc<Common>,
        made: u64,
        peer: ShownBy,
    ) -> Self {
        // The peer's controller may need them even if ours does not.
        let timestamps = timestamps(connection.congestion_state())
            .unwrap_or_else(|| Arc::new(Timestamps::new(tokio::time::Instant::now().into_std())));
        let timestamps = Exchange::start(connection.clone(), timestamps);
        let since = common.config.wall_clock.now();
        let closing = Closing::default();
        Self { connection, common, made, peer, since, _timestamps: timestamps, closing }
    }

    /// The certificate chain that the peer showed, with the peer's own certificate first. Empty if it showed
    /// none.
    fn chain(&self) -> Vec<CertificateDer<'static>> {
        let identity = self.connection.peer_identity();
        let chain = identity.and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
        chain.map_or_else(Vec::new, |chain| *chain)
    }
}

impl Link for QuicLink {
    type Writer = QuicWriter;
    type Reader = QuicReader;
    type SendHalf = QuicSendHalf;
    type ReceiveHalf = QuicReceiveHalf;

    async fn open_lane(&self, lane: Lane) -> Result<QuicWriter, AssociationError> {
        let few = "the peer permits fewer streams than this node has lanes";
        // After a shorter silence the connection goes on.
        let limit = self.common.config.idle_timeout;
        let stream = timeout(limit, self.connection.open_uni()).await;
        let stream = stream.map_err(|_| AssociationError::Protocol(few.into()))?;
        let stream = stream.map_err(|e| self.closing.error(&e))?;
        // Set it before the first write, because a later change takes effect late.
        let _ = stream.set_priority(lane.priority());
        let room = Arc::new(Semaphore::new(self.common.config.lane_in_quic() as usize));
        Ok(QuicWriter { link: self.clone(), stream, room, uncounted: 0, finished: false })
    }

    async fn accept_lane(&self) -> Result<QuicReader, AssociationError> {
        let stream = self.connection.accept_uni().await.map_err(|e| self.closing.error(&e))?;
        let batch = vec![Bytes::new(); IDLE_BATCH];
        Ok(QuicReader { link: self.clone(), stream, batch, reset: None })
    }

    async fn open_two_way(&self) -> Result<(QuicSendHalf, QuicReceiveHalf), AssociationError> {
        let streams = self.connection.open_bi().await.map_err(|e| self.closing.error(&e))?;
        Ok(halves(streams, &self.closing))
    }

    async fn accept_two_way(&self) -> Result<(QuicSendHalf, QuicReceiveHalf), AssociationError> {
        let streams = self.connection.accept_bi().await.map_err(|e| self.closing.error(&e))?;
        Ok(halves(streams, &self.closing))
    }

    fn permit_two_way(&self, streams: u32) {
        // quinn keeps back up to an eighth of the permits that have become free.
        let streams = streams + streams / 7;
        self.connection.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
    }

    fn close(&self, reason: &AssociationError) {
        if self.connection.close_reason().is_some() {
            // quinn would forget why it has ended.
            return;
        }
        let _ = self.closing.0.set(reason.clone());
        let (code, text) = to_wire(reason);
        lift_window(self.connection.congestion_state());
        self.connection.close(VarInt::from_u32(code), text.as_bytes());
    }

    async fn closed(&self) -> AssociationError {
        self.closing.error(&self.connection.closed().await)
    }

    fn may_claim(&self, address: &Address) -> Result<(), AssociationError> {
        verify_peer_name(&self.chain(), address.host())
            .map_err(|e| AssociationError::Claim(e.to_string()))
    }

    fn admit(&self, lanes: u8) {
        // No limit for all lanes together, as in `transport_config`.
        self.connection.set_receive_window(VarInt::MAX);
        // One for the first call. quinn allocates memory for each permitted stream, and most peers make no calls.
        self.permit_two_way(1);
        if lanes > self.common.config.tell_lanes {
            self.connection.set_max_concurrent_uni_streams(VarInt::from_u32(streams(lanes)));
        }
    }

    fn is_current(&self) -> bool {
        self.made == self.common.present.number()
    }

    fn certificate(&self) -> Option<Certificate> {
        self.common.present.identity().read(&self.chain(), self.peer)
    }

    fn is_trusted(&self) -> Result<(), CertificateFailure> {
        self.common.present.identity().vouches_for(&self.chain(), self.peer, self.since)
    }

    fn stats(&self) -> LinkStats {
        let path = self.connection.stats().path;
        LinkStats {
            rtt: path.rtt,
            congestion_window: path.cwnd,
            mtu: path.current_mtu,
            lost_packets: path.lost_packets,
            sent_packets: path.sent_packets,
        }
    }

    fn info(&self) -> ConnectionInfo {
        let data = self.connection.handshake_data();
        let protocol = data.and_then(|any| any.downcast::<HandshakeData>().ok()?.protocol);
        let chain = self.chain();
        ConnectionInfo {
            remote: Some(canonical(self.connection.remote_address())),
            certificates: chain.iter().map(|certificate| certificate.to_vec()).collect(),
            protocol: String::from_utf8_lossy(&protocol.unwrap_or_default()).into_owned(),
            ..ConnectionInfo::default()
        }
    }

    fn echo(&self) -> Echo {
        let stats = self.connection.stats();
        let frames = stats.frame_tx;
        // quinn sends the last two kinds to probe a silent path.
        let asked = frames.stream + frames.max_stream_data + frames.ping + frames.immediate_ack;
        let answered = acknowledged(self.connection.congestion_state());
        Echo { asked, answered, heard: stats.udp_rx.datagrams }
    }
}

pub(crate) struct QuicWriter {
    link: QuicLink,
    stream: SendStream,
    /// One permit for each byte of this lane that quinn may still take.
    room: Arc<Semaphore>,
    /// Bytes that quinn has, but for which no permits have been taken yet.
    uncounted: usize,
    finished: bool,
}

/// A piece that quinn holds, with the permits for itself and for the uncounted pieces before it.
///
/// quinn drops the pieces of a lane in order, each one when the peer's transport has acknowledged all of it.
/// That returns the permits. The peer's greeting and its control messages have no influence on this limit.
struct Counted {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl LaneWriter for QuicWriter {
    async fn write(&mut self, mut chunk: Bytes) -> Result<(), AssociationError> {
        while !chunk.is_empty() {
            let mut piece = chunk.split_to(if chunk.len() > PIECE { CHUNK } else { chunk.len() });
            self.uncounted += piece.len().max(SMALL_PIECE);
            if self.uncounted >= COUNTED_TOGETHER {
                let permits = std::mem::take(&mut self.uncounted) as u32;
                let room = Arc::clone(&self.room).acquire_many_owned(permits).await;
                let room = room.map_err(|e| AssociationError::Connection(e.to_string()))?;
                piece = Bytes::from_owner(Counted { bytes: piece, _room: room });
            }
            match self.stream.write_chunk(piece).await {
                Ok(()) => {}
                Err(WriteError::ConnectionLost(e)) => return Err(self.link.closing.error(&e)),
                // A peer may stop a lane only if it closes the connection too. The reason is then on its way.
                Err(WriteError::Stopped(_)) => {
                    // In a box, because every lane keeps room for what it may have to wait for.
                    let closed = Box::pin(timeout(STOPPED_GRACE, self.link.closed())).await;
                    let breach =
                        || AssociationError::Protocol("it stopped one of our lanes".into());
                    return Err(closed.unwrap_or_else(|_| breach()));
                }
                Err(e) => return Err(AssociationError::Connection(format!("writing a lane: {e}"))),
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), AssociationError> {
        self.finished = true;
        let _ = self.stream.finish();
        match self.stream.stopped().await {
            Ok(_) => Ok(()),
            Err(StoppedError::ConnectionLost(e)) => Err(self.link.closing.error(&e)),
            Err(e) => Err(AssociationError::Connection(e.to_string())),
        }
    }
}

impl Drop for QuicWriter {
    fn drop(&mut self) {
        if !self.finished {
            // Without this quinn would finish the stream, and the peer would take a cut-off frame for a regular
            // end.
            let _ = self.stream.reset(VarInt::from_u32(0));
        }
    }
}

pub(crate) struct QuicReader {
    link: QuicLink,
    stream: RecvStream,
    batch: Vec<Bytes>,
    /// The code with which the peer has reset the lane. quinn reports a reset once; a later read looks like the
    /// end of the stream.
    reset: Option<VarInt>,
}

impl Drop for QuicReader {
    fn drop(&mut self) {
        // quinn would keep what has arrived until the last stream of an ended connection is dropped.
        let _ = self.stream.stop(VarInt::from_u32(0));
    }
}

impl LaneReader for QuicReader {
    async fn read(&mut self, chunks: &mut Vec<Bytes>) -> Result<bool, AssociationError> {
        let read = match self.reset {
            None => self.stream.read_chunks(&mut self.batch).await,
            Some(code) => Err(ReadError::Reset(code)),
        };
        if let Err(ReadError::Reset(code)) = read {
            self.reset = Some(code);
        }
        let read = match read {
            Ok(read) => read,
            Err(ReadError::ConnectionLost(e)) => return Err(self.link.closing.error(&e)),
            // A peer may reset a lane only if it closes the connection too. The reason is then on its way.
            Err(ReadError::Reset(_)) => {
                let closed = Box::pin(timeout(RESET_GRACE, self.link.closed())).await;
                let breach = || AssociationError::Protocol("it reset one of its lanes".into());
                return Err(closed.unwrap_or_else(|_| breach()));
            }
            Err(other) => {
                return Err(AssociationError::Connection(format!("reading a lane: {other}")));
            }
        };
        let Some(n) = read else { return Ok(false) };
        chunks.extend(self.batch[..n].iter_mut().map(std::mem::take));
        if n == self.batch.len() && n < READ_BATCH {
            self.batch.resize(READ_BATCH, Bytes::new());
        }
        Ok(true)
    }
}

/// An IPv4 address as such. A socket for both families shows it as an IPv6 address.
pub(super) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Why the handshake of a connection that another node opened has failed.
pub(super) fn handshake_error(error: &ConnectionError) -> AssociationError {
    match error {
        // The dialler gave up, and QUIC cannot carry its reason this early (RFC 9000, section 10.2.3). Most
        // often both nodes have dialled, and the dialler keeps the other connection.
        ConnectionError::ConnectionClosed(close)
            if u64::from(close.error_code) == APPLICATION_ERROR =>
        {
            AssociationError::Superseded
        }
        // The first packet has other keys than a first packet has. So it belongs to a connection that an earlier
        // process had at this port.
        ConnectionError::TransportError(e) if e.reason == "authentication failed" => {
            AssociationError::Reset
        }
        other => connection_error(other),
    }
}

pub(super) fn connection_error(error: &ConnectionError) -> AssociationError {
    if let Some(failure) = classify(error) {
        return AssociationError::Certificate(failure);
    }
    let alpn = || AssociationError::Version("no protocol in common".into());
    match error {
        ConnectionError::ApplicationClosed(close) => {
            from_wire(close.error_code.into_inner(), &String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::TimedOut => AssociationError::TimedOut,
        ConnectionError::Reset => AssociationError::Reset,
        ConnectionError::VersionMismatch => AssociationError::Version("of QUIC itself".into()),
        ConnectionError::TransportError(e) if u64::from(e.code) == NO_APPLICATION_PROTOCOL => {
            alpn()
        }
        ConnectionError::ConnectionClosed(e)
            if u64::from(e.error_code) == NO_APPLICATION_PROTOCOL =>
        {
            alpn()
        }
        ConnectionError::LocallyClosed => {
            AssociationError::Connection("closed by this node".into())
        }
        other => AssociationError::Connection(crate::text::escape(&other.to_string())),
    }
}
