//! A node's UDP ports as one socket for quinn: the listening one, and spare ones for paths that drop its flows.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::path::Port;
use super::socket::{Closable, Join, MAX_BYTES, RouteErrors, canonical};
use super::tasks;
use super::timestamps::PerEndpoint;
use crate::util::sync::Mutex;

/// Connections share a spare port for so long. The next attempt to reach a peer then tries a new flow.
const FRESH: Duration = Duration::from_secs(2);

/// Limits the sockets. Beyond it, connections take turns with the open ports.
const MAX_SPARES: usize = 8;

/// Opens a socket on an ephemeral port.
pub(crate) type OpenSpare = Box<dyn Fn() -> SpareSocket + Send + Sync>;
pub(crate) type SpareSocket = io::Result<Arc<dyn AsyncUdpSocket>>;

/// Receives from all ports, and sends from that of the connection whose task is running.
pub(super) struct Ports {
    pub(super) listening: Arc<Closable>,
    pub(super) routes: Arc<RouteErrors>,
    pub(super) join: Arc<Join>,
    pub(super) timestamps: Arc<PerEndpoint>,
    /// The longest packet that quinn receives.
    max_packet: usize,
    is_ipv4: bool,
    open: Option<OpenSpare>,
    spares: Mutex<Spares>,
    /// Its receivers learn when this is dropped, because quinn does not report when its endpoint's task ends.
    alive: watch::Sender<()>,
}

#[derive(Default)]
struct Spares {
    /// With the time of their opening. The connections that use a port keep it open.
    sockets: Vec<(Weak<Closable>, Instant)>,
    /// The receiving task, which has to poll each new socket.
    receiver: Option<Waker>,
    /// The port that is read first, so that a busy one starves no other.
    first: usize,
    closed: bool,
}

impl Ports {
    pub(super) fn new(
        listening: Arc<dyn AsyncUdpSocket>,
        open: Option<OpenSpare>,
        max_packet: usize,
    ) -> io::Result<Arc<Self>> {
        let listening = Closable::new(listening)?;
        let is_ipv4 = listening.local_addr()?.is_ipv4();
        let (routes, join, timestamps, spares) = Default::default();
        Ok(Arc::new(Self {
            listening,
            routes,
            join,
            timestamps,
            max_packet,
            is_ipv4,
            open,
            spares,
            alive: watch::Sender::default(),
        }))
    }

    pub(super) fn has_offload(&self) -> bool {
        self.listening.max_transmit_segments() > 1
    }

    /// A spare port that is not in `avoid`, if the node can have one.
    pub(super) fn spare(&self, avoid: &[Arc<Closable>]) -> Option<Arc<Closable>> {
        let mut spares = self.spares.lock();
        let open = self.open.as_ref().filter(|_| !spares.closed)?;
        spares.sockets.retain(|(socket, _)| socket.strong_count() > 0);
        let full = spares.sockets.len() >= MAX_SPARES;
        if full {
            spares.sockets.rotate_left(1);
        }
        let usable = |(socket, opened): &(Weak<Closable>, Instant)| {
            let avoided = avoid.iter().any(|avoid| Arc::as_ptr(avoid) == socket.as_ptr());
            socket.upgrade().filter(|_| !avoided && (full || opened.elapsed() < FRESH))
        };
        if let Some(socket) = spares.sockets.iter().find_map(usable) {
            return Some(socket);
        }
        let socket = open().and_then(Closable::new);
        let failed = |error: &_| tracing::debug!(%error, "cannot open a spare UDP port");
        let socket = socket.inspect_err(failed).ok()?;
        spares.sockets.push((Arc::downgrade(&socket), Instant::now()));
        spares.receiver.iter().for_each(Waker::wake_by_ref);
        Some(socket)
    }

    /// Waits up to `limit` for quinn to release the ports, and then takes them away. quinn keeps them until its last
    /// connection is gone. With a distant or overloaded peer that takes seconds, in which no other node could bind the address.
    pub(super) async fn release(ports: &Weak<Self>, limit: Duration) {
        let Some(mut alive) = ports.upgrade().map(|ports| ports.alive.subscribe()) else { return };
        let _ = timeout(limit, alive.changed()).await;
        if let Some(ports) = ports.upgrade() {
            ports.close();
        }
    }

