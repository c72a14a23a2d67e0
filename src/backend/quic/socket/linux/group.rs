//! The sockets that share one UDP port.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use quinn::udp::UdpSocketState;
use socket2::{Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tokio::runtime::Handle;

use super::error_queue;

/// The limit of file descriptors for one port. There are more than three only if replaced sockets had unread packets.
const MAX_SOCKETS: usize = 8;

/// The newest socket sends, and all are read.
///
/// Linux delivers to the newest socket of IPv4 and to the oldest of IPv6. Only those in between are closed, so that no
/// packet arrives at a socket while it closes.
#[derive(Debug)]
pub(super) struct Group {
    first: Arc<UdpSocket>,
    /// Oldest first.
    later: Vec<Arc<UdpSocket>>,
    runtime: Handle,
}

impl Group {
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let first = Arc::new(UdpSocket::from_std(socket)?);
        error_queue::enable(&first);
        Ok(Self { first, later: Vec::new(), runtime: Handle::current() })
    }

    pub(super) fn sender(&self) -> &Arc<UdpSocket> {
        self.later.last().unwrap_or(&self.first)
    }

    pub(super) fn receivers(&self) -> impl Iterator<Item = &Arc<UdpSocket>> {
        std::iter::once(&self.first).chain(&self.later)
    }

    /// Adds a socket with an empty send buffer. After an error the sender is the same as before.
    pub(super) fn replace_sender(&mut self) -> io::Result<()> {
        // First, so that a process at its limit of file descriptors can use the freed one.
        self.close_replaced();
        let socket = self.open()?;
        self.bind(&socket)?;
        let _runtime = self.runtime.enter();
        self.later.push(Arc::new(UdpSocket::from_std(socket.into())?));
        error_queue::enable(self.sender());
        Ok(())
    }

    /// Gives the sender a new registration with tokio, which forgets its readiness.
    pub(super) fn register_sender_again(&mut self) -> io::Result<()> {
        let _runtime = self.runtime.enter();
        let sender = self.later.last_mut().unwrap_or(&mut self.first);
        *sender = Arc::new(UdpSocket::from_std(SockRef::from(&*sender).try_clone()?.into())?);
        Ok(())
    }

    /// Packets that a closed socket has sent still leave if their host answers.
    fn close_replaced(&mut self) {
        let Some(sender) = self.later.pop() else { return };
        self.later.retain(|socket| SockRef::from(socket).peek_sender().is_ok());
        // Besides these there are the first socket, the sender and its successor.
        self.later.truncate(MAX_SOCKETS - 3);
        self.later.push(sender);
    }

    /// Opens a socket with the options of the first one.
    fn open(&self) -> io::Result<Socket> {
        let first = SockRef::from(&self.first);
        let local = first.local_addr()?;
        let socket = Socket::new(local.domain(), Type::DGRAM, Some(Protocol::UDP))?;
        if local.is_ipv6() {
            socket.set_only_v6(first.only_v6()?)?;
        }
        // Linux reports twice the size that was set.
        socket.set_recv_buffer_size(first.recv_buffer_size()? / 2)?;
        socket.set_send_buffer_size(first.send_buffer_size()? / 2)?;
        UdpSocketState::new((&socket).into())?;
        Ok(socket)
    }

    /// Sets `SO_REUSEPORT` only for the time of the call, so that others still cannot bind the port. Even in that time,
    /// Linux admits only sockets of the same user that ask to share, which a starting node does not.
    fn bind(&self, socket: &Socket) -> io::Result<()> {
        let local = self.first.local_addr()?.into();
        match socket.bind(&local) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
            Ok(()) => return Err(io::Error::other("the thread is in another network namespace")),
        }
        let share = |on| {
            let mut all = self.receivers().map(SockRef::from).chain([socket.into()]);
            all.try_for_each(|socket| socket.set_reuse_port(on))
        };
        let bound = share(true).and_then(|()| socket.bind(&local));
        share(false).and(bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> Group {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        Group::new(socket).unwrap()
    }

    #[tokio::test]
    async fn sockets_with_unread_packets_stay_open_up_to_the_limit() {
        let mut group = group();
        let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for sockets in 2..2 * MAX_SOCKETS {
            group.replace_sender().unwrap();
            assert_eq!(group.receivers().count(), sockets.min(MAX_SOCKETS));
            peer.send_to(b"unread", group.first.local_addr().unwrap()).await.unwrap();
            let limit = std::time::Duration::from_secs(10);
            tokio::time::timeout(limit, group.sender().readable()).await.unwrap().unwrap();
        }
        for socket in &group.later {
            assert_eq!(socket.try_recv(&mut [0; 16]).unwrap(), 6);
        }
        group.replace_sender().unwrap();
        assert_eq!(group.receivers().count(), 3);
    }
}
