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
