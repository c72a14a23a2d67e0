//! A UDP port on Linux whose send buffer cannot be blocked by dead hosts.
//!
//! A packet for a dead host on the local subnet waits 3 s for ARP or neighbour discovery, and Linux charges it to the
//! sending socket for that time. A few such hosts fill the send buffer, and then nothing leaves for any peer. The packets
//! cannot be taken back. Nor can they be withheld, because a new peer is as silent as a dead one until it gets a packet.
//!
//! So when such packets have filled a socket, the node binds another one to the same port, and sends from that. Peers and
//! firewalls see no change. The kernel limits what waits for each host (`unres_qlen_bytes`), and frees it by itself.
//!
//! A socket that is full because the link is busy is not replaced: that backpressure keeps the interface's queue short.
//!
//! A host counts as dead only after 50 ms of silence. So a burst of packets to hosts that have just died can delay other peers for that
//! long. The further sockets do not let a second node bind the port.
//!
//! A port takes up to eight file descriptors. If the process has no free one, the node warns once, and dead peers can delay others. A
//! socket passed to `bind_socket` is not replaced.

mod error_queue;
mod group;
mod offload;
mod unanswered;

use std::fmt;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

use group::Group;
use offload::Offload;
use unanswered::{SILENCE, Unanswered};

use super::Rejections;
use super::poller::Poller;
use crate::util::standby::should_try_socket;
use crate::util::standby::time::sleep;
use crate::util::sync::{Mutex, RwLock};
use crate::util::tasks::BoxFuture;

/// One UDP port, for one quinn endpoint.
pub(super) struct Socket {
    /// Locked before the mutexes below.
    group: RwLock<Group>,
    udp: UdpSocketState,
    offload: Offload,
    unanswered: Mutex<Unanswered>,
    /// Whether senders have to wait. A stale value costs one more attempt.
    full: AtomicBool,
    /// Wakes the senders that wait for a socket which has been replaced.
    replaced: Notify,
    /// The receiving task, which has to poll each new socket.
    receiver: Mutex<Waker>,
    /// Waits for an ICMP message on any socket of the group.
    icmp: Mutex<Option<BoxFuture<'static, io::Result<()>>>>,
    rejections: Arc<Rejections>,
    warning: Once,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("group", &self.group).finish_non_exhaustive()
    }
}

impl Socket {
    /// Takes over a bound socket. Must be called within a tokio runtime.
    pub(super) fn new(
        socket: std::net::UdpSocket,
        rejections: Arc<Rejections>,
    ) -> io::Result<Self> {
        let udp = UdpSocketState::new((&socket).into())?;
        Ok(Self {
            offload: Offload::new(udp.max_gso_segments()),
            udp,
            unanswered: Mutex::new(Unanswered::new(SockRef::from(&socket).send_buffer_size()?)),
            group: RwLock::new(Group::new(socket)?),
            full: AtomicBool::new(false),
            replaced: Notify::new(),
            receiver: Mutex::new(Waker::noop().clone()),
            icmp: Mutex::default(),
            rejections,
            warning: Once::new(),
        })
    }

    /// Sends without asking tokio, which takes a new socket for full until its next poll.
    fn send(&self, socket: &UdpSocket, transmit: &Transmit<'_>) -> io::Result<()> {
        self.rejections.on_sent(transmit.destination, transmit.contents);
        self.offload.send(transmit, |transmit| {
            error_queue::send(socket, &self.rejections, || {
                self.udp.try_send(socket.into(), transmit)
            })
        })?;
        self.unanswered.lock().sent(transmit.destination.ip(), transmit.contents.len());
        Ok(())
    }

    #[cold]
    fn send_when_full(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut group = self.group.write();
        let blocked = self.unanswered.lock().may_block(Instant::now());
        if blocked {
            self.replace(&mut group);
        }
        let socket = group.sender();
        let send = || self.send(socket, transmit);
        // Only an attempt through tokio clears the readiness that `writable` waits for.
        let sent = send().or_else(|_| socket.try_io(Interest::WRITABLE, send));
        let full = sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.full.store(full, Ordering::Relaxed);
        sent
    }

