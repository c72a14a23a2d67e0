//! Reads the frames of gRPC streams as slices of the packets in which they have arrived.
//!
//! tonic copies all data into a buffer of its own. Making each frame contiguous before that would cost a tenth of the receiver's CPU time.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::{io, mem};

use bytes::Bytes;
use tokio::io::AsyncReadExt;

use super::stream::Buffered;
use crate::node_state::memory::Account;
use crate::payload::grpc::MAX_STREAMED_PART;
use crate::wire::items::{Frame, HEADER, Header, Kind, READ_BUFFER, Run};

/// Shorter slices are copied, in bytes. Each slice keeps up to 64 KiB of packets allocated.
const MIN_SLICE: usize = 8 * 1024;

/// Like [`Run::read`], but an item may have [more](Frame::more) than one slice. Not while `memory` is short, because
/// the slices keep packets allocated that it does not count.
pub(super) async fn read<F: Future>(
    from: &mut Buffered,
    memory: &Account,
    reserve: impl FnOnce(usize) -> F,
) -> io::Result<Option<Run>> {
    if !from.is_empty() {
        return Run::read(from, reserve).await;
    }
    let mut header = [0; HEADER];
    match from.reader.read(&mut header).await? {
        0 => return Ok(None),
        read => from.reader.read_exact(&mut header[read..]).await?,
    };
    let header @ Header { kind, len } = Header::parse(&header)?;
    if kind != Kind::Item
        || !(READ_BUFFER..=MAX_STREAMED_PART).contains(&len)
        || memory.is_under_pressure()
    {
        // A small frame fills the buffer, so the small ones after it are read in a run.
        return Run::read_body(from, header, reserve).await.map(Some);
    }
    let mut body = Slices { missing: len, ..Slices::default() };
    while let missing @ 1.. = body.missing {
        if !poll_fn(|cx| from.reader.poll_slices(cx, missing, |slice| body.push(slice))).await? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let mut more = body.finish();
    Ok(Some(Frame { kind, body: more.pop_front().unwrap_or_default(), more }.into()))
}

/// The body of a frame that is arriving.
#[derive(Default)]
struct Slices {
    slices: VecDeque<Bytes>,
    /// The short slices after those.
    copied: Vec<u8>,
    /// How many bytes are still to come.
    missing: usize,
}

impl Slices {
    fn push(&mut self, slice: Bytes) {
        let len = slice.len();
        if len >= MIN_SLICE {
            self.flush();
            self.slices.push_back(slice);
        } else {
            // So many short slices in a row show that the packets are small, and that the rest will be copied too.
            if self.copied.len() >= MIN_SLICE {
                self.copied.reserve_exact(self.missing);
            }
            self.copied.extend_from_slice(&slice);
        }
        self.missing -= len;
    }

    fn flush(&mut self) {
        if !self.copied.is_empty() {
            self.slices.push_back(mem::take(&mut self.copied).into_boxed_slice().into());
        }
    }

    fn finish(mut self) -> VecDeque<Bytes> {
        self.flush();
        self.slices
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_keep_their_order_and_only_long_slices_are_shared(
            lens in prop::collection::vec(prop_oneof![0..1500_usize, 0..2 * MIN_SLICE], 0..20),
        ) {
            let whole: Bytes = (0..lens.iter().sum()).map(|n: usize| (n % 251) as u8).collect();
            let (mut body, mut rest) = (Slices { missing: whole.len(), ..Slices::default() }, whole.clone());
            lens.iter().for_each(|len| body.push(rest.split_to(*len)));
            let slices = Vec::from(body.finish());
            prop_assert!(slices.concat() == whole);
            let shared = slices.iter().filter(|slice| whole.as_ptr_range().contains(&slice.as_ptr()));
            prop_assert!(shared.map(Bytes::len).eq(lens.into_iter().filter(|len| *len >= MIN_SLICE)));
        }
    }
}
