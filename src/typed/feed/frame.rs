//! The frames on the byte stream of subscriptions.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::error::{AssociationError, CallError};
use crate::text::escape_truncated;
use crate::typed::cbor;
use crate::wire::FrameError;
use crate::wire::codec::put_bytes;

/// The credit with which a subscription begins, in bytes.
pub(super) const WINDOW: u64 = 64 * 1024;
/// The longest frame from a subscriber.
pub(super) const MAX_REQUEST: usize = 64 * 1024;
pub(super) const MAX_SUBSCRIPTIONS: usize = 4096;
/// The reason with which a server that shuts down refuses or ends a subscription, while it drains others.
pub(super) const SHUTTING_DOWN: &str = "the node is shutting down";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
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
}

pub(super) struct Frame {
    pub(super) kind: Kind,
    pub(super) id: u64,
    pub(super) body: Bytes,
}

impl Frame {
    /// The credit that it takes. An empty item takes memory too.
    pub(super) fn cost(&self) -> u64 {
        if self.kind == Kind::Item { self.body.len() as u64 + 64 } else { 0 }
    }

    /// The error for a frame that ends a subscription.
    pub(super) fn error(&self) -> CallError {
        let text = || escape_truncated(&String::from_utf8_lossy(&self.body), 1024);
        let is_shutdown = self.body == SHUTTING_DOWN;
        match self.kind {
            Kind::NoHandler if is_shutdown => CallError::ShuttingDown,
            Kind::Failed if is_shutdown => CallError::ConnectionLost(AssociationError::Goodbye),
            Kind::NoHandler => CallError::NoHandler,
            Kind::Undecodable => CallError::QuestionRefused(text()),
            _ => CallError::Failed(text()),
        }
    }

    /// Returns `None` at the end of the stream.
    pub(super) async fn read(
        from: &mut (impl AsyncBufRead + Unpin),
        limit: usize,
    ) -> io::Result<Option<Self>> {
        use Kind::*;
        if from.fill_buf().await?.is_empty() {
            return Ok(None);
        }
        let mut header = [0; 13];
        from.read_exact(&mut header).await?;
        let mut header = &header[..];
        let (kind, id, len) = (header.get_u8(), header.get_u64(), header.get_u32() as usize);
        let kinds =
            [Subscribe, Credit, Cancel, Accepted, Item, End, Error, NoHandler, Undecodable, Failed];
        let kind = kinds.get(usize::from(kind)).copied().filter(|_| len <= limit);
        let kind = kind.ok_or_else(|| breach("a frame of no known kind, or too long"))?;
        // It grows with what arrives, and not with what is announced.
        let mut body = Vec::with_capacity(len.min(MAX_REQUEST));
        if from.take(len as u64).read_to_end(&mut body).await? < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(Self { kind, id, body: body.into_boxed_slice().into() }))
    }

    pub(super) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut header = [0; 13];
        let mut rest = &mut header[..];
        rest.put_u8(self.kind as u8);
        rest.put_u64(self.id);
        // A payload is shorter than 16 MiB.
        rest.put_u32(self.body.len() as u32);
        to.write_all(&header).await?;
        to.write_all(&self.body).await
    }
}

pub(super) fn breach(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The body of [`Kind::Subscribe`].
pub(super) fn request(feed: &str, request: &impl Serialize) -> Result<Bytes, FrameError> {
    let mut body = BytesMut::new();
    put_bytes(&mut body, feed.as_bytes());
    cbor::encode(request, &mut body)?;
    match body.len() {
        len if len > MAX_REQUEST => Err(FrameError::TooLarge { len, max: MAX_REQUEST }),
        _ => Ok(body.freeze()),
    }
}
