//! A socket of a simulated network.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::{Instant, Sleep, sleep_until};

use super::network::Network;
use super::pipe::Stalls;
use crate::util::sync::Mutex;

/// A datagram on its way.
pub(super) struct Packet {
    pub(super) from: SocketAddr,
    pub(super) contents: Vec<u8>,
    pub(super) ecn: Option<quinn::udp::EcnCodepoint>,
}

/// Why a socket does not send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendFault {
    /// ENOBUFS: the system has no room for another packet.
    NoBuffers,
    /// EPERM: a packet filter drops what leaves.
    NotPermitted,
    /// EWOULDBLOCK: the socket's send buffer is full; it says when that is over.
    Full,
}

impl SendFault {
    fn error(self) -> io::Error {
        match self {
            Self::NoBuffers => io::Error::other("no buffer space available (ENOBUFS)"),
            Self::NotPermitted => io::ErrorKind::PermissionDenied.into(),
            Self::Full => io::ErrorKind::WouldBlock.into(),
        }
    }
}

#[derive(Default)]
pub(super) struct Inbox {
    /// By their arrival, then by the order in which they were sent.
    packets: BTreeMap<(Instant, u64), Packet>,
    waker: Option<Waker>,
    timer: Option<Pin<Box<Sleep>>>,
    pub(super) fault: Option<SendFault>,
    /// Its node was shut down, and must send nothing any more.
    pub(super) closed: bool,
    /// Its socket was dropped or unplugged, and receives nothing any more.
    pub(super) gone: bool,
    /// Sends that failed.
    pub(super) failed: u64,
    /// Those who wait until they may send again.
    blocked: Vec<Waker>,
    /// When its process does not run, counted from this instant.
    pub(super) stalls: Option<(Stalls, Instant)>,
    pub(super) paused_until: Option<Instant>,
}

impl Inbox {
    pub(super) fn push(&mut self, at: Instant, number: u64, packet: Packet) {
        if self.gone {
            return;
        }
        self.packets.insert((at, number), packet);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn abandon(&mut self) {
        self.gone = true;
        self.packets.clear();
    }

    /// When its process runs again, unless it does now.
    fn stalled_until(&self) -> Option<Instant> {
        if self.paused_until.is_some_and(|until| until > Instant::now()) {
            return self.paused_until;
        }
        let (stalls, begin) = self.stalls?;
        stalls.until(begin.elapsed()).map(|until| begin + until)
    }

    pub(super) fn set_fault(&mut self, fault: Option<SendFault>) {
        self.fault = fault;
        if fault.is_none() {
            self.blocked.drain(..).for_each(Waker::wake);
        }
    }
}

pub(super) type SharedInbox = Arc<Mutex<Inbox>>;

/// A socket of a simulated network.
pub struct Socket {
    pub(super) network: Network,
    pub(super) address: SocketAddr,
    pub(super) inbox: SharedInbox,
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
        self.network.send(self, transmit);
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
