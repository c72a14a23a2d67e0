//! Opens the UDP socket and chooses quinn's settings.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    AckFrequencyConfig, ConnectionId, EndpointConfig, IdleTimeout, MtuDiscoveryConfig,
    TransportConfig, VarInt,
};
use quinn_proto::{ConnectionIdGenerator, RandomConnectionIdGenerator};

use super::fillers;
use super::reset::ResetKey;
use crate::config::Config;
use crate::identity::Identity;
use crate::wire::flow::{INITIAL_WINDOW, MAX_EXTRA, WIDE_PREFIX};
use crate::wire::parts::MAX_PACKET;

/// Bytes of datagrams that quinn holds in each direction. If there are more, it drops the oldest.
const DATAGRAMS: usize = 1024;

/// The least value of `socket_buffer`.
const MIN_BUFFER: usize = 64 * 1024;

/// Opens and binds the node's UDP socket.
///
/// # Errors
/// The operating system's error.
pub fn open_socket(config: &Config) -> std::io::Result<UdpSocket> {
    let udp = bind_socket(config.bind, config.socket_buffer)?;
    let socket = socket2::SockRef::from(&udp);
    // Linux doubles the requested size for its own bookkeeping, and reports the doubled size.
    let overhead = if cfg!(any(target_os = "linux", target_os = "android")) { 2 } else { 1 };
    let granted = socket.recv_buffer_size()?.min(socket.send_buffer_size()?) / overhead;
    if granted < config.socket_buffer {
        tracing::info!(
            granted,
            wanted = config.socket_buffer,
            "the system limits UDP socket buffers (on Linux: net.core.rmem_max, wmem_max)"
        );
    }
    Ok(udp)
}

pub(super) fn bind_socket(address: SocketAddr, buffer: usize) -> std::io::Result<UdpSocket> {
    if matches!(address, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() && v6.scope_id() == 0)
    {
        let why = "a link-local address needs its zone, such as [fe80::1%2]:4400";
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, why));
    }
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, Some(socket2::Protocol::UDP))?;
    if address.is_ipv6() {
        // Makes `[::]` accept IPv4 too, on every system.
        let _ = socket.set_only_v6(false);
    }
    // Small buffers lose packets even on loopback. The system may grant less than requested.
    request_buffer(buffer, |size| socket.set_recv_buffer_size(size));
    request_buffer(buffer, |size| socket.set_send_buffer_size(size));
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Linux reduces a size that is too large. The BSDs refuse it, so this asks for less and less, and returns what was accepted.
fn request_buffer(wanted: usize, set: impl Fn(usize) -> std::io::Result<()>) -> Option<usize> {
    let sizes = std::iter::successors(Some(wanted), |size| Some(size / 8 * 7));
    sizes.take_while(|size| *size >= MIN_BUFFER).find(|size| set(*size).is_ok())
}

pub(super) fn transport_config(config: &Config) -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    // If the last packets of a message are lost, this node notices it only after the peer's acknowledgement
    // delay. quinn's default of 25 ms is too long for gossip in a local network.
    acks.max_ack_delay(Some(Duration::from_millis(5)));
    let mut transport = TransportConfig::default();
    transport
        // Not more than the lanes need, because quinn allocates memory for each permitted stream.
        .max_concurrent_uni_streams(VarInt::from_u32(streams(config.tell_lanes)))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        // For timestamps, which have 16 bytes at most.
        .datagram_receive_buffer_size(Some(DATAGRAMS))
        .datagram_send_buffer_size(DATAGRAMS)
        // quinn fixes this window in the handshake. It is so wide that only the flow stream limits a stream.
        .stream_receive_window(VarInt::from_u32(2 * MAX_EXTRA as u32))
        // The flow task widens it once the peer is admitted.
        .receive_window(VarInt::from_u32(streams(config.tell_lanes) * INITIAL_WINDOW as u32))
        // No limit for all streams together: tells would use it up and block gossip. Each lane's writer limits what
        // quinn holds of its lane.
        .send_window(u64::MAX)
        // Without fairness quinn first finishes a stream that it has begun to send, even if another one has a
        // higher priority.
        .send_fairness(true)
        .ack_frequency_config(Some(acks))
        // A packet counts as lost when it is late by a quarter of a round trip, as with TCP (RFC 8985), and not as soon as
        // three later ones have arrived, because some networks let packets overtake each other.
        .packet_threshold(u32::MAX)
        .time_threshold(1.25)
        // The first packet is repeated after a multiple of this time. quinn's default suits the internet, and a
        // cluster's network is faster.
        .initial_rtt(Duration::from_millis(50))
        // The failure detector enforces `idle_timeout`. QUIC's timer also runs while this node is paused, and from its last
        // packet, which may have come a keep-alive earlier.
        .max_idle_timeout(IdleTimeout::try_from(config.idle_timeout + config.keep_alive).ok())
        .keep_alive_interval(Some(config.keep_alive))
        .mtu_discovery_config(mtu_discovery(config.max_udp_payload));
    transport
}

