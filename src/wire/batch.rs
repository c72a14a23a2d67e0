//! Batches on the wire: small calls that are ready together share a bidirectional stream.

use bytes::{Buf, BufMut, BytesMut};

use crate::wire::bidi::{Kind, Tier, announced};
use crate::wire::frame::PREFIX;
pub(crate) use crate::wire::message::MAX_MESSAGE;

/// The most calls in a batch.
pub(crate) const MAX_CALLS: usize = 32;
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

/// Why a batch is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("its opening announces {0} bytes, and must have {expected}", expected = 1 + OPENING)]
    Opening(usize),
    #[error("it announces {0} calls, and may have 1 to {MAX_CALLS}")]
    Count(u8),
    #[error("a request announces {0} bytes, and may have 1 to {MAX_MESSAGE}")]
    RequestLength(u32),
    #[error("it has more requests than it announces")]
    TooManyRequests,
    #[error("its requests have more than {MAX_REQUESTS} bytes")]
    TooLong,
    #[error("a request is of kind {0}, which no batch may hold")]
    Kind(u8),
    #[error("it ends within request {0}")]
    Incomplete(Index),
    #[error("it cancels call {0} twice, or no batch has such a call")]
    Cancellation(Index),
}

impl Requests {
    pub(crate) fn new(calls: u8) -> Result<Self, Malformed> {
        if !(1..=MAX_CALLS).contains(&calls.into()) {
            return Err(Malformed::Count(calls));
        }
        Ok(Self { calls_left: calls, bytes_left: MAX_REQUESTS })
    }

    pub(crate) fn has_next(&self) -> bool {
        self.calls_left > 0
    }

    /// Returns the tier of the next request and the length of its rest.
    pub(crate) fn read_head(
        &mut self,
        [prefix @ .., kind]: [u8; HEAD],
    ) -> Result<(Tier, usize), Malformed> {
        let len = announced(prefix).filter(|len| *len <= MAX_MESSAGE);
        let len = len.ok_or(Malformed::RequestLength(u32::from_be_bytes(prefix)))?;
        self.calls_left = self.calls_left.checked_sub(1).ok_or(Malformed::TooManyRequests)?;
        self.bytes_left = self.bytes_left.checked_sub(PREFIX + len).ok_or(Malformed::TooLong)?;
        match Kind::from_byte(kind) {
            Some(Kind::Call(tier)) if tier != Tier::Reserved => Ok((tier, len - 1)),
            _ => Err(Malformed::Kind(kind)),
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
        for calls in [0, 33] {
            assert_eq!(Requests::new(calls).err(), Some(Malformed::Count(calls)));
        }
        let first = |len, kind| Requests::new(32).unwrap().read_head(head(len, kind));
        assert_eq!(first(4096, 33), Ok((Tier::Depth(1), 4095)));
        for len in [0, 4097] {
            assert_eq!(first(len, 0), Err(Malformed::RequestLength(len as u32)));
        }
        for kind in [1, 2, 4] {
            assert_eq!(first(9, kind), Err(Malformed::Kind(kind)));
        }
        let fitting = |calls, len| {
            let mut requests = Requests::new(calls).unwrap();
            std::iter::from_fn(|| requests.read_head(head(len, 0)).ok()).count()
        };
        assert_eq!([fitting(3, 20), fitting(32, 4092), fitting(32, 4093)], [3, 8, 7]);
        let response = |len: u16| read_response_head([9, 0, 0, (len >> 8) as u8, len as u8]);
        assert_eq!([0, 4096, 4097].map(response), [None, Some((9, 4096)), None]);
    }
}
