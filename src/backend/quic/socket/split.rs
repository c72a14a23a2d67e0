//! Sends a connection's large packets in parts, and discards those that it must not send.

use std::io;

use quinn::AsyncUdpSocket;
use quinn::udp::Transmit;

use super::{Batch, MAX_BYTES, QUINN_BATCH};
use crate::wire::parts::{self, Token};

/// What becomes of a connection's packets, by their length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::backend::quic) struct Split {
    /// Longer packets are discarded, as by a path that does not carry them.
    pub(in crate::backend::quic) limit: u16,
    pub(in crate::backend::quic) parts: Option<Parts>,
    /// How many packets quinn may make for one send.
    pub(in crate::backend::quic) batch: usize,
}

/// Packets that are longer than `datagram` leave in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::backend::quic) struct Parts {
    pub(in crate::backend::quic) token: Token,
    pub(in crate::backend::quic) datagram: u16,
}

impl Default for Split {
    fn default() -> Self {
        Self { limit: u16::MAX, parts: None, batch: QUINN_BATCH }
    }
}

impl Split {
    pub(in crate::backend::quic) fn discards(self) -> bool {
        self.limit == 0
    }

    /// Whether the packets of `transmit` exceed the limit.
    pub(in crate::backend::quic) fn is_too_long(self, transmit: &Transmit<'_>) -> bool {
        packet_len(transmit) > self.limit.into()
    }

    /// How many packets fit one system call.
    pub(in crate::backend::quic) fn batch_of(mtu: u16, parts: Option<Parts>) -> usize {
        let headers = parts.map_or(0, |_| parts::MAX_PARTS * (parts::HEADER + 1));
        (MAX_BYTES / (usize::from(mtu) + headers)).min(QUINN_BATCH)
    }

    /// `number` counts the packets that have left in parts. After an error nothing was sent.
    pub(in crate::backend::quic) fn send(
        self,
        socket: &dyn AsyncUdpSocket,
        batch: &mut Batch,
        number: &mut u16,
        transmit: &Transmit<'_>,
    ) -> io::Result<()> {
        if self.is_too_long(transmit) {
            return Ok(());
        }
        let (all, size) = (transmit.contents, packet_len(transmit));
        let Some(Parts { token, datagram }) = self.parts.filter(|p| size > p.datagram.into())
        else {
            return batch.send(socket, transmit);
        };
        batch.flush(socket)?;
        let (datagrams, stride) = parts::split(all, size, datagram.into(), token, number);
        let per_call = socket.max_transmit_segments().clamp(1, MAX_BYTES / stride);
        let mut sends = datagrams.chunks(per_call * stride).map(|contents| {
            let segment_size = (contents.len() > stride).then_some(stride);
            socket.try_send(&Transmit { contents, segment_size, ..transmit.clone() })
        });
        sends.next().transpose()?;
        // An error would make quinn repeat the first packets. The others count as lost instead.
        let _ = sends.try_for_each(|sent| sent);
        Ok(())
    }
}

fn packet_len(transmit: &Transmit<'_>) -> usize {
    let all = transmit.contents.len();
    transmit.segment_size.unwrap_or(all).min(all)
}
