//! A socket that can be closed while quinn still has connections on it.
//!
//! `Endpoint::rebind` must not be used for that. If a connection handles a stateless reset and then the rebind in one run
//! of its task, it sends the endpoint an event after `Drained`. quinn-proto 0.11.19 panics on that, and the process aborts.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::util::lists::push_pruning;
use crate::util::sync::{Mutex, RwLock};

/// Once closed, it discards what is sent and receives nothing.
#[derive(Debug)]
pub(in crate::backend::quic) struct Closable {
    /// Locked before `pollers`.
    socket: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    /// Each connection has a poller, which keeps the socket open too.
    pollers: Mutex<Vec<Weak<Slot>>>,
    local: SocketAddr,
}

type Slot = Mutex<Option<Pin<Box<dyn UdpPoller>>>>;

impl Closable {
    pub(in crate::backend::quic) fn new(socket: Arc<dyn AsyncUdpSocket>) -> io::Result<Arc<Self>> {
        let local = socket.local_addr()?;
        Ok(Arc::new(Self { socket: RwLock::new(Some(socket)), pollers: Mutex::default(), local }))
    }

    /// Releases the socket at once. Wakes no task: closed connections end by their timers.
    pub(in crate::backend::quic) fn close(&self) {
        *self.socket.write() = None;
        for slot in self.pollers.lock().iter().filter_map(Weak::upgrade) {
            *slot.lock() = None;
        }
    }

    fn if_open<T>(&self, action: impl FnOnce(&Arc<dyn AsyncUdpSocket>) -> T) -> Option<T> {
        self.socket.read().as_ref().map(action)
    }
}

impl Drop for Closable {
    fn drop(&mut self) {
        self.close();
    }
}

impl AsyncUdpSocket for Closable {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        let slot = self.if_open(|socket| {
            let slot = Arc::new(Mutex::new(Some(Arc::clone(socket).create_io_poller())));
            let mut pollers = self.pollers.lock();
            push_pruning(&mut pollers, Arc::downgrade(&slot), |slot| slot.strong_count() > 0);
            slot
        });
        Box::pin(Poller(slot.unwrap_or_default()))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.if_open(|socket| socket.try_send(transmit)).unwrap_or(Ok(()))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.if_open(|socket| socket.poll_recv(cx, buffers, metas)).unwrap_or(Poll::Pending)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.if_open(|socket| socket.local_addr()).unwrap_or(Ok(self.local))
    }

    fn max_transmit_segments(&self) -> usize {
        self.if_open(|socket| socket.max_transmit_segments()).unwrap_or(1)
    }

    fn max_receive_segments(&self) -> usize {
        self.if_open(|socket| socket.max_receive_segments()).unwrap_or(1)
    }

    fn may_fragment(&self) -> bool {
        self.if_open(|socket| socket.may_fragment()).unwrap_or(true)
    }
}

#[derive(Debug)]
struct Poller(Arc<Slot>);

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self.0.lock() {
            Some(poller) => poller.as_mut().poll_writable(cx),
            None => Poll::Ready(Ok(())),
        }
    }
}
