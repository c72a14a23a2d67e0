//! [`Received`]: a tell as its handler gets it.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop;

use crate::error::SendError;
use crate::node_state::NodeState;
use crate::payload::context::NodeContext;
use crate::payload::raw;
use crate::peer::Peer;
use crate::peer::pipeline::Pass;
use crate::wire::frame::{FrameError, RemoteTell, RemoteTellRef, Tell, TellDecoder};
use crate::wire::typed::{is_topic, split_context};

/// A received raw tell, and who sent it.
///
/// The sender gets its acknowledgement when the handler returns. For a tell from the channel [`Tells`], it gets the
/// acknowledgement when you drop the tell. The next tell of the same lane waits until then, so use
/// [`to_tell`](Received::to_tell) to keep a copy for longer.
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
    /// For a tell from a channel.
    handled: Option<Handled>,
}

/// Tells the lane that its tell was handled, when it is dropped.
struct Handled(Option<oneshot::Sender<Fate>>);

impl Drop for Handled {
    fn drop(&mut self) {
        // A reader that panics has not handled its tell. The sender then learns that the tell is lost.
        if let Some(done) = self.0.take().filter(|_| !std::thread::panicking()) {
            let _ = done.send(Fate::Handled);
        }
    }
}

/// A tell in a channel. If nobody reads it, `done` is dropped without a word.
pub(crate) struct Unread {
    pub(super) tell: Received,
    pub(super) pass: Pass,
    /// The sender's context, which may change while the tell waits.
    pub(super) context: Option<Arc<NodeContext>>,
    pub(super) done: oneshot::Sender<Fate>,
}

pub(super) enum Fate {
    Handled,
    /// The interceptor or the handlers have changed while the tell was in the channel, so it goes back to its lane.
    PassExpired,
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
            handled: None,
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

/// A channel of the tells that arrive; made by [`ClusterTransport::tell_channel`](crate::ClusterTransport::tell_channel).
pub struct Tells {
    channel: mpsc::UnboundedReceiver<Unread>,
    node: Arc<NodeState>,
}

impl Tells {
    pub(crate) fn new(channel: mpsc::UnboundedReceiver<Unread>, node: Arc<NodeState>) -> Self {
        Self { channel, node }
    }

    #[cfg(test)]
    pub(super) fn channel_is_empty(&self) -> bool {
        self.channel.is_empty()
    }

    /// Waits for the next tell; returns `None` when the node has ended. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Received> {
        loop {
            let Unread { mut tell, pass, context, done } = tokio::select! {
                biased;
                // What is still in the channel then was reported lost to its sender.
                _ = self.node.ended.wait() => {
                    coop::consume_budget().await;
                    return None;
                }
                unread = self.channel.recv() => unread?,
            };
            if pass.is_valid() {
                tell.from.core.detector.upgrade().inspect(|detector| detector.note_reader());
                context.inspect(|context| tell.from.context_mut().refresh(context));
                tell.handled = Some(Handled(Some(done)));
                return Some(tell);
            }
            let _ = done.send(Fate::PassExpired);
        }
    }
}

impl fmt::Debug for Tells {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tells")
    }
}
