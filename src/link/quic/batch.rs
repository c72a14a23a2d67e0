//! Merges the sends of one connection into larger system calls.
//!
//! quinn hands the socket ten packets at a time, which is 14 kB at an MTU of 1500. Segmentation offload takes 64 kB for
//! little more CPU time, and the receiver then wakes up and acknowledges less often too.

use std::io;
use std::net::{IpAddr, SocketAddr};

use quinn::AsyncUdpSocket;
use quinn::udp::{EcnCodepoint, Transmit};

/// How many packets quinn sends at a time.
pub(super) const QUINN_BATCH: usize = 10;

/// What one UDP datagram holds before it is segmented.
const MAX_BYTES: usize = 65_507;

/// Packets that wait for more. It holds memory only meanwhile.
#[derive(Debug, Default)]
pub(super) struct Batch(Option<Packets>);

#[derive(Debug)]
struct Packets {
    header: Header,
    segment_size: usize,
    /// Only the last segment may be short.
    bytes: Vec<u8>,
    limit: usize,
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
    fn has_space(&self, bytes: usize) -> bool {
        self.bytes.len().is_multiple_of(self.segment_size) && self.bytes.len() + bytes <= self.limit
    }

    fn accepts(&self, transmit: &Transmit<'_>) -> bool {
        let len = transmit.contents.len();
        let fits =
            transmit.segment_size.map_or(len <= self.segment_size, |s| s == self.segment_size);
        fits && self.has_space(len) && self.header == Header::of(transmit)
    }
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |packets| packets.bytes.len())
    }

    /// Whether packets wait, and another full send of quinn's could join them.
    pub(super) fn is_open(&self) -> bool {
        self.0.as_ref().is_some_and(|packets| packets.has_space(QUINN_BATCH * packets.segment_size))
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
        if let Some(segment_size) = transmit.segment_size.filter(|size| len == QUINN_BATCH * size) {
            let limit = MAX_BYTES.min(socket.max_transmit_segments() * segment_size);
            if 2 * len <= limit {
                let mut bytes = Vec::with_capacity(limit);
                bytes.extend_from_slice(transmit.contents);
                self.0 = Some(Packets { header: Header::of(transmit), segment_size, bytes, limit });
                return Ok(());
            }
        }
        socket.try_send(transmit)
    }

    /// Sends the packets that wait. After `WouldBlock` they still do; after another error they are lost.
    pub(super) fn flush(&mut self, socket: &dyn AsyncUdpSocket) -> io::Result<()> {
        let Some(Packets { header, segment_size, bytes, .. }) = &self.0 else { return Ok(()) };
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

#[cfg(test)]
mod tests {
    use std::io::IoSliceMut;
    use std::pin::Pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex};
    use std::task::{Context, Poll};

    use proptest::prelude::*;
    use quinn::UdpPoller;
    use quinn::udp::RecvMeta;

    use super::*;

    type Packet = (u16, Vec<u8>);

    #[derive(Debug, Default)]
    struct Recorder {
        calls: Mutex<Vec<Vec<Packet>>>,
        full: AtomicBool,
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
            unreachable!()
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
    fn four_full_sends_take_one_system_call() {
        let (socket, mut batch) = (Recorder::default(), Batch::default());
        for n in 1..=4 {
            batch.send(&socket, &transmit(1, &[0; 14_520], 1452)).unwrap();
            assert_eq!(batch.is_open(), n < 4);
        }
        batch.flush(&socket).unwrap();
        assert_eq!(socket.calls.lock().unwrap().iter().map(Vec::len).collect::<Vec<_>>(), [40]);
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
