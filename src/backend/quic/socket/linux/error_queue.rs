//! Reads the ICMP messages that Linux queues for a socket with `IP_RECVERR`.
//!
//! A probe from a connected socket would need no such option. But a host sends only six of these messages at once and then one
//! a second, and the connection's own packets use those up.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use futures_util::future::select_all;
use nix::libc::{ECONNREFUSED, ENOBUFS};
use nix::sys::socket::ControlMessageOwned::{Ipv4RecvErr, Ipv6RecvErr};
use nix::sys::socket::{MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use crate::backend::quic::socket::rejections::{LONG_HEADER_BYTES, Rejections};
use crate::util::tasks::BoxFuture;

/// Enough for the error, and for the control messages that quinn asks for.
const CONTROL_BYTES: usize = 512;

/// How many messages are read at a time, so that a flood of them holds up nothing.
const MAX_READS: usize = 256;

/// How often a send is tried that fails each time. Then the error is its own.
const SEND_ATTEMPTS: usize = 3;

/// A socket for both IP versions needs both options. Without them a closed port is merely noticed later.
pub(super) fn enable(socket: &UdpSocket) {
    let _ = setsockopt(socket, sockopt::Ipv4RecvErr, &true);
    let _ = setsockopt(socket, sockopt::Ipv6RecvErr, &true);
}

/// Waits until one of the `sockets` has a message.
pub(super) fn any_filled<'a>(
    sockets: impl Iterator<Item = &'a Arc<UdpSocket>>,
) -> BoxFuture<'static, io::Result<()>> {
    let filled =
        |socket: Arc<UdpSocket>| Box::pin(async move { socket.ready(Interest::ERROR).await });
    let first = select_all(sockets.cloned().map(filled));
    Box::pin(async { first.await.0.map(drop) })
}

/// Makes an `attempt` to send. While a message is queued, Linux fails the next send with its error, whatever the destination.
pub(super) fn send(
    socket: &UdpSocket,
    rejections: &Rejections,
    attempt: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    for _ in 1..SEND_ATTEMPTS {
        match attempt() {
            // The interface's queue has dropped the packet, which only a socket with this option is told.
            Err(error) if error.raw_os_error() == Some(ENOBUFS) => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                drop(read(socket, rejections))
            }
            sent => return sent,
        }
    }
    attempt()
}

/// Reports the queued messages. Fails with `WouldBlock` once there are no more.
pub(super) fn read(socket: &UdpSocket, rejections: &Rejections) -> io::Result<()> {
    let (mut quoted, mut control) = ([0; LONG_HEADER_BYTES], vec![0; CONTROL_BYTES]);
    for _ in 0..MAX_READS {
        let mut buffers = [IoSliceMut::new(&mut quoted)];
        let message =
            recvmsg(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::MSG_ERRQUEUE);
        // After any other error the caller would try again for ever.
        let message = message.map_err(|_| io::ErrorKind::WouldBlock)?;
        let is_port_unreachable = message.cmsgs().into_iter().flatten().any(|control| {
            matches!(control, Ipv4RecvErr(error, _) | Ipv6RecvErr(error, _) if error.ee_errno == ECONNREFUSED as u32)
        });
        let len = message.bytes;
        if is_port_unreachable && let Some(to) = message.address.and_then(to_std) {
            rejections.on_port_unreachable(socket.local_addr()?.port(), to, &quoted[..len]);
        }
    }
    Ok(())
}

fn to_std(address: SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::V4((*v4).into()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::V6((*v6).into())))
}
