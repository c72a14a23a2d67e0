//! The frames on the byte stream of subscriptions, and on those of typed streams.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes};
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt,
};

use crate::util::text::{MAX_ERROR_BYTES, escape_truncated, truncate};
use crate::wire::control::Codes;
use crate::wire::frame::PIECE;

/// The name of a byte stream that carries one subscription.
pub(crate) const FEED_STREAM: &str = "cluster-quic/feed";

/// How the names of the byte streams of streaming RPCs begin, because a path does with a slash.
pub(crate) const GRPC_STREAMS: &str = "cluster-quic/streams//";

/// The credit with which a subscription begins, in bytes.
pub(crate) const WINDOW: u64 = 64 * 1024;
/// The longest frame from a subscriber.
pub(crate) const MAX_REQUEST: usize = 64 * 1024;
pub(crate) const MAX_SUBSCRIPTIONS: usize = 4096;
/// Small frames are read in runs of up to this size. Larger ones bypass the buffer.
pub(crate) const READ_BUFFER: usize = 16 * 1024;
pub(crate) const HEADER: usize = 13;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Subscribe = 0,
    Credit = 1,
    Cancel = 2,
    Accepted = 3,
    Item = 4,
    End = 5,
    Error = 6,
    NoHandler = 7,
    Undecodable = 8,
    Failed = 9,
    /// Only for a peer with the extension.
    SubscribeWithContext = 10,
    Refused = 11,
    /// This and the next only for a peer that reads [`Codes::Numbers`].
    ShuttingDown = 12,
    DeadlinePassed = 13,
    /// The server is short of memory, and waits for a [`Demand`](Self::Demand). Only for a peer with the extension.
    Paused = 14,
    /// The subscriber's application has read up to a [`Paused`](Self::Paused) frame, and waits for the next one.
    Demand = 15,
}

/// Why a subscription or typed stream has ended early, unless that is the application's own error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Abort {
    NoHandler,
    /// The server is shutting down, and has run no handler.
    ShuttingDown,
    /// The server is shutting down, and has ended a running handler.
    Interrupted,
    DeadlinePassed,
    Refused(String),
    Undecodable(String),
    Failed(String),
}

impl Abort {
    /// The kind and the body of its frame. `Interrupted` arises only with older peers, so it needs no number.
    pub(crate) fn encode(&self, codes: Codes) -> (Kind, &str) {
        const SHUTTING_DOWN: &str = "the node is shutting down";
        let (kind, text) = match self {
            Self::ShuttingDown if codes == Codes::Numbers => (Kind::ShuttingDown, ""),
            Self::DeadlinePassed if codes == Codes::Numbers => (Kind::DeadlinePassed, ""),
            Self::NoHandler => (Kind::NoHandler, ""),
            Self::ShuttingDown => (Kind::NoHandler, SHUTTING_DOWN),
            Self::Interrupted => (Kind::Failed, SHUTTING_DOWN),
            Self::DeadlinePassed => (Kind::Failed, "the deadline has passed"),
            Self::Refused(text) => (Kind::Refused, text.as_str()),
            Self::Undecodable(text) => (Kind::Undecodable, text.as_str()),
            Self::Failed(text) => (Kind::Failed, text.as_str()),
        };
        (kind, truncate(text, MAX_ERROR_BYTES))
    }

    /// Its whole frame in a typed stream.
    pub(crate) fn to_frame(&self, codes: Codes) -> Bytes {
        let (kind, text) = self.encode(codes);
        Frame::encode(kind, text.as_bytes())
    }

    pub(crate) fn parse(frame: &Frame) -> Self {
        let text = String::from_utf8_lossy(&frame.body);
        for abort in [Self::ShuttingDown, Self::Interrupted, Self::DeadlinePassed] {
            if abort.encode(Codes::Sentences) == (frame.kind, &*text) {
                return abort;
            }
        }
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
    pub(crate) id: u64,
    pub(crate) body: Bytes,
    /// The further slices of the body. Only a zero-copy read has any.
    pub(crate) more: VecDeque<Bytes>,
}

#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) id: u64,
    /// Of the body.
    pub(crate) len: usize,
}

impl Header {
    /// The credit that the frame takes. An empty item takes memory too.
    #[inline]
    pub(crate) fn cost(self) -> u64 {
        if self.kind == Kind::Item { self.len as u64 + 64 } else { 0 }
    }

    #[inline]
    pub(crate) fn encode(self) -> [u8; HEADER] {
        let mut header = [self.kind as u8; HEADER];
        header[1..9].copy_from_slice(&self.id.to_be_bytes());
        // A payload is shorter than 16 MiB.
        header[9..].copy_from_slice(&(self.len as u32).to_be_bytes());
        header
    }

    /// Fails unless it is of a known kind, and its body has at most `limit` bytes.
    pub(crate) fn parse(bytes: &[u8; HEADER], limit: usize) -> io::Result<Self> {
        let header = Self::decode(bytes).filter(|header| header.len <= limit);
        header.ok_or_else(|| breach("unknown or oversized frame"))
    }

