//! The frames on the byte stream of subscriptions, and on those of typed streams.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt};

use crate::util::text::{MAX_ERROR_BYTES, escape_truncated, truncate};
use crate::wire::frame::{MAX_FRAME, PIECE};

/// The name of a byte stream that carries one subscription.
pub(crate) const FEED_STREAM: &str = "cluster-quic/feed";

/// How the names of the byte streams of streaming RPCs begin, because a path does with a slash.
pub(crate) const GRPC_STREAMS: &str = "cluster-quic/streams//";

/// Small frames are read in runs of up to this size. Larger ones bypass the buffer.
pub(crate) const READ_BUFFER: usize = 16 * 1024;
/// A frame's header has its kind, eight unused bytes, and the length of its body.
pub(crate) const HEADER: usize = 13;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Subscribe = 0,
    Accepted = 3,
    Item = 4,
    End = 5,
    Error = 6,
    NoHandler = 7,
    Undecodable = 8,
    Failed = 9,
    Refused = 11,
    ShuttingDown = 12,
    DeadlinePassed = 13,
    /// The server is short of memory, and waits for a [`Demand`](Self::Demand).
    Paused = 14,
    /// The subscriber's application has read up to a [`Paused`](Self::Paused) frame, and waits for the next one.
    Demand = 15,
    /// The subscriber's last frame, with the number of items that its application has taken.
    Taken = 16,
}

impl Kind {
    #[inline]
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::Subscribe,
            3 => Self::Accepted,
            4 => Self::Item,
            5 => Self::End,
            6 => Self::Error,
            7 => Self::NoHandler,
            8 => Self::Undecodable,
            9 => Self::Failed,
            11 => Self::Refused,
            12 => Self::ShuttingDown,
            13 => Self::DeadlinePassed,
            14 => Self::Paused,
            15 => Self::Demand,
            16 => Self::Taken,
            _ => return None,
        })
    }
}

/// Why a subscription or typed stream has ended early, unless that is the application's own error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Abort {
    NoHandler,
    /// The server is shutting down, and has run no handler.
    ShuttingDown,
    DeadlinePassed,
    Refused(String),
    Undecodable(String),
    Failed(String),
}

impl Abort {
    /// The kind and the body of its frame.
    pub(crate) fn encode(&self) -> (Kind, &str) {
        let (kind, text) = match self {
            Self::NoHandler => (Kind::NoHandler, ""),
            Self::ShuttingDown => (Kind::ShuttingDown, ""),
            Self::DeadlinePassed => (Kind::DeadlinePassed, ""),
            Self::Refused(text) => (Kind::Refused, text.as_str()),
            Self::Undecodable(text) => (Kind::Undecodable, text.as_str()),
            Self::Failed(text) => (Kind::Failed, text.as_str()),
        };
        (kind, truncate(text, MAX_ERROR_BYTES))
    }

    /// Its whole frame in a typed stream.
    pub(crate) fn to_frame(&self) -> Bytes {
        let (kind, text) = self.encode();
        Frame::encode(kind, text.as_bytes())
    }

    pub(crate) fn parse(frame: &Frame) -> Self {
        let text = String::from_utf8_lossy(&frame.body);
        let escaped = || escape_truncated(&text, 1024);
        match frame.kind {
            Kind::NoHandler => Self::NoHandler,
            Kind::ShuttingDown => Self::ShuttingDown,
            Kind::DeadlinePassed => Self::DeadlinePassed,
            Kind::Refused => Self::Refused(escaped()),
            Kind::Undecodable => Self::Undecodable(escaped()),
            _ => Self::Failed(escaped()),
        }
    }
}

pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) body: Bytes,
    /// The further slices of the body. Only a zero-copy read has any.
    pub(crate) more: VecDeque<Bytes>,
}

#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    /// Of the body.
    pub(crate) len: usize,
}

impl Header {
    /// About how much of the subscriber's memory the frame takes. An empty item takes memory too.
    #[inline]
    pub(crate) fn cost(self) -> u64 {
        if self.kind == Kind::Item { self.len as u64 + 64 } else { 0 }
    }

    #[inline]
    pub(crate) fn encode(self) -> [u8; HEADER] {
        let mut header = [0; HEADER];
        header[0] = self.kind as u8;
        // A payload is shorter than 16 MiB.
        header[9..].copy_from_slice(&(self.len as u32).to_be_bytes());
        header
    }

    /// Fails unless it is of a known kind, and its body has at most [`MAX_FRAME`] bytes.
    pub(crate) fn parse(bytes: &[u8; HEADER]) -> io::Result<Self> {
        let header = Self::decode(bytes).filter(|header| header.len <= MAX_FRAME);
        header
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unknown or oversized frame"))
    }

    /// `None` if it is incomplete or of no known kind.
    #[inline]
    fn decode(bytes: &[u8]) -> Option<Self> {
        let &[kind, .., a, b, c, d] = bytes.first_chunk::<HEADER>()?;
        Some(Self { kind: Kind::from_byte(kind)?, len: u32::from_be_bytes([a, b, c, d]) as usize })
    }
}

