//! Large packets: a QUIC packet that travels as several datagrams. Pure.
//!
//! ```text
//! mark (1)  token (8)  packet number (2)  packet length (2)  piece length (2)  index (1)  piece, and any padding
//! ```

use std::collections::VecDeque;

use bytes::{Buf, BufMut};

/// The longest packet. Four fit one system call, and quinn's binary search below this bound ends at 1471 and at 6500 bytes.
pub(crate) const MAX_PACKET: u16 = 15_194;
pub(crate) const MAX_PARTS: usize = 16;
pub(crate) const HEADER: usize = 16;

/// The first byte of a part. With the token after it, a part looks like a QUIC packet with a short header.
const MARK: u8 = 0x50;

/// How many incomplete packets a connection keeps.
pub(crate) const MAX_INCOMPLETE: usize = 4;
/// An incomplete packet is forgotten once the numbers have moved on so far, long before they wrap around.
const MAX_AGE: u16 = 64;

/// The receiver's secret for one connection. A sender that is not on the path cannot make parts without it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Token(pub(crate) u64);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token")
    }
}

/// Turns `packets` of `size` bytes each into datagrams of at most `datagram` bytes. Returns them, and the length of each. The last
/// packet and the last datagram may be shorter.
pub(crate) fn split(
    packets: &[u8],
    size: usize,
    datagram: usize,
    token: Token,
    number: &mut u16,
) -> (Vec<u8>, usize) {
    let count = size.div_ceil(datagram - HEADER);
    let piece = size.div_ceil(count);
    let stride = HEADER + piece;
    let mut out = Vec::with_capacity(packets.len().div_ceil(size) * count * stride);
    for packet in packets.chunks(size) {
        // Segmentation offload needs datagrams of one length.
        out.resize(out.len().next_multiple_of(stride), 0);
        if packet.len() <= stride {
            out.extend_from_slice(packet);
            continue;
        }
        let mut header = [MARK; HEADER];
        let mut fields = &mut header[1..];
        fields.put_u64(token.0);
        [*number, packet.len() as u16, piece as u16].into_iter().for_each(|n| fields.put_u16(n));
        for (index, bytes) in (0..).zip(packet.chunks(piece)) {
            header[HEADER - 1] = index;
            out.extend_from_slice(&header);
            out.extend_from_slice(bytes);
        }
        *number = number.wrapping_add(1);
    }
    (out, stride)
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Part<'a> {
    pub(crate) token: Token,
    packet: PacketId,
    index: usize,
    bytes: &'a [u8],
}

/// What the parts of one packet have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PacketId {
    number: u16,
    len: u16,
    piece: u16,
}

impl<'a> Part<'a> {
    /// `None` unless the datagram has the form of a part.
    pub(crate) fn parse(datagram: &'a [u8]) -> Option<Self> {
        let ([MARK, header @ ..], rest) = datagram.split_first_chunk::<HEADER>()? else {
            return None;
        };
        let mut header = &header[..];
        let token = Token(header.get_u64());
        let [number, len, piece] = [(); 3].map(|()| header.get_u16());
        let (packet, index) = (PacketId { number, len, piece }, usize::from(header.get_u8()));
        let (left, piece) = (usize::from(len), usize::from(piece));
        if len > MAX_PACKET || left > MAX_PARTS * piece || index * piece >= left {
            return None;
        }
        Some(Self { token, packet, index, bytes: rest.get(..piece.min(left - index * piece))? })
    }
}

/// Turns `batch`, which has datagrams of `stride` bytes, into packets of one length, of which the last may be shorter. Returns how many
/// bytes they have together, and that length.
///
/// That saves a [`Joiner`]'s copy where a send arrives as it has left. Returns `None` and changes nothing unless the batch has just
/// the parts of whole packets, in order, with one token that `is_offered`.
pub(crate) fn join_in_place(
    batch: &mut [u8],
    stride: usize,
    is_offered: impl FnOnce(Token) -> bool,
) -> Option<(usize, usize)> {
    let first = Part::parse(batch.get(..stride)?).filter(|first| is_offered(first.token))?;
    let (token, size) = (first.token, first.packet.len);
    let (mut packet, mut missing, mut index) = (first.packet, 0, 0);
    for datagram in batch.chunks(stride) {
        let part = Part::parse(datagram).filter(|part| part.token == token)?;
        if missing == 0 && packet.len == size && part.packet.len <= size {
            (packet, missing, index) = (part.packet, usize::from(part.packet.len), 0);
        }
        if missing == 0 || (part.packet, part.index) != (packet, index) {
            return None;
        }
        (missing, index) = (missing - part.bytes.len(), index + 1);
    }
    if missing > 0 {
        return None;
    }
    let mut len = 0;
    for start in (0..batch.len()).step_by(stride) {
        let bytes = Part::parse(&batch[start..]).map_or(0, |part| part.bytes.len());
        batch.copy_within(start + HEADER..start + HEADER + bytes, len);
        len += bytes;
    }
    Some((len, size.into()))
}

/// Joins the parts of one connection. It holds at most [`MAX_INCOMPLETE`] times [`MAX_PACKET`] bytes.
#[derive(Debug, Default)]
pub(crate) struct Joiner(VecDeque<Incomplete>);

#[derive(Debug)]
struct Incomplete {
    id: PacketId,
    /// A bit for each part.
    missing: u32,
    bytes: Vec<u8>,
}

