//! Hands quinn whole packets in place of the parts that arrive.

use std::collections::{HashMap, VecDeque};
use std::io::{self, IoSliceMut};
use std::sync::Arc;
use std::task::{Poll, ready};

use quinn::udp::RecvMeta;

use crate::util::sync::Mutex;
use crate::wire::parts::{Joiner, Part, Token, join_in_place};

/// The large packets of all connections of an endpoint.
#[derive(Debug, Default)]
pub(in crate::backend::quic) struct Join(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    joiners: HashMap<Token, Joiner>,
    /// What is left of the last batch, in the order of arrival.
    ready: VecDeque<(RecvMeta, Vec<u8>)>,
}

/// Parts with its token are joined for as long as it lives.
#[derive(Debug)]
pub(in crate::backend::quic) struct Offer {
    pub(in crate::backend::quic) token: Token,
    join: Arc<Join>,
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.join.0.lock().joiners.remove(&self.token);
    }
}

impl Join {
    pub(in crate::backend::quic) fn offer(self: &Arc<Self>) -> Option<Offer> {
        let mut secret = [0; 8];
        aws_lc_rs::rand::fill(&mut secret).ok()?;
        let token = Token(u64::from_be_bytes(secret));
        self.0.lock().joiners.insert(token, Joiner::default());
        Some(Offer { token, join: Arc::clone(self) })
    }

    /// As `AsyncUdpSocket::poll_recv`, with the datagrams from `receive`. Each buffer must hold a large packet.
    pub(in crate::backend::quic) fn poll_recv(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
        receive: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let taken @ 1.. = self.0.lock().take(buffers, metas) {
            return Poll::Ready(Ok(taken));
        }
        let count = ready!(receive(buffers, metas))?;
        let mut state = self.0.lock();
        for (meta, buffer) in metas[..count].iter_mut().zip(&mut *buffers) {
            let is_offered = |token| state.joiners.contains_key(&token);
            (meta.len, meta.stride) =
                join_in_place(&mut buffer[..meta.len], meta.stride, is_offered)
                    .unwrap_or((meta.len, meta.stride));
        }
        let received = || metas[..count].iter().zip(&*buffers).map(|(m, b)| (m, &b[..m.len]));
        let Some(plain) = received().position(|(meta, bytes)| state.has_parts(meta, bytes)) else {
            return Poll::Ready(Ok(count));
        };
        received().skip(plain).for_each(|(meta, bytes)| state.push(meta, bytes));
        let taken = plain + state.take(&mut buffers[plain..], &mut metas[plain..]);
        if taken == 0 {
            // An empty datagram, because quinn yields only after some work.
            metas[0].len = 0;
        }
        Poll::Ready(Ok(taken.max(1)))
    }
}

impl State {
    fn has_parts(&self, meta: &RecvMeta, bytes: &[u8]) -> bool {
        let mut parts = bytes.chunks(meta.stride.max(1)).filter_map(Part::parse);
        parts.any(|part| self.joiners.contains_key(&part.token))
    }

    fn push(&mut self, meta: &RecvMeta, bytes: &[u8]) {
        if !self.has_parts(meta, bytes) {
            return self.ready.push_back((*meta, bytes.to_vec()));
        }
        for datagram in bytes.chunks(meta.stride.max(1)) {
            let part = Part::parse(datagram);
            let packet = match part.and_then(|p| Some((self.joiners.get_mut(&p.token)?, p))) {
                Some((joiner, part)) => joiner.push(&part),
                None => Some(datagram.to_vec()),
            };
            let whole = |packet: Vec<u8>| {
                (RecvMeta { len: packet.len(), stride: packet.len(), ..*meta }, packet)
            };
            self.ready.extend(packet.map(whole));
        }
    }

    fn take(&mut self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> usize {
        let count = self.ready.len().min(buffers.len()).min(metas.len());
        for (n, (meta, bytes)) in self.ready.drain(..count).enumerate() {
            buffers[n][..bytes.len()].copy_from_slice(&bytes);
            metas[n] = meta;
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::parts::{MAX_PACKET, split};

    /// Receives each batch of equally long datagrams into a buffer of its own, two in a call. Returns the packets that quinn gets.
    fn receive(join: &Join, batches: &[Vec<&[u8]>]) -> Vec<Vec<u8>> {
        let (mut memory, mut metas) = (vec![0; 2 << 16], [RecvMeta::default(); 2]);
        let mut buffers: Vec<_> = memory.chunks_mut(1 << 16).map(IoSliceMut::new).collect();
        let (mut calls, mut packets) = (batches.chunks(2), Vec::new());
        while let Poll::Ready(count) = join.poll_recv(&mut buffers, &mut metas, |buffers, metas| {
            let Some(batches) = calls.next() else { return Poll::Pending };
            for (n, batch) in batches.iter().enumerate() {
                (metas[n].len, metas[n].stride) = (batch.concat().len(), batch[0].len());
                buffers[n][..metas[n].len].copy_from_slice(&batch.concat());
            }
            Poll::Ready(Ok(batches.len()))
        }) {
            for (meta, buffer) in metas.iter().zip(&buffers).take(count.unwrap()) {
                packets.extend(buffer[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
            }
        }
        packets
    }

    proptest! {
        #[test]
        fn packets_keep_their_order_in_any_batches(
            size in 1500..=usize::from(MAX_PACKET),
            last in 1..1500_usize,
            lengths in prop::collection::vec(1..44_usize, 1..8),
        ) {
            let join = Arc::new(Join::default());
            let offer = join.offer().unwrap();
            let sent: Vec<_> = (0..3 * size + last).map(|n| (n % 251) as u8 | 0x80).collect();
            let (datagrams, stride) = split(&sent, size, 1472, offer.token, &mut 0);
            let (mut datagrams, plain) = (datagrams.chunks(stride), &[0x41; 30][..]);
            let batches = lengths.iter().cycle().map(|n| datagrams.by_ref().take(*n).collect());
            let batches = batches.take_while(|batch: &Vec<_>| !batch.is_empty());
            let batches: Vec<_> = [vec![plain]].into_iter().chain(batches).chain([vec![plain]]).collect();
            let expected: Vec<_> = [plain].into_iter().chain(sent.chunks(size)).chain([plain]).collect();
            prop_assert!(receive(&join, &batches) == expected);
        }
    }

    #[test]
    fn forged_parts_spoil_no_packet_and_take_no_memory() {
        let join = Arc::new(Join::default());
        let (offer, packet) = (join.offer().unwrap(), [1; 4000]);
        let (real, stride) = split(&packet, 4000, 1472, offer.token, &mut 0);
        let (forged, _) = split(&[2; 40_000], 4000, 1472, Token(!offer.token.0), &mut 0);
        let mixed = |real| forged.chunks(stride).take(29).chain([real]).collect();
        let packets = receive(&join, &real.chunks(stride).map(mixed).collect::<Vec<_>>());
        assert_eq!((packets.len(), packets.last().unwrap().as_slice()), (3 * 29 + 1, &packet[..]));
        drop(offer);
        assert!(join.0.lock().joiners.is_empty());
    }
}
