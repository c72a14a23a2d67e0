//! A socket of a simulated network.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::{Instant, Sleep, sleep_until};

use super::inbox::{SendFault, SharedInbox};
use super::network::Network;

/// A socket of a simulated network.
pub struct Socket {
    network: Network,
    address: SocketAddr,
    inbox: SharedInbox,
}

impl Network {
    /// A socket at an address; a second one there takes the first one's place.
    pub fn socket(&self, address: SocketAddr) -> Arc<Socket> {
        Arc::new(Socket { network: self.clone(), address, inbox: self.bind(address) })
    }

    /// Opens spare sockets for the node that now has the socket at `owner`, for `bind_socket_with_spares`.
    pub fn spares(
        &self,
        owner: SocketAddr,
    ) -> impl Fn() -> io::Result<Arc<dyn AsyncUdpSocket>> + Send + Sync + use<> {
        let (network, inbox) = (self.clone(), self.inbox(owner));
        move || {
            let address = network.add_spare(owner, &inbox).ok_or(io::ErrorKind::AddrInUse)?;
            let spare = network.socket(address);
            spare.inbox.lock().paused_until = inbox.lock().paused_until;
            Ok(spare)
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.inbox.lock().abandon();
        self.network.release(self.address);
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Socket({})", self.address)
    }
}

/// Waits while the socket's send buffer is full, or its process stalls.
struct Writable(SharedInbox, Option<Pin<Box<Sleep>>>);

impl fmt::Debug for Writable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Writable")
    }
}

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self(inbox, timer) = self.get_mut();
        let mut inbox = inbox.lock();
        if let Some(until) = inbox.stalled_until() {
            return timer.insert(Box::pin(sleep_until(until))).as_mut().poll(cx).map(Ok);
        }
        if inbox.fault == Some(SendFault::Full) {
            inbox.blocked.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable(Arc::clone(&self.inbox), None))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        {
            let mut inbox = self.inbox.lock();
            if let Some(fault) = inbox.fault {
                inbox.failed += 1;
                return Err(fault.error());
            }
        }
        self.network.send(self.address, &self.inbox, transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inbox = self.inbox.lock();
        loop {
            let (now, stalled) = (Instant::now(), inbox.stalled_until());
            let mut received = 0;
            for (buffer, meta) in buffers.iter_mut().zip(metas.iter_mut()) {
                let due = inbox.packets.first_entry().filter(|first| first.key().0 <= now);
                let Some(due) = due.filter(|_| stalled.is_none()) else { break };
                let packet = due.remove();
                let len = packet.contents.len().min(buffer.len());
                buffer[..len].copy_from_slice(&packet.contents[..len]);
                *meta = RecvMeta {
                    addr: packet.from,
                    len,
                    stride: len,
                    ecn: packet.ecn,
                    ..RecvMeta::default()
                };
                received += 1;
            }
            if received > 0 {
                return Poll::Ready(Ok(received));
            }
            inbox.waker = Some(cx.waker().clone());
            let Some(&(at, _)) = inbox.packets.keys().next() else {
                return Poll::Pending;
            };
            let at = stalled.map_or(at, |until| until.max(at));
            let timer = inbox.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
            if timer.deadline() != at {
                timer.as_mut().reset(at);
            }
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        if self.network.has_offload() { 64 } else { 1 }
    }

    /// Path MTU discovery is off otherwise.
    fn may_fragment(&self) -> bool {
        false
    }
}
