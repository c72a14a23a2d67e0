//! Frames of one subscription that go to the byte stream together.

use bytes::BytesMut;
use serde::Serialize;

use crate::messaging::rpc::typed_stream::writer::{FrameWriter, Vacancy};
use crate::payload::cbor;
use crate::wire::items::{Abort, HEADER, Header, Kind, READ_BUFFER};

/// So many bytes fit one system call. A few more would need a second one.
const MAX_BATCH: usize = 60_000;

/// It is sent when it is dropped, so that a panic of the handler's stream loses no earlier item.
pub(crate) struct Batch<'a> {
    writer: &'a FrameWriter,
    /// `None` if the batch joins frames that flow control holds back.
    vacancy: Option<Vacancy<'a>>,
    buf: BytesMut,
    /// The length of the whole frames in `buf`.
    len: usize,
}

impl<'a> Batch<'a> {
    /// How long the next batch may be, if the last one had `len` bytes. 0 if flow control permits none.
    pub(crate) fn max_len(writer: &FrameWriter, len: usize) -> usize {
        if writer.may_join(len) {
            // A shutdown can deliver only one full batch to a stalled subscriber, and frames are waiting before a joining one.
            writer.batch_limit(READ_BUFFER)
        } else if writer.is_blocked() {
            0
        } else {
            writer.batch_limit(MAX_BATCH)
        }
    }

    /// Does not wait for flow control. `None` if the stream has ended.
    pub(crate) async fn new(writer: &'a FrameWriter, capacity: usize) -> Option<Self> {
        let vacancy = if writer.is_blocked() { None } else { Some(writer.vacancy().await.ok()?) };
        Some(Self { writer, vacancy, buf: BytesMut::with_capacity(capacity), len: 0 })
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// If `value` cannot be encoded, pushes [`Kind::Failed`] instead and returns `None`.
    pub(crate) fn push_value(&mut self, kind: Kind, value: &impl Serialize) -> Option<Header> {
        self.begin();
        match cbor::encode_counting(value, &mut self.buf) {
            Ok(_) => Some(self.end(kind)),
            Err(error) => {
                let abort = Abort::Failed(format!("cannot encode the response: {error}"));
                let (kind, text) = abort.encode();
                self.begin();
                self.buf.extend_from_slice(text.as_bytes());
                self.end(kind);
                None
            }
        }
    }

    /// Takes back the last frame, and the memory that it has taken.
    pub(crate) fn pop(&mut self, last: Header) {
        self.len -= HEADER + last.len;
        self.buf = BytesMut::from(&self.buf[..self.len]);
    }

    pub(crate) fn push_empty(&mut self, kind: Kind) {
        self.begin();
        self.end(kind);
    }

    #[inline]
    fn begin(&mut self) {
        self.buf.truncate(self.len);
        self.buf.extend_from_slice(&[0; HEADER]);
    }

    #[inline]
    fn end(&mut self, kind: Kind) -> Header {
        let header = Header { kind, len: self.buf.len() - self.len - HEADER };
        self.buf[self.len..][..HEADER].copy_from_slice(&header.encode());
        self.len = self.buf.len();
        header
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.buf.truncate(self.len);
        let frames = std::mem::take(&mut self.buf).freeze();
        // The writer keeps an error for the next batch.
        let _ = match self.vacancy.take() {
            Some(vacancy) => vacancy.send(frames),
            None => self.writer.join(frames),
        };
    }
}
