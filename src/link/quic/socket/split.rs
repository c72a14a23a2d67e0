//! Sends a connection's large packets in parts, and discards those that it must not send.

use std::io;
use std::iter::repeat_n;

use quinn::AsyncUdpSocket;
use quinn::udp::Transmit;

use super::{Batch, MAX_BYTES, QUINN_BATCH};
use crate::wire::parts::{self, Token};

/// Enough of a packet for a stateless reset, which must be shorter.
const STUB: usize = 100;

/// Every path carries datagrams of this length.
const MIN_DATAGRAM: u16 = 1200;

/// What becomes of a connection's packets, by their length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::link::quic) struct Split {
    /// Longer packets are discarded, as by a path that does not carry them.
    pub(in crate::link::quic) limit: u16,
    pub(in crate::link::quic) parts: Option<Parts>,
    /// Longer packets leave whole.
    pub(in crate::link::quic) max_split: u16,
    /// Whether full packets are short enough for any path, whole or in parts.
    pub(in crate::link::quic) fits_any_path: bool,
    /// Whether the peer is silent, and may have restarted.
    pub(in crate::link::quic) silent: bool,
    /// Whether the path loses so many packets that acknowledgements go missing. Only if `fits_any_path`.
    pub(in crate::link::quic) lossy: bool,
    /// Whether the size of packets is changing.
    pub(in crate::link::quic) changing: bool,
    /// How many packets quinn may make for one send.
    pub(in crate::link::quic) batch: usize,
}

/// Packets that are longer than `datagram` leave in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::link::quic) struct Parts {
    pub(in crate::link::quic) token: Token,
    pub(in crate::link::quic) datagram: u16,
}

impl Default for Split {
    fn default() -> Self {
        Self {
            limit: u16::MAX,
            parts: None,
            max_split: u16::MAX,
            fits_any_path: false,
            silent: false,
            lossy: false,
            changing: false,
            batch: QUINN_BATCH,
        }
    }
}

impl Split {
    /// How many packets fit one system call.
    pub(in crate::link::quic) fn batch_of(mtu: u16, parts: Option<Parts>) -> usize {
        let headers = parts.map_or(0, |_| parts::MAX_PARTS * (parts::HEADER + 1));
        (MAX_BYTES / (usize::from(mtu) + headers)).min(QUINN_BATCH)
    }

    /// For the few large packets on which the connection's recovery depends: how often to send their parts, which are then short enough
    /// for any path. At a loss of 20 %, three copies let 90 % of these packets arrive instead of 5 %. A fall sends a whole burst of
    /// them, so it gets two.
    fn copies(self, overdue: bool) -> Option<usize> {
        if self.silent || overdue { Some(3) } else { (self.lossy && self.changing).then_some(2) }
    }

    /// `number` counts the packets that have left in parts. `overdue`: whether the packet has an acknowledgement that the peer has long
    /// waited for. After an error nothing was sent.
    pub(in crate::link::quic) fn send(
        self,
        socket: &dyn AsyncUdpSocket,
        batch: &mut Batch,
        number: &mut u16,
        overdue: bool,
        transmit: &Transmit<'_>,
    ) -> io::Result<()> {
        let all = transmit.contents;
        let size = transmit.segment_size.unwrap_or(all.len()).min(all.len());
        if size > self.limit.into() {
            // Only the last packet can be shorter.
            let contents = &all[all.len() - all.len() % size..];
            if contents.is_empty() || contents.len() > self.limit.into() {
                return Ok(());
            }
            let last = Transmit { contents, segment_size: None, ..transmit.clone() };
            return self.send(socket, batch, number, overdue, &last);
        }
        let parts =
            self.parts.filter(|p| size > p.datagram.into() && size <= self.max_split.into());
        let Some(Parts { token, datagram }) = parts else {
            return batch.send(socket, transmit);
        };
        batch.flush(socket)?;
        if self.silent {
            // A live peer drops this. A restarted one responds with a stateless reset, which it cannot do for a part. It goes first,
            // because quinn limits the rate of resets.
            socket.try_send(&Transmit {
                contents: &all[..STUB],
                segment_size: None,
                ..transmit.clone()
            })?;
        }
        let (datagram, copies) = self.copies(overdue).map_or((datagram, 1), |n| (MIN_DATAGRAM, n));
        let (datagrams, stride) = parts::split(all, size, datagram.into(), token, number);
        let per_call = socket.max_transmit_segments().clamp(1, MAX_BYTES / stride);
        let mut sends =
            repeat_n(datagrams.chunks(per_call * stride), copies).flatten().map(|contents| {
                let segment_size = Some(stride).filter(|_| contents.len() > stride);
                socket.try_send(&Transmit { contents, segment_size, ..transmit.clone() })
            });
        sends.next().transpose()?;
        // An error would make quinn repeat the first packets. The others count as lost instead.
        let _ = sends.try_for_each(|sent| sent);
        Ok(())
    }
}