    fn replace(&self, group: &mut Group) {
        match group.replace_sender() {
            Ok(()) => {
                tracing::debug!("replaced a UDP socket whose send buffer was full of packets for unreachable hosts");
                self.unanswered.lock().clear(Instant::now());
                self.on_new_sender();
            }
            Err(error) => self.warning.call_once(|| {
                tracing::warn!(
                    %error,
                    "cannot open another UDP socket on the node's port, so dead peers may delay the others"
                );
            }),
        }
    }

    fn on_new_sender(&self) {
        *self.icmp.lock() = None;
        self.receiver.lock().wake_by_ref();
        self.replaced.notify_waiters();
    }

    /// After an ICMP message, tokio takes a `socket` for closed, and would never wait for it to become writable.
    fn register_again(&self, socket: &Arc<UdpSocket>) {
        let mut group = self.group.write();
        if Arc::ptr_eq(socket, group.sender()) && group.register_sender_again().is_ok() {
            self.on_new_sender();
        }
    }

    /// Reads the ICMP messages that have come, and has the task woken for further ones.
    fn poll_icmp(&self, cx: &mut Context<'_>, group: &Group) -> io::Result<()> {
        let mut icmp = self.icmp.lock();
        let filled = icmp.get_or_insert_with(|| error_queue::any_filled(group.receivers()));
        let Poll::Ready(filled) = filled.as_mut().poll(cx) else { return Ok(()) };
        *icmp = None;
        for socket in group.receivers() {
            let _ = socket.try_io(Interest::ERROR, || error_queue::read(socket, &self.rejections));
        }
        cx.waker().wake_by_ref();
        filled
    }

    fn received(&self, metas: &[RecvMeta]) -> Poll<io::Result<usize>> {
        let (now, mut unanswered) = (Instant::now(), self.unanswered.lock());
        for from_one in metas.chunk_by(|a, b| a.addr == b.addr) {
            unanswered.heard(from_one[0].addr.ip(), now);
        }
        Poll::Ready(Ok(metas.len()))
    }

    async fn writable(self: Arc<Self>) -> io::Result<()> {
        let replaced = self.replaced.notified();
        let socket = Arc::clone(self.group.read().sender());
        tokio::select! {
            ready = socket.ready(Interest::WRITABLE) => if ready?.is_write_closed() {
                self.register_again(&socket);
            },
            () = replaced => {}
            // By then a host may count as silent, or a replacement that failed may work.
            () = sleep(SILENCE) => {}
        }
        self.full.store(false, Ordering::Relaxed);
        Ok(())
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Poller::boxed(move || {
            self.full.load(Ordering::Relaxed).then(|| Arc::clone(&self).writable())
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.send(self.group.read().sender(), transmit);
        match sent {
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.send_when_full(transmit),
            sent => sent,
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let group = self.group.read();
        self.poll_icmp(cx, &group)?;
        for socket in group.receivers() {
            while socket.poll_recv_ready(cx)?.is_ready() {
                let mut count = 0;
                // An error concerns one packet. Passed on, it would end the endpoint.
                let _ = socket.try_io(Interest::READABLE, || {
                    count = self.udp.recv(socket.into(), buffers, metas)?;
                    // A short read has emptied the socket. Saying so saves the system call that would find it out.
                    if count < buffers.len() { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
                });
                if count > 0 {
                    return self.received(&metas[..count]);
                }
            }
            if should_try_socket()
                && let Ok(count @ 1..) = self.udp.recv(socket.into(), buffers, metas)
            {
                return self.received(&metas[..count]);
            }
        }
        self.receiver.lock().clone_from(cx.waker());
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.group.read().sender().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.offload.max_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.udp.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp.may_fragment()
    }
}
