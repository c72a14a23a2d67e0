//! The form in which socket addresses are compared and shown.

use std::net::SocketAddr;

/// An IPv4 address as such. A socket for both families shows it as an IPv6 address.
pub(in crate::backend::quic) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