/// A new initial destination connection id for a dial.
pub(super) fn initial_id() -> ConnectionId {
    let mut id = RandomConnectionIdGenerator::new(20).generate_cid();
    id[..WIDE_PREFIX.len()].copy_from_slice(WIDE_PREFIX);
    id
}

/// Replaces the windows in `parts` with QUIC's own flow control, for connections without a node and its flow stream.
pub fn use_quic_flow_control(parts: &mut super::Parts, config: &Config) {
    let transport = Arc::new(with_quic_flow_control(config));
    parts.server.transport_config(Arc::clone(&transport));
    parts.client.transport_config(transport);
}

pub(super) fn with_quic_flow_control(config: &Config) -> TransportConfig {
    let mut transport = transport_config(config);
    let window = VarInt::try_from(config.stream_window).unwrap_or(VarInt::MAX);
    transport.stream_receive_window(window).receive_window(VarInt::MAX);
    transport
}

/// Each packet restarts the keep-alive timers of both sides. The dialler's runs out a little earlier, or both would send one.
pub(super) fn diallers_keep_alive(config: &Config) -> Duration {
    config.keep_alive - config.keep_alive / 32
}

/// It searches again at once after a black hole, because a connection causes those [on purpose](super::large).
fn mtu_discovery(limit: u16) -> Option<MtuDiscoveryConfig> {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(limit).black_hole_cooldown(Duration::ZERO);
    Some(mtu)
}

/// Only for a connection that runs on the node's own sockets, which hold its plain packets to `max_udp_payload`.
pub(super) fn allow_large_packets(transport: &mut TransportConfig) {
    transport
        .mtu_discovery_config(mtu_discovery(MAX_PACKET))
        .datagram_receive_buffer_size(Some(fillers::RECEIVE_BUFFER))
        .datagram_send_buffer_size(fillers::SEND_BUFFER);
}

/// The tell lanes, control, gossip and the flow stream.
pub(super) fn streams(tell_lanes: u8) -> u32 {
    u32::from(tell_lanes) + 3
}

/// The key for stateless resets is derived from the node's private key, so a restarted process has the same one. It
/// answers packets of its predecessor's connections with stateless resets, and the peers learn of the restart within a
/// round trip.
///
/// quinn's own connection ids have 24 random bits. A member could collect most of them with their tokens, and reset other
/// members' connections.
pub(super) fn endpoint_config(config: &Config, identity: &Identity, port: u16) -> EndpointConfig {
    let reset = identity.derive_secret(&format!("stateless reset {port}"));
    let mut endpoint = EndpointConfig::new(Arc::new(ResetKey::new(&reset)));
    endpoint.cid_generator(move || Box::new(RandomConnectionIdGenerator::new(8)));
    // Cannot fail, because the configuration has checked the range.
    let _ = endpoint.max_udp_payload_size(config.max_udp_payload.max(1472));
    endpoint
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of the receive buffer and the send buffer that a UDP socket gets when it requests `wanted`
    /// bytes.
    fn granted(wanted: usize) -> [usize; 2] {
        let socket =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).unwrap();
        let _ = socket.set_recv_buffer_size(wanted);
        let _ = socket.set_send_buffer_size(wanted);
        [socket.recv_buffer_size().unwrap(), socket.send_buffer_size().unwrap()]
    }

    #[test]
    fn a_system_that_refuses_large_buffers_grants_nearly_its_limit() {
        let system = |limit| {
            move |size| {
                if size <= limit { Ok(()) } else { Err(std::io::ErrorKind::OutOfMemory.into()) }
            }
        };
        assert!(request_buffer(4 << 20, system(1_864_135)) > Some(1_600_000));
        assert_eq!(request_buffer(4 << 20, system(usize::MAX)), Some(4 << 20));
        assert_eq!(request_buffer(4 << 20, system(0)), None);
    }

    /// Packets that arrive while the receiving task does not run wait in the socket's buffer. If it is full
    /// they are lost.
    #[test]
    fn the_socket_holds_a_burst() {
        let config = Config::builder("sys").build().unwrap();
        let socket = open_socket(&config).unwrap();
        let buffers = socket2::SockRef::from(&socket);
        let has = [buffers.recv_buffer_size().unwrap(), buffers.send_buffer_size().unwrap()];
        // If a program requests too much, some systems grant their maximum, and others change nothing.
        let most = granted(1 << 30).map(|most| most.min(config.socket_buffer));
        assert!(has[0] >= most[0] && has[1] >= most[1], "{has:?} bytes where {most:?} are granted");
        // A packet takes more room than its own bytes, so send a quarter of what the buffer could hold.
        let burst = has[0] / 4 / 1400;
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..burst {
            sender.send_to(&[0x5a; 1400], socket.local_addr().unwrap()).unwrap();
        }
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let held = (0..).take_while(|_| socket.recv(&mut [0; 1400]).is_ok()).count();
        assert_eq!(held, burst);
    }
}
