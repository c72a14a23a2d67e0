//! [`Received`]: a tell as its handler gets it.

use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use serde::Deserialize;

use crate::error::SendError;
use crate::payload::raw;
use crate::peer::Peer;
use crate::wire::frame::{FrameError, RemoteTell, RemoteTellRef, Tell, TellDecoder};
use crate::wire::typed::{is_topic, split_context};

/// A received raw tell, and who sent it.
///
/// The sender gets its acknowledgement when the handler returns.
pub struct Received {
    from: Peer,
    frame: Bytes,
    /// Where the parts of the tell are in `frame`.
    target_path: Span,
    manifest: Span,
    payload: Span,
    sender_path: Option<Span>,
    /// What a decoded value borrows from, if the payload is compressed.
    inflated: OnceLock<Box<[u8]>>,
}

impl Received {
    /// `None` if `frame` is no tell. A topic's payload loses its context, which `from` has, unless that is malformed.
    pub(super) fn new(from: Peer, frame: Bytes) -> Option<Self> {
        let mut tell = TellDecoder::default().decode(&frame).ok()?;
        if is_topic(&tell) {
            let (values, payload) = split_context(tell.payload);
            if values.is_empty() || from.context().has_values() {
                tell.payload = payload;
            }
        }
        let span = |part: &[u8]| Span::of(part, &frame);
        Some(Self {
            from,
            target_path: span(tell.target_path.as_bytes()),
            manifest: span(tell.manifest.as_bytes()),
            payload: span(tell.payload),
            sender_path: tell.sender_path.map(|path| span(path.as_bytes())),
            frame,
            inflated: OnceLock::new(),
        })
    }

    fn text(&self, span: Span) -> &str {
        // Decoding has already checked that this is UTF-8.
        std::str::from_utf8(span.within(&self.frame)).unwrap_or_default()
    }

    /// The peer that sent the tell. You can send to it directly. Its address is authenticated.
    pub fn peer(&self) -> &Peer {
        &self.from
    }

    /// The name to which the tell is addressed, such as an actor's path.
    pub fn target_path(&self) -> &str {
        self.text(self.target_path)
    }

    /// The name of the payload's type.
    pub fn manifest(&self) -> &str {
        self.text(self.manifest)
    }

    /// The message itself.
    pub fn payload(&self) -> &[u8] {
        self.payload.within(&self.frame)
    }

    /// Copies the tell, so that you can keep it or forward it.
    pub fn to_tell(&self) -> RemoteTell {
        self.as_tell().to_owned()
    }

    /// Decodes a message that was made with [`RemoteTell::typed`]. The result may borrow from the tell.
    ///
    /// The payload does not name its type. If the tell can have one of several types,
    /// check the [`manifest`](Self::manifest) first.
    ///
    /// # Errors
    /// [`FrameError`]: the payload cannot be decoded as a `T`.
    pub fn decode<'a, T: Deserialize<'a>>(&'a self) -> Result<T, FrameError> {
        raw::decode_borrowed(self.payload(), &self.inflated).map_err(FrameError::Decode)
    }

    /// The path to which replies go; `None` if the sender expects no reply.
    pub fn sender_path(&self) -> Option<&str> {
        self.sender_path.map(|path| self.text(path))
    }

    /// Sends a tell back to the sender, addressed to this tell's [`sender_path`](Self::sender_path).
    ///
    /// It never waits for capacity, because the handlers of two nodes could otherwise deadlock. In the last phase of a shutdown
    /// this node accepts no new tells, so replies fail too.
    ///
    /// # Errors
    /// The errors of [`Peer::tell`], and [`SendError::NoSender`] if the tell has no sender path.
    pub fn reply(&self, manifest: &str, payload: impl AsRef<[u8]>) -> Result<(), SendError<()>> {
        let Some(target_path) = self.sender_path() else { return Err(SendError::NoSender(())) };
        let (payload, sender_path) = (payload.as_ref(), Some(self.target_path()));
        self.from.send(&RemoteTellRef { target_path, manifest, payload, sender_path })
    }
}

impl Tell for Received {
    fn as_tell(&self) -> RemoteTellRef<'_> {
        RemoteTellRef {
            target_path: self.target_path(),
            manifest: self.manifest(),
            payload: self.payload(),
            sender_path: self.sender_path(),
        }
    }
}

/// Where a part of a frame begins and ends.
#[derive(Clone, Copy)]
struct Span {
    begin: u32,
    end: u32,
}

impl Span {
    /// The casts are safe, because a frame is no longer than 16 MiB.
    fn of(part: &[u8], frame: &[u8]) -> Self {
        let begin = part.as_ptr().addr().saturating_sub(frame.as_ptr().addr());
        Self { begin: begin as u32, end: (begin + part.len()) as u32 }
    }

    fn within(self, frame: &[u8]) -> &[u8] {
        frame.get(self.begin as usize..self.end as usize).unwrap_or_default()
    }
}

impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Received")
            .field("from", self.from.address())
            .field("tell", &self.as_tell())
            .finish()
    }
}
