//! The reading and the writing half of a byte stream.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use bytes::{Buf, Bytes};
use futures_util::future::Shared;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::task::coop;

use crate::backend::{BidiError, Ends, ReceiveHalf, SendHalf, StreamMonitor, Waiting};
use crate::error::{AssociationError, CallError, Limit, StreamError};
use crate::peer::caller_link::RawStream;
use crate::wire::bidi::{NO_HANDLER, NO_MEMORY, OWN_CODES, REFUSED, SHUTTING_DOWN, TOO_MANY};
use crate::wire::frame::{CHUNK, PIECE};

/// Dropped when the application has dropped a half, or has seen its end.
pub(super) type InUse = oneshot::Sender<()>;

/// Whether a handler has accepted a stream that this side has opened.
pub(super) type Verdict = Shared<Waiting<Result<(), BidiError>>>;

/// One direction of a stream.
enum Direction<H: ?Sized> {
    Open { half: Box<H>, _in_use: Option<InUse> },
    Ended(Result<(), BidiError>),
}

/// What the halves of a stream share with its owner.
pub(super) struct Ties {
    pub(super) reader: Option<InUse>,
    pub(super) writer: Option<InUse>,
    pub(super) verdict: Option<Verdict>,
}

pub(super) fn split(raw: RawStream, ties: Ties) -> (StreamReader, StreamWriter) {
    let RawStream { send, receive, monitor, .. } = raw;
    let sending = Direction::Open { half: send, _in_use: ties.writer };
    let receiving = Direction::Open { half: receive, _in_use: ties.reader };
    let writer = StreamWriter { direction: sending, verdict: ties.verdict, finished: false };
    (StreamReader { direction: receiving, monitor }, writer)
}

/// The read half of a [`ByteStream`](crate::ByteStream). Dropping it before the end of the stream tells the other side to stop
/// sending.
pub struct StreamReader {
    direction: Direction<dyn ReceiveHalf>,
    pub(crate) monitor: Arc<dyn StreamMonitor>,
}

impl fmt::Debug for StreamReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamReader")
    }
}

impl StreamReader {
    /// Stops reading. The other side's writes then fail with [`StreamError::Reset`], which holds `reason`.
    pub fn stop(mut self, reason: u32) {
        if let Direction::Open { half, .. } = &mut self.direction {
            half.stop(OWN_CODES + u64::from(reason));
        }
    }

    /// The limit for which the peer has refused the stream, if a read has failed with [`StreamError::TooMany`].
    pub(crate) fn limit(&self) -> Limit {
        match self.direction {
            Direction::Ended(Err(BidiError::Reset(NO_MEMORY))) => Limit::TotalMemory,
            _ => Limit::PeerStreams,
        }
    }

    /// See [`ReceiveHalf::keep_unread`].
    pub(crate) fn keep_unread(&mut self) {
        if let Direction::Open { half, .. } = &mut self.direction {
            half.keep_unread();
        }
    }

    pub(crate) fn ends(&self) -> Waiting<Ends> {
        Arc::clone(&self.monitor).ends()
    }

    /// See [`ReceiveHalf::poll_slices`].
    pub(crate) fn poll_slices(
        &mut self,
        cx: &mut Context<'_>,
        max: usize,
        mut take: impl FnMut(Bytes),
    ) -> Poll<io::Result<bool>> {
        self.poll_half(cx, |half, cx| half.poll_slices(cx, max, &mut take))
    }

    /// `read` returns `false` at the end of the stream, and so does this.
    fn poll_half(
        &mut self,
        cx: &mut Context<'_>,
        read: impl FnOnce(&mut dyn ReceiveHalf, &mut Context<'_>) -> Poll<Result<bool, BidiError>>,
    ) -> Poll<io::Result<bool>> {
        let budget = ready!(coop::poll_proceed(cx));
        let is_open = match &mut self.direction {
            Direction::Open { half, .. } => ready!(read(&mut **half, cx)),
            Direction::Ended(end) => end.clone().map(|()| false),
        };
        if is_open != Ok(true) {
            self.direction = Direction::Ended(is_open.clone().map(drop));
        }
        budget.made_progress();
        Poll::Ready(is_open.map_err(failed))
    }
}

impl AsyncRead for StreamReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.remaining();
        self.poll_half(cx, |half, cx| {
            half.poll_read(cx, buf).map_ok(|()| buf.remaining() < before || before == 0)
        })
        .map_ok(drop)
    }
}

/// The write half of a [`ByteStream`](crate::ByteStream). Dropping it before `shutdown` resets the stream. If you cancel a
/// `shutdown` that has begun, the other side may still receive every byte.
pub struct StreamWriter {
    direction: Direction<dyn SendHalf>,
    verdict: Option<Verdict>,
    finished: bool,
}

