//! Frames of one subscription that go to the byte stream together.

use bytes::BytesMut;
use serde::Serialize;

use super::sink::{Sink, Slot};
use crate::payload::cbor::{self, Arrays};
use crate::wire::control::Codes;
use crate::wire::items::{Abort, HEADER, Header, Kind};

/// It is sent when it is dropped, so that a panic of the handler's stream loses no earlier item.
pub(crate) struct Batch<'a> {
    slot: Option<Slot<'a>>,
    id: u64,
    buf: BytesMut,
    /// The length of the whole frames in `buf`.
    len: usize,
}

impl<'a> Batch<'a> {
    /// Waits for a slot first, so that the number of encoded copies is bounded. `None` if the stream has ended.
    pub(crate) async fn new(sink: &'a Sink, capacity: usize) -> Option<Self> {
        let slot = Some(sink.slot().await?);
        let id = sink.legacy().map_or(0, |shared| shared.id);
        Some(Self { slot, id, buf: BytesMut::with_capacity(capacity), len: 0 })
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// If `value` cannot be encoded, pushes [`Kind::Failed`] instead and returns `None`.
    pub(crate) fn push_value(
        &mut self,
        kind: Kind,
        value: &impl Serialize,
        arrays: Arrays,
    ) -> Option<Header> {
        self.begin();
        match cbor::encode_with(arrays, value, &mut self.buf) {
            Ok(_) => Some(self.end(kind)),
            Err(error) => {
                self.push_abort(&Abort::Failed(format!("cannot encode the response: {error}")));
                None
            }
        }
    }

    pub(crate) fn push_abort(&mut self, abort: &Abort) {
        let codes = match self.slot {
            Some(Slot::Legacy(_)) => Codes::Sentences,
            _ => Codes::Numbers,
        };
        let (kind, text) = abort.encode(codes);
        self.begin();
        self.buf.extend_from_slice(text.as_bytes());
        self.end(kind);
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
        let header = Header { kind, id: self.id, len: self.buf.len() - self.len - HEADER };
        self.buf[self.len..][..HEADER].copy_from_slice(&header.encode());
        self.len = self.buf.len();
        header
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.buf.truncate(self.len);
        if let Some(slot) = self.slot.take() {
            slot.send(std::mem::take(&mut self.buf).freeze());
        }
    }
}
