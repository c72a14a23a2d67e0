//! Batches on the wire: small calls that are ready together share a bidirectional stream.

use bytes::{Buf, BufMut, BytesMut};

use crate::wire::bidi::{Kind, Tier, announced};
use crate::wire::frame::PREFIX;

/// The most calls in a batch.
pub(crate) const MAX_CALLS: usize = 32;
/// The greatest length of a request or response in a batch, without its prefix.
pub(crate) const MAX_MESSAGE: usize = 4096;
/// The greatest length of all requests of a batch, with their prefixes.
pub(crate) const MAX_REQUESTS: usize = 32 * 1024;

/// Names a batch among those that one node has sent to a peer.
pub(crate) type BatchId = u64;
/// Names a call by its position in its batch.
pub(crate) type Index = u8;

/// The length of the fields with which the stream of a batch, or of a moved response, begins.
pub(crate) const OPENING: usize = size_of::<BatchId>() + 1;
/// The length of what precedes the content of a request or response in a batch.
pub(crate) const HEAD: usize = PREFIX + 1;

/// Appends what a stream begins with. `number` is a batch's count of calls, or the index of a moved response.
pub(crate) fn put_opening(buf: &mut BytesMut, kind: Kind, id: BatchId, number: u8) {
    buf.put_u32(1 + OPENING as u32);
    buf.put_u8(kind.to_byte());
    buf.put_u64(id);
    buf.put_u8(number);
}

/// Decodes the batch and the number of an opening.
pub(crate) fn read_opening(fields: [u8; OPENING]) -> (BatchId, u8) {
    let mut fields = &fields[..];
    (fields.get_u64(), fields.get_u8())
}

/// Checks the requests of one batch against the limits, as they arrive.
pub(crate) struct Requests {
    calls_left: u8,
    bytes_left: usize,
}

impl Requests {
    /// `None` if no batch may have so many calls.
    pub(crate) fn new(calls: u8) -> Option<Self> {
        let is_valid = (1..=MAX_CALLS).contains(&calls.into());
        is_valid.then_some(Self { calls_left: calls, bytes_left: MAX_REQUESTS })
    }

    pub(crate) fn has_next(&self) -> bool {
        self.calls_left > 0
    }

    /// Returns the tier of the next request and the length of its rest. `None` if a batch may not hold it.
    pub(crate) fn read_head(&mut self, [prefix @ .., kind]: [u8; HEAD]) -> Option<(Tier, usize)> {
        let len = announced(prefix).filter(|len| *len <= MAX_MESSAGE)?;
        self.calls_left = self.calls_left.checked_sub(1)?;
        self.bytes_left = self.bytes_left.checked_sub(PREFIX + len)?;
        match Kind::from_byte(kind)? {
            Kind::Call(tier) if tier != Tier::Reserved => Some((tier, len - 1)),
            _ => None,
        }
    }
}

/// Returns the call that a response is for, and the length of its content. `None` if a batch may not hold it.
pub(crate) fn read_response_head([index, prefix @ ..]: [u8; HEAD]) -> Option<(Index, usize)> {
    Some((index, announced(prefix).filter(|len| *len <= MAX_MESSAGE)?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::wire::call::{Trace, request, response, set_time_left};
    use crate::wire::codec;

    fn head(len: usize, kind: u8) -> [u8; HEAD] {
        let [a, b, c, d] = (len as u32).to_be_bytes();
        [a, b, c, d, kind]
    }

    #[test]
    fn the_example_in_the_documentation_is_what_this_code_writes() {
        let (_, example) =
            include_str!("../../docs/wire.md").split_once("This batch asks").unwrap();
        let lines = example.split("```").nth(1).unwrap().lines().skip(1);
        let hex = lines.flat_map(|line| line.split("  ").next().unwrap().split_whitespace());
        let documented: Vec<_> = hex.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
        let mut written = BytesMut::new();
        put_opening(&mut written, Kind::Batch, 7, 3);
        for key in ["a", "b", "c"] {
            let mut call =
                request("get", &Trace::default(), |buf| codec::encode(key, buf).map(|()| None))
                    .unwrap()
                    .buf;
            set_time_left(&mut call, Duration::from_millis(1500));
            written.extend_from_slice(&call);
        }
        written.put_slice(&[2, 1]);
        written.extend_from_slice(
            &response(|buf| codec::encode("1", buf).map(|()| None)).unwrap().buf,
        );
        put_opening(&mut written, Kind::Moved, 7, 0);
        assert_eq!(documented, written);
        assert_eq!(read_opening(*written.last_chunk().unwrap()), (7, 0));
    }

    #[test]
    fn what_exceeds_the_limits_of_a_batch_is_refused() {
        assert!(Requests::new(0).is_none() && Requests::new(33).is_none());
        let first = |len, kind| Requests::new(32).unwrap().read_head(head(len, kind));
        assert_eq!(first(4096, 33), Some((Tier::Depth(1), 4095)));
        assert_eq!([first(0, 0), first(4097, 0), first(9, 1), first(9, 2), first(9, 4)], [None; 5]);
        let fitting = |calls, len| {
            let mut requests = Requests::new(calls).unwrap();
            std::iter::from_fn(|| requests.read_head(head(len, 0))).count()
        };
        assert_eq!([fitting(3, 20), fitting(32, 4092), fitting(32, 4093)], [3, 8, 7]);
        let response = |len: u16| read_response_head([9, 0, 0, (len >> 8) as u8, len as u8]);
        assert_eq!([0, 4096, 4097].map(response), [None, Some((9, 4096)), None]);
    }
}