impl fmt::Debug for StreamWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamWriter")
    }
}

impl StreamWriter {
    /// Resets this direction of the stream, and discards the bytes that the other side has not received yet. The other side's
    /// reads then fail with [`StreamError::Reset`], which holds `reason`. Has no effect once `shutdown` has begun.
    pub fn reset(mut self, reason: u32) {
        if let Direction::Open { half, .. } = &mut self.direction {
            half.reset(OWN_CODES + u64::from(reason));
        }
    }

    /// Fails if an earlier write has.
    pub(crate) fn check(&self) -> io::Result<()> {
        match &self.direction {
            Direction::Ended(Err(error)) => Err(failed(error.clone())),
            _ => Ok(()),
        }
    }

    /// As `write_all`, without a copy. The transport holds the memory of `bytes` until the last of them is delivered.
    /// If it is cancelled, `bytes` has what is not written yet.
    pub(crate) async fn write_shared(&mut self, bytes: &mut Bytes) -> io::Result<()> {
        while !bytes.is_empty() {
            let write = poll_fn(|cx| self.poll_piece(cx, bytes.len(), |len| bytes.slice(..len)));
            match write.await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => bytes.advance(written),
            }
        }
        Ok(())
    }

    /// Writes up to `len` bytes. `take` returns as many of them as there is capacity for.
    fn poll_piece(
        &mut self,
        cx: &mut Context<'_>,
        len: usize,
        take: impl FnOnce(usize) -> Bytes,
    ) -> Poll<io::Result<usize>> {
        let budget = ready!(coop::poll_proceed(cx));
        let written = match &mut self.direction {
            _ if self.finished => Err(io::ErrorKind::BrokenPipe.into()),
            Direction::Open { half, .. } if len > 0 => {
                ready!(poll_send(&mut **half, cx, len, take)).map_err(|error| {
                    self.direction = Direction::Ended(Err(error.clone()));
                    failed(error)
                })
            }
            Direction::Ended(Err(error)) if len > 0 => Err(failed(error.clone())),
            _ => Ok(0),
        };
        budget.made_progress();
        Poll::Ready(written)
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BidiError>> {
        let first = !std::mem::replace(&mut self.finished, true);
        let half = match &mut self.direction {
            Direction::Open { half, .. } => half,
            Direction::Ended(end) => return Poll::Ready(end.clone()),
        };
        if first {
            half.finish();
        }
        ready!(half.poll_done(cx))?;
        self.verdict.as_mut().map_or(Poll::Ready(Ok(())), |verdict| Pin::new(verdict).poll(cx))
    }
}

impl AsyncWrite for StreamWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_piece(cx, buf.len().min(CHUNK), |len| Bytes::copy_from_slice(&buf[..len]))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let budget = ready!(coop::poll_proceed(cx));
        let end = ready!(self.poll_finish(cx));
        self.direction = Direction::Ended(end.clone());
        budget.made_progress();
        Poll::Ready(end.map_err(failed))
    }
}

fn poll_send(
    half: &mut dyn SendHalf,
    cx: &mut Context<'_>,
    len: usize,
    take: impl FnOnce(usize) -> Bytes,
) -> Poll<Result<usize, BidiError>> {
    let len = ready!(half.poll_capacity(cx))?.min(len).min(PIECE);
    let mut piece = take(len);
    ready!(half.poll_write(cx, &mut piece))?;
    Poll::Ready(Ok(len - piece.len()))
}

/// What an error of a read or write means for a typed stream.
pub(crate) fn call_error(error: io::Error) -> CallError {
    match error.downcast::<StreamError>() {
        Ok(error) => error.into(),
        Err(error) => CallError::ConnectionLost(AssociationError::Protocol(error.to_string())),
    }
}

fn failed(error: BidiError) -> io::Error {
    let error = match error {
        BidiError::Link(reason) => StreamError::ConnectionLost(reason),
        BidiError::Reset(NO_HANDLER) => StreamError::NoHandler,
        BidiError::Reset(SHUTTING_DOWN) => StreamError::ShuttingDown,
        BidiError::Reset(TOO_MANY | NO_MEMORY) => StreamError::TooMany,
        BidiError::Reset(REFUSED) => StreamError::Refused("by the peer's interceptor".into()),
        BidiError::Reset(code) => code
            .checked_sub(OWN_CODES)
            .and_then(|own| u32::try_from(own).ok())
            .map_or(StreamError::Dropped, StreamError::Reset),
    };
    error.into()
}
