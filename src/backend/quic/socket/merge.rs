//! Merges two sends of a connection into one system call.
//!
//! A run of quinn's task sends up to 20 packets, in two calls of ten. With segmentation offload one call costs little more
//! than half of that, and the receiver wakes up and acknowledges half as often. Merging over several runs would save a little
//! more, but gossip would wait for the larger batches.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{EcnCodepoint, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::MAX_BYTES;

/// How many packets quinn sends at a time.
pub(in crate::backend::quic) const QUINN_BATCH: usize = 10;

/// Packets that wait for more. It holds memory only meanwhile.
#[derive(Debug, Default)]
pub(in crate::backend::quic) struct Batch(Option<Packets>);

#[derive(Debug)]
struct Packets {
    header: Header,
    segment_size: usize,
    /// Only the last segment may be short.
    bytes: Vec<u8>,
}

/// What all packets of a system call share.
#[derive(Debug, PartialEq, Eq)]
struct Header {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
}

impl Header {
    fn of(&Transmit { destination, ecn, src_ip, .. }: &Transmit<'_>) -> Self {
        Self { destination, ecn, src_ip }
    }
}

impl Packets {
    fn accepts(&self, transmit: &Transmit<'_>) -> bool {
        let (len, size) = (transmit.contents.len(), self.segment_size);
        let fits = transmit.segment_size.map_or(len <= size, |theirs| theirs == size);
        fits && self.bytes.len() == QUINN_BATCH * size && self.header == Header::of(transmit)
    }
}

impl Batch {
    fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Sends `transmit` after the packets that wait, or lets it wait too. After an error it is neither sent nor kept.
    pub(super) fn send(
        &mut self,
        socket: &dyn AsyncUdpSocket,
        transmit: &Transmit<'_>,
    ) -> io::Result<()> {
        if let Some(packets) = self.0.as_mut().filter(|packets| packets.accepts(transmit)) {
            packets.bytes.extend_from_slice(transmit.contents);
            return Ok(());
        }
        self.flush(socket)?;
        // After a shorter send quinn has no more, so a copy would gain nothing.
        let len = transmit.contents.len();
        if let Some(segment_size) = transmit.segment_size
            && len == QUINN_BATCH * segment_size
            && 2 * len <= MAX_BYTES
            && 2 * QUINN_BATCH <= socket.max_transmit_segments()
        {
            let mut bytes = Vec::with_capacity(2 * len);
            bytes.extend_from_slice(transmit.contents);
            self.0 = Some(Packets { header: Header::of(transmit), segment_size, bytes });
            return Ok(());
        }
        socket.try_send(transmit)
    }

    /// Sends the packets that wait. After `WouldBlock` they still do; after another error they are lost.
    pub(super) fn flush(&mut self, socket: &dyn AsyncUdpSocket) -> io::Result<()> {
        let Some(Packets { header, segment_size, bytes }) = &self.0 else { return Ok(()) };
        let Header { destination, ecn, src_ip } = *header;
        let segment_size = Some(*segment_size);
        let sent =
            socket.try_send(&Transmit { destination, ecn, contents: bytes, segment_size, src_ip });
        if !sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.0 = None;
        }
        sent
    }
}

/// Sends what a run of a connection's task has left in its batch.
#[derive(Default)]
pub(in crate::backend::quic) struct Outlet {
    pub(in crate::backend::quic) batch: Batch,
    /// Exists while the socket is full.
    poller: Option<Pin<Box<dyn UdpPoller>>>,
}

