//! The TCP carrier: one TCP connection as the socket of one QUIC connection.
//!
//! Each has a quinn endpoint of its own. So quinn sees the real addresses, and a peer that stalls blocks no socket but its own.

mod listener;
mod nonblocking;

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::{Notify, SetOnce, watch};

use super::tasks;
use crate::error::AssociationError;
use crate::util::standby::cover;
use crate::util::sync::Mutex;
use crate::wire::tcp::{MAX_DATAGRAM, PREFACE, PREFIX, next_datagram};

pub(super) use listener::{Accepted, Listener};

/// How many packets quinn gets from one read.
const BATCH: usize = 4;

/// The kernel takes no more while so many bytes are unsent, because gossip cannot overtake them.
#[cfg(any(target_os = "linux", target_os = "android"))]
const UNSENT: u32 = 32 * 1024;

/// The node's TCP connections. They end when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Tunnels(watch::Sender<bool>);

impl Tunnels {
    /// Connects from the node's IP address, before the handshake starts, so that this does not count as RTT.
    pub(super) async fn connect(&self, from: SocketAddr, to: SocketAddr) -> io::Result<Socket> {
        let mut any_port = from;
        any_port.set_port(0);
        let is_usable = !from.ip().is_unspecified() && from.is_ipv4() == to.is_ipv4();
        let stream = nonblocking::connect(is_usable.then_some(any_port), to).await?;
        let socket = self.open(stream, BytesMut::new())?;
        socket.tunnel.write(&[IoSlice::new(PREFACE)])?;
        Ok(socket)
    }

    /// `received` has been read from the stream already.
    fn open(&self, stream: TcpStream, received: BytesMut) -> io::Result<Socket> {
        stream.set_nodelay(true)?;
        #[cfg(any(target_os = "linux", target_os = "android"))]
        SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT)?;
        let (local, remote) = (stream.local_addr()?, stream.peer_addr()?);
        let (unsent, blocked, ended) = Default::default();
        let tunnel = Arc::new(Tunnel { stream, remote, unsent, blocked, ended });
        tokio::spawn(cover(Arc::clone(&tunnel).run(self.0.subscribe())));
        Ok(Socket { tunnel, local, received: Mutex::new(received) })
    }

    /// Waits until quinn has released all.
    pub(super) async fn released(&self) {
        self.0.closed().await;
    }

    pub(super) fn close(&self) {
        self.0.send_replace(true);
    }
}

#[derive(Debug)]
pub(super) struct Tunnel {
    stream: TcpStream,
    pub(super) remote: SocketAddr,
    unsent: Mutex<Unsent>,
    /// Notified when a write has left a rest.
    blocked: Notify,
    ended: SetOnce<String>,
}

/// The rest of one write, and the connection that waits for its end.
#[derive(Debug, Default)]
struct Unsent {
    bytes: BytesMut,
    waiting: Option<Waker>,
}

impl Tunnel {
    /// Waits until the TCP connection has ended.
    pub(super) async fn ended(&self) -> AssociationError {
        AssociationError::Connection(format!("TCP: {}", self.ended.wait().await))
    }

    fn end(&self, reason: impl ToString) {
        if self.ended.set(reason.to_string()).is_ok() {
            let _ = SockRef::from(&self.stream).shutdown(Shutdown::Both);
            std::mem::take(&mut *self.unsent.lock()).waiting.into_iter().for_each(Waker::wake);
        }
    }

    /// Takes all of `parts` or none, because the stream must hold whole datagrams.
    fn write(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let mut unsent = self.unsent.lock();
        if !unsent.bytes.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut written = match self.stream.try_write_vectored(parts) {
            Ok(written) => written,
            Err(error) if error.kind() == ErrorKind::WouldBlock && !self.ended.initialized() => 0,
            // The reader finds the end, after the peer's last packets. An error would only stop quinn's task.
            Err(_) => return Ok(()),
        };
        for part in parts {
            unsent.bytes.extend_from_slice(part.get(written..).unwrap_or_default());
            written = written.saturating_sub(part.len());
        }
        if !unsent.bytes.is_empty() {
            self.blocked.notify_one();
        }
        Ok(())
    }

    async fn run(self: Arc<Self>, mut closed: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = self.ended.wait() => {}
            _ = closed.wait_for(|closed| *closed) => self.end("the node has shut down"),
            () = self.flush() => {}
        }
    }

    /// Sends what writes leave behind.
    async fn flush(&self) {
        loop {
            if self.unsent.lock().bytes.is_empty() {
                self.blocked.notified().await;
            }
            let send = |socket: &socket2::Socket| socket.send(&self.unsent.lock().bytes);
            let sent = poll_fn(|cx| nonblocking::poll_write(&self.stream, cx, send)).await;
            let mut unsent = self.unsent.lock();
            match sent {
                Ok(written) if written < unsent.bytes.len() => unsent.bytes.advance(written),
                // As in `write`, an error is for the reader.
                _ => std::mem::take(&mut *unsent).waiting.into_iter().for_each(Waker::wake),
            }
        }
    }
}

/// quinn's end of a [`Tunnel`]. Dropping it ends the TCP connection.
#[derive(Debug)]
pub(super) struct Socket {
    pub(super) tunnel: Arc<Tunnel>,
    local: SocketAddr,
    received: Mutex<BytesMut>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.tunnel.end("closed by this node");
    }
}

impl Socket {
    fn poll_datagrams(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (stream, mut received, mut count) = (&self.tunnel.stream, self.received.lock(), 0);
        loop {
            while count < BATCH.min(buffers.len())
                && let Some(datagram) = next_datagram(&received).map_err(io::Error::other)?
            {
                let len = datagram.len();
                buffers[count][..len].copy_from_slice(datagram);
                metas[count] =
                    RecvMeta { addr: self.tunnel.remote, len, stride: len, ..RecvMeta::default() };
                received.advance(PREFIX + len);
                count += 1;
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            let capacity = BATCH * usize::from(MAX_DATAGRAM);
            if ready!(nonblocking::poll_read(stream, cx, &mut received, capacity))? == 0 {
                return Poll::Ready(Err(io::Error::other("closed by peer")));
            }
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller(Arc::clone(&self.tunnel)))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let datagrams = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
        // Discarding packets is the only way to change quinn's packet size.
        let limit = usize::from(tasks::take_split().limit);
        let datagrams = datagrams.filter(|one| one.len() <= limit);
        let lengths: Vec<_> =
            datagrams.clone().map(|one| (one.len() as u16).to_be_bytes()).collect();
        let parts =
            lengths.iter().zip(datagrams).flat_map(|(len, one)| [len, one].map(IoSlice::new));
        self.tunnel.write(&parts.collect::<Vec<_>>())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if self.tunnel.ended.initialized() {
            return Poll::Pending;
        }
        // quinn would log an error, and replace the reason with which the peer has closed the connection.
        ready!(self.poll_datagrams(cx, buffers, metas)).map_or_else(
            |error| {
                self.tunnel.end(error);
                Poll::Pending
            },
            |count| Poll::Ready(Ok(count)),
        )
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    fn max_transmit_segments(&self) -> usize {
        tasks::batch()
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// Makes the connection wait while a write has a rest.
#[derive(Debug)]
struct Poller(Arc<Tunnel>);

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut unsent = self.0.unsent.lock();
        if unsent.bytes.is_empty() {
            return Poll::Ready(Ok(()));
        }
        unsent.waiting = Some(cx.waker().clone());
        Poll::Pending
    }
}