    fn close(&self) {
        self.listening.close();
        let mut spares = self.spares.lock();
        spares.closed = true;
        spares.sockets.iter().filter_map(|(socket, _)| socket.upgrade()).for_each(|s| s.close());
    }

    /// Runs `action` on the socket of the connection whose task is running.
    fn sending<T>(&self, action: impl FnOnce(&Closable) -> T) -> T {
        match tasks::port() {
            Port::Listening => action(&self.listening),
            Port::Spare(socket) => action(&socket),
        }
    }

    fn poll_ports(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut spares = self.spares.lock();
        let ports = spares.sockets.len() + 1;
        spares.first = (spares.first + 1) % ports;
        for n in (spares.first..ports).chain(0..spares.first) {
            let Some((spare, _)) = spares.sockets.get(n) else {
                match self.listening.poll_recv(cx, buffers, metas) {
                    Poll::Pending => continue,
                    received => return received,
                }
            };
            let Some(spare) = spare.upgrade() else { continue };
            match spare.poll_recv(cx, buffers, metas) {
                Poll::Pending => {}
                // An error would end the endpoint. The port's connections notice the silence, and move on.
                Poll::Ready(Err(e)) if e.kind() != io::ErrorKind::ConnectionReset => spare.close(),
                received => return received,
            }
        }
        spares.receiver = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Ports {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ports").field("listening", &self.listening).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for Ports {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { listening: Arc::clone(&self.listening).create_io_poller(), spare: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let to = transmit.destination;
        let destination = if self.is_ipv4 { canonical(to) } else { to };
        // No ECN, as with Linux's TCP by default: some paths drop or mark all packets that ask for it.
        let transmit = &Transmit { ecn: None, destination, ..transmit.clone() };
        self.routes.on_sent(transmit.destination, transmit.contents);
        match self.sending(|socket| tasks::send(socket, transmit)) {
            // That is a lost packet. On an error quinn would end the connection's task but not the connection.
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                tracing::debug!(%error, to = %transmit.destination, "a packet was not sent");
                // An accepted connection names its source address, which may be gone while a dial works.
                if transmit.src_ip.is_none() {
                    self.routes.report(transmit.destination, &error);
                }
                Ok(())
            }
            sent => sent,
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let read =
            |buffers: &mut [IoSliceMut<'_>], metas: &mut _| self.poll_ports(cx, buffers, metas);
        let received = self.join.poll_recv(buffers, metas, read);
        tasks::note_read(received.is_ready());
        if let Poll::Ready(Ok(count)) = received {
            for (buffer, meta) in buffers.iter().zip(&mut metas[..count]) {
                self.routes.on_received(meta.addr, &buffer[..meta.len]);
                meta.addr = as_ipv6(meta.addr);
            }
            *self.timestamps.last_read.lock() = Some(Instant::now().into_std());
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listening.local_addr().map(as_ipv6)
    }

    fn max_transmit_segments(&self) -> usize {
        // The pacer and the range of `max_udp_payload` need this limit, which quinn has but does not promise.
        self.sending(Closable::max_transmit_segments).min(tasks::batch())
    }

    fn max_receive_segments(&self) -> usize {
        // quinn multiplies this by the longest packet, for each of its buffers.
        self.listening.max_receive_segments().min(MAX_BYTES.div_ceil(self.max_packet))
    }

    fn may_fragment(&self) -> bool {
        self.listening.may_fragment()
    }
}

/// quinn sees all addresses in this form, so that it starts with small packets whenever the dialler tries another port. For
/// IPv4 it would keep the MTU. It may send just one packet until the port is validated, and the path may no longer carry a full one.
fn as_ipv6(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(v4) => (v4.ip().to_ipv6_mapped(), v4.port()).into(),
        SocketAddr::V6(_) => address,
    }
}

/// Makes a connection wait while its port's socket is full.
#[derive(Debug)]
struct Poller {
    listening: SocketPoller,
    spare: Option<(Weak<Closable>, SocketPoller)>,
}

type SocketPoller = Pin<Box<dyn UdpPoller>>;

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Port::Spare(socket) = tasks::port() else {
            return self.listening.as_mut().poll_writable(cx);
        };
        self.spare.take_if(|(polled, _)| polled.as_ptr() != Arc::as_ptr(&socket));
        let new = || (Arc::downgrade(&socket), Arc::clone(&socket).create_io_poller());
        self.spare.get_or_insert_with(new).1.as_mut().poll_writable(cx)
    }
}
