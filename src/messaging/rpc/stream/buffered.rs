//! [`Buffered`]: like tokio's `BufReader`, but without a buffer while the stream is idle.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};

use super::StreamReader;
use crate::wire::items::READ_BUFFER;

pub(crate) struct Buffered {
    pub(crate) reader: StreamReader,
    bytes: Vec<u8>,
    /// How many of them were consumed.
    at: usize,
}

impl Buffered {
    pub(crate) fn new(reader: StreamReader) -> Self {
        Self { reader, bytes: Vec::new(), at: 0 }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Frees the consumed bytes if they are the larger part. The rest may stay unread for long.
    pub(crate) fn shrink(&mut self) {
        if self.at > self.bytes.len() / 2 {
            self.bytes = self.bytes[std::mem::take(&mut self.at)..].to_vec();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

impl AsyncBufRead for Buffered {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let Self { reader, bytes, at } = self.get_mut();
        if bytes.is_empty() {
            ready!(reader.poll_slices(cx, READ_BUFFER, |slice| bytes.extend_from_slice(&slice)))?;
        }
        Poll::Ready(Ok(&bytes[*at..]))
    }

    fn consume(mut self: Pin<&mut Self>, len: usize) {
        self.at += len;
        if self.at >= self.bytes.len() {
            self.bytes = Vec::new();
            self.at = 0;
        }
    }
}

impl AsyncRead for Buffered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_empty() && buf.remaining() >= READ_BUFFER {
            return Pin::new(&mut self.reader).poll_read(cx, buf);
        }
        let bytes = ready!(self.as_mut().poll_fill_buf(cx))?;
        let len = bytes.len().min(buf.remaining());
        buf.put_slice(&bytes[..len]);
        self.consume(len);
        Poll::Ready(Ok(()))
    }
}