    /// `None` if it is incomplete or of no known kind.
    #[inline]
    fn decode(bytes: &[u8]) -> Option<Self> {
        use Kind::*;
        const KINDS: [Kind; 16] = [
            Subscribe,
            Credit,
            Cancel,
            Accepted,
            Item,
            End,
            Error,
            NoHandler,
            Undecodable,
            Failed,
            SubscribeWithContext,
            Refused,
            ShuttingDown,
            DeadlinePassed,
            Paused,
            Demand,
        ];
        let mut header = &bytes.first_chunk::<HEADER>()?[..];
        let kind = *KINDS.get(usize::from(header.get_u8()))?;
        Some(Self { kind, id: header.get_u64(), len: header.get_u32() as usize })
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

/// Sets the id of the whole frames with which `bytes` begin, and returns their length.
pub(crate) fn assign_id(bytes: &mut [u8], id: u64) -> usize {
    let mut at = 0;
    loop {
        let Some(header) = headers(&bytes[at..]).next() else { return at };
        bytes[at..][..HEADER].copy_from_slice(&Header { id, ..header }.encode());
        at += HEADER + header.len;
    }
}

/// Whole frames of one subscription, in memory of their own. So an unread subscription pins no items of others.
#[derive(Default)]
pub(crate) struct Run {
    pub(crate) id: u64,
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
    /// Reads a frame, and those of its subscription that follow in the buffer. Returns `None` at the end of the stream.
    pub(crate) async fn read(
        from: &mut (impl AsyncBufRead + Unpin),
        limit: usize,
    ) -> io::Result<Option<Self>> {
        Self::read_reserving(from, limit, |_| std::future::ready(())).await
    }

    /// The same. While a frame of more than [`READ_BUFFER`] bytes arrives, it holds what `reserve` yields for that length.
    pub(crate) async fn read_reserving<F: Future>(
        from: &mut (impl AsyncBufRead + Unpin),
        limit: usize,
        reserve: impl FnOnce(usize) -> F,
    ) -> io::Result<Option<Self>> {
        let buffered = from.fill_buf().await?;
        if buffered.is_empty() {
            return Ok(None);
        }
        let first = headers(buffered).next().filter(|first| first.len <= limit);
        if let Some(Header { id, .. }) = first {
            let run = headers(buffered).take_while(|next| next.id == id && next.len <= limit);
            let frames =
                Bytes::copy_from_slice(&buffered[..run.map(|next| HEADER + next.len).sum()]);
            from.consume(frames.len());
            return Ok(Some(Self { id, frames, ..Self::default() }));
        }
        let mut header = [0; HEADER];
        from.read_exact(&mut header).await?;
        Self::read_body(from, Header::parse(&header, limit)?, reserve).await.map(Some)
    }

    /// Reads the rest of the frame that begins with `header`.
    pub(crate) async fn read_body<F: Future>(
        from: &mut (impl AsyncRead + Unpin),
        header: Header,
        reserve: impl FnOnce(usize) -> F,
    ) -> io::Result<Self> {
        let Header { id, len, .. } = header;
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
        Ok(Self { id, frames: frame.into(), ..Self::default() })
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
        let Some(Header { kind, id, len }) = Header::decode(&self.frames) else {
            return self.sliced.take().map(|frame| *frame);
        };
        self.frames.advance(HEADER);
        // The last frame takes the memory with it.
        let body = match self.frames.len() == len {
            true => std::mem::take(&mut self.frames),
            false => self.frames.split_to(len),
        };
        Some(Frame::new(kind, id, body))
    }
}

impl Frame {
    #[inline]
    pub(crate) fn new(kind: Kind, id: u64, body: Bytes) -> Self {
        Self { kind, id, body, more: VecDeque::new() }
    }

    /// A whole frame of a typed stream, whose id is always 0.
    pub(crate) fn encode(kind: Kind, body: &[u8]) -> Bytes {
        [&Header { kind, id: 0, len: body.len() }.encode()[..], body].concat().into()
    }

    pub(crate) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let header = Header { kind: self.kind, id: self.id, len: self.body.len() };
        to.write_all(&header.encode()).await?;
        to.write_all(&self.body).await
    }
}

pub(crate) fn breach(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abort_keeps_its_released_bytes() {
        for (abort, kind, body) in [
            (Abort::NoHandler, 7, ""),
            (Abort::ShuttingDown, 7, "the node is shutting down"),
            (Abort::Interrupted, 9, "the node is shutting down"),
            (Abort::DeadlinePassed, 9, "the deadline has passed"),
            (Abort::Undecodable("why".into()), 8, "why"),
            (Abort::Failed("why".into()), 9, "why"),
            (Abort::Refused("the deadline has passed".into()), 11, "the deadline has passed"),
        ] {
            let frames = abort.to_frame(Codes::Sentences);
            let frame = Run { frames, ..Run::default() }.next().unwrap();
            assert_eq!((frame.kind as u8, &frame.body[..]), (kind, body.as_bytes()));
            assert_eq!(Abort::parse(&frame), abort);
        }
    }

    #[test]
    fn an_abort_between_new_nodes_needs_no_sentence() {
        for (abort, kind) in [(Abort::ShuttingDown, 12), (Abort::DeadlinePassed, 13)] {
            let frames = abort.to_frame(Codes::Numbers);
            let frame = Run { frames, ..Run::default() }.next().unwrap();
            assert_eq!((frame.kind as u8, frame.body.len()), (kind, 0));
            assert_eq!(Abort::parse(&frame), abort);
        }
    }
}