impl Outlet {
    /// If the socket is full, the task is woken when it is writable.
    pub(in crate::backend::quic) fn flush<S: AsyncUdpSocket>(
        &mut self,
        cx: &mut Context<'_>,
        socket: impl Fn() -> Option<Arc<S>>,
    ) {
        // It may be another port's, or keep a replaced socket open.
        self.poller = None;
        while !self.batch.is_empty()
            && let Some(socket) = socket()
            && self.batch.flush(&*socket).is_err()
        {
            let mut poller = socket.create_io_poller();
            if !matches!(poller.as_mut().poll_writable(cx), Poll::Ready(Ok(()))) {
                self.poller = Some(poller);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSliceMut;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Waker;

    use proptest::prelude::*;
    use quinn::udp::RecvMeta;

    use super::*;

    type Packet = (u16, Vec<u8>);

    #[derive(Debug, Default)]
    struct Recorder {
        calls: Mutex<Vec<Vec<Packet>>>,
        full: AtomicBool,
        waiting: Mutex<Option<Waker>>,
    }

    #[derive(Debug)]
    struct Poller(Arc<Recorder>);

    impl UdpPoller for Poller {
        fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            *self.0.waiting.lock().unwrap() = Some(cx.waker().clone());
            Poll::Pending
        }
    }

    fn packets(transmit: &Transmit<'_>) -> Vec<Packet> {
        let segments = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
        segments.map(|bytes| (transmit.destination.port(), bytes.to_vec())).collect()
    }

    impl AsyncUdpSocket for Recorder {
        fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
            if self.full.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            assert!(transmit.contents.len() <= MAX_BYTES);
            self.calls.lock().unwrap().push(packets(transmit));
            Ok(())
        }

        fn max_transmit_segments(&self) -> usize {
            64
        }

        fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
            Box::pin(Poller(self))
        }

        fn poll_recv(
            &self,
            _: &mut Context<'_>,
            _: &mut [IoSliceMut<'_>],
            _: &mut [RecvMeta],
        ) -> Poll<io::Result<usize>> {
            unreachable!()
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            unreachable!()
        }
    }

    fn transmit(port: u16, contents: &[u8], size: usize) -> Transmit<'_> {
        let segment_size = Some(size).filter(|size| *size < contents.len());
        let destination = ([127, 0, 0, 1], port).into();
        Transmit { destination, ecn: None, contents, segment_size, src_ip: None }
    }

    #[test]
    fn two_full_sends_share_a_system_call_if_they_fit() {
        for (size, calls) in [(1452, &[20, 10][..]), (6500, &[10, 10, 10])] {
            let (socket, mut batch) = (Recorder::default(), Batch::default());
            for _ in 0..3 {
                batch.send(&socket, &transmit(1, &vec![0; 10 * size], size)).unwrap();
            }
            batch.flush(&socket).unwrap();
            let made: Vec<_> = socket.calls.lock().unwrap().iter().map(Vec::len).collect();
            assert_eq!(made, calls, "packets of {size} bytes");
        }
    }

    #[test]
    fn packets_that_a_full_socket_refuses_wait_until_it_is_writable() {
        let socket = Arc::new(Recorder { full: true.into(), ..Recorder::default() });
        let mut outlet = Outlet::default();
        let cx = &mut Context::from_waker(Waker::noop());
        outlet.batch.send(&*socket, &transmit(1, &[0; 14_520], 1452)).unwrap();
        outlet.flush(cx, || Some(Arc::clone(&socket)));
        assert!(socket.waiting.lock().unwrap().is_some(), "nothing would wake the task");
        socket.full.store(false, Ordering::Relaxed);
        outlet.flush(cx, || Some(Arc::clone(&socket)));
        assert_eq!(socket.calls.lock().unwrap().concat().len(), 10);
        assert_eq!(Arc::strong_count(&socket), 1, "the outlet holds on to the socket");
    }

    proptest! {
        #[test]
        fn accepted_packets_leave_once_whole_and_in_order(
            sends in prop::collection::vec((
                prop_oneof![9 => Just(1_u16), 1 => Just(2)],
                prop_oneof![9 => Just(1200_usize), 1 => Just(1452), 1 => Just(6500)],
                prop_oneof![4 => Just(100_usize), 1 => 1..100_usize],
                prop::bool::weighted(0.2),
            ), 0..30)
        ) {
            let (socket, mut batch, mut accepted) = (Recorder::default(), Batch::default(), vec![]);
            for (n, (port, size, tenths, full)) in (0..).zip(sends) {
                socket.full.store(full, Ordering::Relaxed);
                let contents = vec![n; size * tenths / 10];
                let transmit = transmit(port, &contents, size);
                if batch.send(&socket, &transmit).is_ok() {
                    accepted.extend(packets(&transmit));
                }
            }
            socket.full.store(false, Ordering::Relaxed);
            batch.flush(&socket).unwrap();
            let calls = socket.calls.into_inner().unwrap();
            prop_assert!(calls.iter().all(|call| call.len() <= 64));
            prop_assert!(calls.concat() == accepted);
        }
    }
}