/// The headers of the whole frames with which `bytes` begin.
fn headers(mut bytes: &[u8]) -> impl Iterator<Item = Header> {
    std::iter::from_fn(move || {
        let header = Header::decode(bytes)?;
        bytes = bytes[HEADER..].get(header.len..)?;
        Some(header)
    })
}

/// Whole frames, in memory of their own.
#[derive(Default)]
pub(crate) struct Run {
    frames: Bytes,
    /// Where the next frame begins.
    at: usize,
    /// In place of `frames`: the frame of a zero-copy read, which does pin the packets that it came in.
    sliced: Option<Box<Frame>>,
}

impl From<Frame> for Run {
    fn from(frame: Frame) -> Self {
        Self { sliced: Some(Box::new(frame)), ..Self::default() }
    }
}

impl Run {
    /// Reads a frame, and those that follow in the buffer. Returns `None` at the end of the stream.
    ///
    /// While a frame of more than [`READ_BUFFER`] bytes arrives, it holds what `reserve` yields for that length.
    pub(crate) async fn read<F: Future>(
        from: &mut (impl AsyncBufRead + Unpin),
        reserve: impl FnOnce(usize) -> F,
    ) -> io::Result<Option<Self>> {
        let buffered = from.fill_buf().await?;
        if buffered.is_empty() {
            return Ok(None);
        }
        let len = headers(buffered).map(|header| HEADER + header.len).sum();
        if len > 0 {
            let frames = Bytes::copy_from_slice(&buffered[..len]);
            from.consume(len);
            return Ok(Some(Self { frames, ..Self::default() }));
        }
        let mut header = [0; HEADER];
        from.read_exact(&mut header).await?;
        Self::read_body(from, Header::parse(&header)?, reserve).await.map(Some)
    }

    /// Reads the rest of the frame that begins with `header`.
    pub(crate) async fn read_body<F: Future>(
        from: &mut (impl AsyncRead + Unpin),
        header: Header,
        reserve: impl FnOnce(usize) -> F,
    ) -> io::Result<Self> {
        let len = header.len;
        let _reserved = if len > READ_BUFFER { Some(reserve(len).await) } else { None };
        // It grows with what arrives, and not with what is announced.
        let mut frame = Vec::with_capacity(HEADER + len.min(PIECE));
        frame.extend_from_slice(&header.encode());
        let mut body = from.take(len as u64);
        while body.limit() > 0 {
            if frame.len() == frame.capacity() {
                frame.reserve_exact(frame.len().min(body.limit() as usize));
            }
            if body.read_buf(&mut frame).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(Self { frames: frame.into(), ..Self::default() })
    }

    /// About how much memory its frames take.
    pub(crate) fn len(&self) -> usize {
        let sliced = self.sliced.iter().flat_map(|frame| frame.more.iter().chain([&frame.body]));
        self.frames.len() + sliced.map(Bytes::len).sum::<usize>()
    }

    /// Leaves out the frame of a zero-copy read.
    pub(crate) fn headers(&self) -> impl Iterator<Item = Header> {
        headers(&self.frames[self.at..])
    }

    /// Takes the next frame if it is an item, and not the last frame. Borrowing it costs much less than a [`Frame`].
    #[inline]
    pub(crate) fn inner_item(&mut self) -> Option<&[u8]> {
        let rest = &self.frames[self.at..];
        let Header { kind, len, .. } = Header::decode(rest)?;
        (kind == Kind::Item && HEADER + len < rest.len()).then(|| {
            self.at += HEADER + len;
            &rest[HEADER..][..len]
        })
    }
}

impl Iterator for Run {
    type Item = Frame;

    #[inline]
    fn next(&mut self) -> Option<Frame> {
        self.frames.advance(std::mem::take(&mut self.at));
        let Some(Header { kind, len }) = Header::decode(&self.frames) else {
            return self.sliced.take().map(|frame| *frame);
        };
        self.frames.advance(HEADER);
        // The last frame takes the memory with it.
        let body = match self.frames.len() == len {
            true => std::mem::take(&mut self.frames),
            false => self.frames.split_to(len),
        };
        Some(Frame::new(kind, body))
    }
}

impl Frame {
    #[inline]
    pub(crate) fn new(kind: Kind, body: Bytes) -> Self {
        Self { kind, body, more: VecDeque::new() }
    }

    /// A whole frame of a typed stream.
    pub(crate) fn encode(kind: Kind, body: &[u8]) -> Bytes {
        [&Header { kind, len: body.len() }.encode()[..], body].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abort_keeps_its_released_bytes() {
        for (abort, kind, body) in [
            (Abort::NoHandler, 7, ""),
            (Abort::ShuttingDown, 12, ""),
            (Abort::DeadlinePassed, 13, ""),
            (Abort::Undecodable("why".into()), 8, "why"),
            (Abort::Failed("why".into()), 9, "why"),
            (Abort::Refused("the deadline has passed".into()), 11, "the deadline has passed"),
        ] {
            let frames = abort.to_frame();
            let frame = Run { frames, ..Run::default() }.next().unwrap();
            assert_eq!((frame.kind as u8, &frame.body[..]), (kind, body.as_bytes()));
            assert_eq!(Abort::parse(&frame), abort);
        }
    }
}