impl Joiner {
    /// Returns the packet that this part completes.
    pub(crate) fn push(&mut self, part: &Part<'_>) -> Option<Vec<u8>> {
        let at = self.0.iter().position(|packet| packet.id == part.packet);
        let at = at.unwrap_or_else(|| self.begin(part.packet));
        let Incomplete { id, missing, bytes } = &mut self.0[at];
        let offset = part.index * usize::from(id.piece);
        if offset < bytes.len() {
            bytes[offset..][..part.bytes.len()].copy_from_slice(part.bytes);
        } else {
            bytes.resize(offset, 0);
            bytes.extend_from_slice(part.bytes);
        }
        *missing &= !(1 << part.index);
        (*missing == 0).then(|| self.0.remove(at)).flatten().map(|packet| packet.bytes)
    }

    /// The memory of its incomplete packets.
    pub(crate) fn held(&self) -> usize {
        self.0.iter().map(|packet| packet.bytes.capacity()).sum()
    }

    fn begin(&mut self, id: PacketId) -> usize {
        let age = |old: &Incomplete| id.number.wrapping_sub(old.id.number) as i16;
        self.0.retain(|old| age(old).unsigned_abs() < MAX_AGE);
        if self.0.len() == MAX_INCOMPLETE {
            self.0.pop_front();
        }
        let missing = (1 << id.len.div_ceil(id.piece)) - 1;
        self.0.push_back(Incomplete { id, missing, bytes: Vec::with_capacity(id.len.into()) });
        self.0.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TOKEN: Token = Token(0x0102_0304_0506_0708);

    /// Each part with the index of its packet.
    fn parts(sent: &[u8], size: usize, datagram: usize, mut number: u16) -> Vec<(usize, Vec<u8>)> {
        let (bytes, stride) = split(sent, size, datagram, TOKEN, &mut number);
        assert!(stride <= datagram);
        let each = size.div_ceil(stride - HEADER);
        bytes.chunks(stride).enumerate().map(|(n, part)| (n / each, part.to_vec())).collect()
    }

    fn content(len: usize) -> Vec<u8> {
        (0..len).map(|n| (n % 251) as u8).collect()
    }

    fn join(parts: &[(usize, Vec<u8>)]) -> Vec<Vec<u8>> {
        let mut joiner = Joiner::default();
        let push = |(_, part): &(_, Vec<u8>)| {
            assert!(joiner.held() <= MAX_INCOMPLETE * usize::from(MAX_PACKET));
            joiner.push(&Part::parse(part).unwrap())
        };
        parts.iter().filter_map(push).collect()
    }

    proptest! {
        #[test]
        fn only_whole_sends_are_joined_in_place(
            size in 1473..=usize::from(MAX_PACKET),
            last in 1473..=usize::from(MAX_PACKET),
            lost: prop::sample::Index,
        ) {
            let sent = content(2 * size + last.min(size));
            let (whole, stride) = split(&sent, size, 1472, TOKEN, &mut 0);
            let mut batch = whole.clone();
            prop_assert_eq!(join_in_place(&mut batch, stride, |_| false), None);
            prop_assert_eq!(join_in_place(&mut batch, stride, |_| true), Some((sent.len(), size)));
            prop_assert!(batch[..sent.len()] == sent);
            let mut parts: Vec<_> = whole.chunks(stride).collect();
            parts.remove(lost.index(parts.len()));
            let mut batch = parts.concat();
            prop_assert_eq!(join_in_place(&mut batch, stride, |_| true), None);
            prop_assert!(batch == parts.concat());
        }

        #[test]
        fn a_packet_is_joined_if_all_its_parts_arrive(
            size in 1473..=usize::from(MAX_PACKET),
            datagram in 1200..=1472_usize,
            number in 65_530..=u16::MAX,
            // For each part: how often it arrives, and when.
            fates in prop::collection::vec((prop_oneof![1 => Just(0), 20 => 1..3_usize], any::<u8>()), 64),
        ) {
            let sent = content(MAX_INCOMPLETE * size);
            let parts = parts(&sent, size, datagram, number);
            let mut fated: Vec<_> = parts.into_iter().zip(fates).collect();
            fated.sort_by_key(|(_, (_, when))| *when);
            let is_whole = |n: &usize| fated.iter().all(|((of, _), (times, _))| of != n || *times > 0);
            let arrivals = fated.iter().flat_map(|(part, (times, _))| vec![part.clone(); *times]);
            let joined = join(&arrivals.collect::<Vec<_>>());
            let whole: Vec<_> = (0..MAX_INCOMPLETE).filter(is_whole).map(|n| &sent[n * size..][..size]).collect();
            prop_assert!(whole.iter().all(|packet| joined.iter().any(|one| one == packet)));
            prop_assert!(joined.iter().all(|packet| whole.contains(&&packet[..])));
        }
    }

    #[test]
    fn lost_parts_hold_up_no_later_packet() {
        let sent = content(100 * 3000);
        let mut parts = parts(&sent, 3000, 1472, 0);
        parts.retain(|(n, part)| n % 10 == 9 || part[HEADER - 1] != 1);
        assert!(join(&parts) == sent.chunks(3000).skip(9).step_by(10).collect::<Vec<_>>());
    }

    #[test]
    fn impossible_parts_are_none() {
        let part = |len: u16, piece: u16, index: u8, bytes: usize| {
            let lengths = [len, piece].map(u16::to_be_bytes).concat();
            Part::parse(&[&[MARK; 11][..], &lengths, &[index], &vec![0; bytes]].concat()).is_some()
        };
        assert!(part(250, 100, 2, 50));
        assert!(!part(250, 100, 2, 49), "truncated");
        assert!(!part(250, 100, 3, 100), "beyond the end");
        assert!(!part(1601, 100, 0, 100), "too many parts");
        assert!(!part(MAX_PACKET + 1, 1400, 0, 1400) && !part(0, 0, 0, 0) && !part(9, 0, 0, 9));
    }
}
