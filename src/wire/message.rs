//! [`Message`]: an encoded request or response, of which one large part may stay in the application's memory.

use bytes::{Bytes, BytesMut};

use crate::wire::FrameError;
use crate::wire::frame::{PREFIX, check_len};

/// The greatest length of a request or response in a batch, without its prefix.
pub(crate) const MAX_MESSAGE: usize = 4096;

#[derive(Clone, Default)]
pub(crate) struct Message {
    /// All but the shared part, beginning with the length of the whole.
    pub(crate) buf: BytesMut,
    shared: Option<Box<SharedPart>>,
}

/// Bytes that are sent without a copy.
#[derive(Clone)]
pub(crate) struct SharedPart {
    pub(crate) bytes: Bytes,
    /// How many bytes of the buffer follow it. Unlike an offset, that stays true when the header changes.
    pub(crate) tail: usize,
}

/// The result of appending a payload to a buffer.
pub(crate) type Appended = Result<Option<SharedPart>, FrameError>;

impl SharedPart {
    /// Copies it to its place in `buf`.
    pub(crate) fn copy_into(&self, buf: &mut BytesMut) {
        let tail = buf.split_off(buf.len() - self.tail).to_vec();
        buf.reserve(self.bytes.len() + tail.len());
        buf.extend_from_slice(&self.bytes);
        buf.extend_from_slice(&tail);
    }
}

/// A payload that is encoded once for many messages. They share all of it but a few bytes.
pub(crate) struct Payload {
    copied: Bytes,
    shared: Option<SharedPart>,
}

impl Payload {
    pub(crate) fn new(content: impl FnOnce(&mut BytesMut) -> Appended) -> Result<Self, FrameError> {
        let mut buf = BytesMut::with_capacity(256);
        let shared = content(&mut buf)?;
        // A message that fits into a batch must be in one piece.
        if buf.len() <= MAX_MESSAGE {
            return Ok(Self { copied: buf.freeze(), shared });
        }
        shared.inspect(|shared| shared.copy_into(&mut buf));
        Ok(Self { copied: Bytes::new(), shared: Some(SharedPart { bytes: buf.freeze(), tail: 0 }) })
    }

    pub(crate) fn len(&self) -> usize {
        self.copied.len() + self.shared.as_ref().map_or(0, |shared| shared.bytes.len())
    }

    pub(crate) fn append_to(&self, buf: &mut BytesMut) -> Option<SharedPart> {
        buf.extend_from_slice(&self.copied);
        self.shared.clone()
    }
}

impl Message {
    /// Encodes a message with its length in front.
    pub(crate) fn new(content: impl FnOnce(&mut BytesMut) -> Appended) -> Result<Self, FrameError> {
        // Enough for a small struct, because growing costs more than encoding it.
        let mut buf = BytesMut::with_capacity(256);
        buf.extend_from_slice(&[0; PREFIX]);
        let shared = content(&mut buf)?.map(Box::new);
        let mut message = Self { buf, shared };
        let len = check_len(message.len() - PREFIX)?;
        message.buf[..PREFIX].copy_from_slice(&len.to_be_bytes());
        Ok(message)
    }

    /// Makes a message with the same shared part, and with the buffer that `content` makes of this one's.
    pub(crate) fn rewrite(
        self,
        content: impl FnOnce(&[u8], &mut BytesMut) -> Result<(), FrameError>,
    ) -> Result<Self, FrameError> {
        Self::new(|buf| content(&self.buf, buf).map(|()| self.shared.map(|shared| *shared)))
    }

    /// With its prefix.
    pub(crate) fn len(&self) -> usize {
        self.buf.len() + self.shared.as_ref().map_or(0, |shared| shared.bytes.len())
    }

    pub(crate) fn shared_mut(&mut self) -> Option<&mut Bytes> {
        Some(&mut self.shared.as_mut()?.bytes)
    }

    /// All its bytes, in order.
    pub(crate) fn parts(&self) -> [&[u8]; 3] {
        let Some(shared) = &self.shared else { return [&self.buf, &[], &[]] };
        let (head, tail) = self.buf.split_at(self.buf.len() - shared.tail);
        [head, &shared.bytes, tail]
    }
}

/// For a buffer that holds a whole message.
impl From<BytesMut> for Message {
    fn from(buf: BytesMut) -> Self {
        Self { buf, shared: None }
    }
}
