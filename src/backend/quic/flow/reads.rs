//! Moves a stream's bytes from quinn into its [`Buffer`]: in order, or as they have arrived.

use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quinn::{ReadError, RecvStream};

use super::buffer::Buffer;
use super::reassembly::Reassembly;

/// How many chunks are taken from quinn under one lock.
const BATCH: usize = 8;

pub(super) enum End {
    Finished,
    /// The peer has sent more than its window.
    Overrun,
}

pub(super) fn read_all(
    cx: &mut Context<'_>,
    stream: &mut RecvStream,
    buffer: &mut Buffer,
    window: u64,
) -> Poll<Result<End, ReadError>> {
    let mut batch = [const { Bytes::new() }; BATCH];
    while buffer.len() as u64 <= window {
        let read = ready!(pin!(stream.read_chunks(&mut batch)).poll(cx))?;
        let Some(chunks) = read else { return Poll::Ready(Ok(End::Finished)) };
        batch[..chunks].iter_mut().for_each(|chunk| buffer.push(std::mem::take(chunk)));
    }
    Poll::Ready(Ok(End::Overrun))
}

/// The last ordered read must have been pending. Otherwise quinn may still hold duplicates of what it has returned.
pub(super) fn read_unordered(
    cx: &mut Context<'_>,
    stream: &mut RecvStream,
    reassembly: &mut Reassembly,
    buffer: &mut Buffer,
    consumed: u64,
    window: u64,
) -> Poll<Result<End, ReadError>> {
    while reassembly.needed_window(consumed).max(buffer.len() as u64) <= window {
        let read = ready!(pin!(stream.read_chunk(usize::MAX, false)).poll(cx))?;
        let Some(chunk) = read else { return Poll::Ready(Ok(End::Finished)) };
        reassembly.insert(chunk.offset, chunk.bytes, consumed, buffer);
    }
    Poll::Ready(Ok(End::Overrun))
}
