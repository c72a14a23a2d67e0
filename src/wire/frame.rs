//! Frames: the messages in the gossip and tell lanes.
//!
//! A frame is a 4-byte big-endian length, and then a [`ClusterFrame`] encoded with bincode. The bytes are the
//! same as those of `atomr_cluster::ClusterFrame`.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::wire::codec::{self, Fields};
pub use crate::wire::{FrameError, MAX_FRAME};

mod run;

pub(crate) use run::{CREDIT, FrameDecoder, Run};

/// How many bytes the length prefix has.
pub(crate) const PREFIX: usize = 4;

/// Small frames are collected in chunks of this size. With smaller chunks quinn's send buffer would have too
/// many segments. With larger ones a lane's first bytes would leave late.
pub(crate) const CHUNK: usize = 64 * 1024;

/// The largest segment that quinn gets. It is larger than a chunk, so that a frame slightly over a chunk stays
/// in one segment. A second segment for a few bytes would cost as much as a full one.
pub(crate) const PIECE: usize = CHUNK + CHUNK / 4;

const TAG_GOSSIP: u32 = 0;
const TAG_TELL: u32 = 1;
/// The greatest tag of one byte, far from those that atomr may add.
const TAG_CHECKSUM: u8 = 250;

/// A frame that owns its content. `G` is the cluster's gossip type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterFrame<G> {
    /// Membership gossip.
    Gossip(G),
    /// A message to an actor on the other node.
    RemoteTell(RemoteTell),
}

impl<G: Serialize> ClusterFrame<G> {
    /// The frame's encoding, without the length prefix.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`], or [`FrameError::Encode`] where `G` cannot be serialized.
    pub fn encode(&self) -> Result<Bytes, FrameError> {
        let mut buf = BytesMut::new();
        match self {
            Self::Gossip(gossip) => _ = encode_gossip(gossip, &mut buf)?,
            Self::RemoteTell(tell) => {
                let tell = tell.borrowed();
                encode_tell(&tell, check_len(tell.encoded_len())?, &mut buf);
            }
        }
        buf.advance(PREFIX);
        Ok(buf.freeze())
    }
}

impl<G: serde::de::DeserializeOwned> ClusterFrame<G> {
    /// Decodes one frame without its length prefix; every byte must belong to it.
    ///
    /// # Errors
    /// [`FrameError`], for any input that is not exactly one frame.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        check_len(bytes.len())?;
        match codec::split_tag(bytes)? {
            (TAG_GOSSIP, body) => codec::decode(body).map(Self::Gossip),
            (TAG_TELL, body) => {
                let tell = TellDecoder::default().body(body)?;
                Ok(Self::RemoteTell(tell.to_owned()))
            }
            (tag, _) => Err(FrameError::UnknownVariant { tag }),
        }
    }
}

/// serde would take the bytes one by one.
fn serialize_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

fn deserialize_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    bytes::Bytes::deserialize(deserializer).map(Vec::from)
}

/// A message to an actor on another node, owned.
///
/// `Debug` shows the payload's length, not its content.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RemoteTell {
    /// The path of the actor that receives the message. Tells to one path arrive in the order in which they
    /// were sent.
    pub target_path: String,
    /// The name of the payload's type. The receiver chooses its decoder by it.
    pub manifest: String,
    /// The message, encoded by the application.
    #[serde(serialize_with = "serialize_bytes", deserialize_with = "deserialize_bytes")]
    pub payload: Vec<u8>,
    /// The path of the sending actor, if it expects a reply.
    pub sender_path: Option<String>,
}

impl RemoteTell {
    /// A message for the actor at `target_path`; `manifest` names the payload's type.
    pub fn new(
        target_path: impl Into<String>,
        manifest: impl Into<String>,
        payload: impl Into<Vec<u8>>,
    ) -> Self {
        Self {
            target_path: target_path.into(),
            manifest: manifest.into(),
            payload: payload.into(),
            sender_path: None,
        }
    }

    /// Adds the path of the sending actor, to which replies go.
    #[must_use]
    pub fn with_sender(self, sender_path: impl Into<String>) -> Self {
        Self { sender_path: Some(sender_path.into()), ..self }
    }

    /// The same tell, borrowed.
    pub fn borrowed(&self) -> RemoteTellRef<'_> {
        RemoteTellRef {
            target_path: &self.target_path,
            manifest: &self.manifest,
            payload: &self.payload,
            sender_path: self.sender_path.as_deref(),
        }
    }
}

/// A message to an actor on another node, borrowed. A tell that is sent borrows from the caller's buffers, and
/// a received one from the received chunk.
///
/// `Debug` shows the payload's length, not its content.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RemoteTellRef<'a> {
    /// The path of the actor that receives the message.
    pub target_path: &'a str,
    /// The name of the payload's type. The receiver chooses its decoder by it.
    pub manifest: &'a str,
    /// The message, encoded by the application.
    #[serde(serialize_with = "serialize_bytes")]
    pub payload: &'a [u8],
    /// The path of the sending actor, if it expects a reply.
    pub sender_path: Option<&'a str>,
}

impl fmt::Debug for RemoteTell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.borrowed().describe("RemoteTell", f)
    }
}

impl fmt::Debug for RemoteTellRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe("RemoteTellRef", f)
    }
}

impl RemoteTellRef<'_> {
    /// Leaves the payload out. Errors contain refused tells and end up in logs, where a payload would be too
    /// long and perhaps secret.
    fn describe(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("target_path", &self.target_path)
            .field("manifest", &self.manifest)
            .field("payload", &format_args!("{} bytes", self.payload.len()))
            .field("sender_path", &self.sender_path)
            .finish()
    }

    /// Copies the tell out of the buffer it borrows from.
    pub fn to_owned(&self) -> RemoteTell {
        RemoteTell {
            target_path: self.target_path.into(),
            manifest: self.manifest.into(),
            payload: self.payload.into(),
            sender_path: self.sender_path.map(Into::into),
        }
    }

    /// The length of the frame's encoding in bytes, without its prefix.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        let field = |len: usize| codec::varint_len(len) + len;
        1 + field(self.target_path.len())
            + field(self.manifest.len())
            + field(self.payload.len())
            + 1
            + self.sender_path.map_or(0, |path| field(path.len()))
    }
}

/// A type that can be sent as a tell, owned or borrowed. A tell that is refused is given back in the same type.
pub trait Tell {
    /// The tell, borrowed.
    fn as_tell(&self) -> RemoteTellRef<'_>;
}

impl Tell for RemoteTell {
    #[inline]
    fn as_tell(&self) -> RemoteTellRef<'_> {
        self.borrowed()
    }
}

impl Tell for &RemoteTell {
    #[inline]
    fn as_tell(&self) -> RemoteTellRef<'_> {
        self.borrowed()
    }
}

impl Tell for RemoteTellRef<'_> {
    #[inline]
    fn as_tell(&self) -> RemoteTellRef<'_> {
        *self
    }
}

/// Appends a tell's frame, prefix included. `len` is its [`encoded_len`](RemoteTellRef::encoded_len),
/// which the caller has checked.
#[inline]
pub(crate) fn encode_tell(tell: &RemoteTellRef<'_>, len: u32, buf: &mut BytesMut) {
    // Each append checks for room, so write the first bytes with a single one.
    let [a, b, c, d] = len.to_be_bytes();
    match codec::short_len(tell.target_path.len()) {
        Some(path_len) => buf.extend_from_slice(&[a, b, c, d, TELL_BYTE, path_len]),
        None => {
            buf.extend_from_slice(&[a, b, c, d, TELL_BYTE]);
            codec::put_len(buf, tell.target_path.len());
        }
    }
    buf.extend_from_slice(tell.target_path.as_bytes());
    codec::put_bytes(buf, tell.manifest.as_bytes());
    codec::put_bytes(buf, tell.payload);
    buf.put_u8(tell.sender_path.is_some().into());
    if let Some(path) = tell.sender_path {
        codec::put_bytes(buf, path.as_bytes());
    }
}

/// A tell's tag as bincode writes it.
pub(super) const TELL_BYTE: u8 = TAG_TELL as u8;

/// Appends a gossip frame, prefix included, and returns the checksum of `gossip`.
fn encode_gossip<G: Serialize + ?Sized>(gossip: &G, buf: &mut BytesMut) -> Result<u64, FrameError> {
    let mut checksum = 0;
    encode_prefixed(buf, |buf| {
        codec::encode(&TAG_GOSSIP, buf)?;
        match is_atomr_pdu::<G>() {
            true => codec::encode(gossip, buf),
            false => codec::encode_summed(gossip, buf).map(|sum| checksum = sum),
        }
    })?;
    Ok(checksum)
}

/// atomr fixes this type, so it has no checksum. A node may use it without the feature `atomr`.
fn is_atomr_pdu<G: ?Sized>() -> bool {
    let name = std::any::type_name::<G>().trim_start_matches('&');
    name.starts_with("atomr_cluster::") && name.ends_with("::GossipPdu")
}

/// What the lane carries for raw gossip: its frame, after one with its checksum unless that is 0.
pub(crate) fn gossip_frames<G: Serialize + ?Sized>(gossip: &G) -> Result<Bytes, FrameError> {
    const HEAD: usize = PREFIX + 1 + size_of::<u64>();
    let mut buf = BytesMut::zeroed(HEAD);
    match encode_gossip(gossip, &mut buf)? {
        0 => buf.advance(HEAD),
        checksum => {
            let mut head = &mut buf[..HEAD];
            head.put_u32((HEAD - PREFIX) as u32);
            head.put_u8(TAG_CHECKSUM);
            head.put_u64(checksum);
        }
    }
    Ok(buf.freeze())
}

/// The checksum of the next gossip frame, if this frame of the gossip lane has it.
pub(crate) fn gossip_checksum(frame: &[u8]) -> Option<u64> {
    frame.strip_prefix(&[TAG_CHECKSUM])?.try_into().ok().map(u64::from_be_bytes)
}

/// Decodes the frames of a tell lane, without their length prefixes. The tells borrow from the frames.
///
/// Paths and manifests often repeat. A text that is the same as in the frame before needs no second check for
/// UTF-8.
#[derive(Default)]
pub(crate) struct TellDecoder<'a> {
    last: RemoteTellRef<'a>,
}

impl<'a> TellDecoder<'a> {
    #[inline]
    pub(crate) fn decode(&mut self, frame: &'a [u8]) -> Result<RemoteTellRef<'a>, FrameError> {
        match frame {
            [TELL_BYTE, body @ ..] => self.body(body),
            _ => match codec::split_tag(frame)? {
                (TAG_TELL, body) => self.body(body),
                (TAG_GOSSIP, _) => Err(FrameError::WrongLane { what: "gossip" }),
                (tag, _) => Err(FrameError::UnknownVariant { tag }),
            },
        }
    }

    #[inline]
    fn body(&mut self, body: &'a [u8]) -> Result<RemoteTellRef<'a>, FrameError> {
        let mut fields = Fields::of(body);
        let tell = RemoteTellRef {
            target_path: fields.text(self.last.target_path)?,
            manifest: fields.text(self.last.manifest)?,
            payload: fields.bytes()?,
            sender_path: fields.optional_text(self.last.sender_path)?,
        };
        fields.end()?;
        self.last = tell;
        Ok(tell)
    }
}

/// The message of a gossip topic, if this frame of the gossip lane is one. It has a tell's encoding.
pub(crate) fn topic_message(frame: &[u8]) -> Option<RemoteTellRef<'_>> {
    TellDecoder::default().body(frame.strip_prefix(&[TELL_BYTE])?).ok()
}

/// Decodes a frame of the gossip lane, without its length prefix.
pub(crate) fn decode_gossip<G: serde::de::DeserializeOwned>(frame: &[u8]) -> Result<G, FrameError> {
    match codec::split_tag(frame)? {
        (TAG_GOSSIP, body) => codec::decode(body),
        (TAG_TELL, _) => Err(FrameError::WrongLane { what: "a tell" }),
        (tag, _) => Err(FrameError::UnknownVariant { tag }),
    }
}

/// The same for a type of the application, which bincode may misread.
pub(crate) fn decode_checked_gossip<G>(frame: &[u8], checksum: u64) -> Result<G, FrameError>
where
    G: Serialize + serde::de::DeserializeOwned,
{
    let gossip = decode_gossip(frame)?;
    if !is_atomr_pdu::<G>() {
        codec::verify(&gossip, checksum)?;
    }
    Ok(gossip)
}

/// Appends a length prefix and what `body` writes. After an error `buf` is unchanged.
pub(crate) fn encode_prefixed(
    buf: &mut BytesMut,
    body: impl FnOnce(&mut BytesMut) -> Result<(), FrameError>,
) -> Result<(), FrameError> {
    let start = buf.len();
    buf.extend_from_slice(&[0; PREFIX]);
    let checked = body(buf).and_then(|()| check_len(buf.len() - start - PREFIX));
    let len = checked.inspect_err(|_| buf.truncate(start))?;
    buf[start..start + PREFIX].copy_from_slice(&len.to_be_bytes());
    Ok(())
}

/// Checks a frame's length, and returns it in the type of the length prefix.
#[inline]
pub(crate) fn check_len(len: usize) -> Result<u32, FrameError> {
    match u32::try_from(len) {
        Ok(0) => Err(FrameError::Empty),
        Ok(n) if len <= MAX_FRAME => Ok(n),
        _ => Err(FrameError::TooLarge { len, max: MAX_FRAME }),
    }
}

/// The target path of a tell's frame without its prefix.
#[inline]
pub(crate) fn target_of(frame: &[u8]) -> Option<&[u8]> {
    codec::Fields::of(frame.get(1..)?).bytes().ok()
}

/// The length of the first frame in `bytes`, with its length prefix. `None` if the prefix is incomplete.
#[inline]
fn frame_len(bytes: &[u8]) -> Result<Option<usize>, FrameError> {
    let Some(prefix) = bytes.first_chunk::<PREFIX>() else { return Ok(None) };
    let len = check_len(u32::from_be_bytes(*prefix) as usize)?;
    Ok(Some(PREFIX + len as usize))
}

/// Counts the whole frames at the start of `bytes`, up to `max` of them. Returns how many there are, and how
/// many bytes they take with their length prefixes.
#[inline]
pub(crate) fn whole_frames(bytes: &[u8], max: u64) -> Result<(u64, usize), FrameError> {
    let (mut frames, mut at) = (0, 0);
    while frames < max {
        match frame_len(&bytes[at..])? {
            Some(len) if bytes.len() - at >= len => at += len,
            _ => break,
        }
        frames += 1;
    }
    Ok((frames, at))
}

/// Removes the first frame from `run`, which consists of whole frames, and returns it without its length
/// prefix.
#[inline]
pub(crate) fn next_frame<'a>(run: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = frame_len(run).ok()??;
    let (frame, rest) = run.split_at_checked(len)?;
    *run = rest;
    Some(&frame[PREFIX..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{BudgetScope, SendError};

    #[test]
    fn checksum_is_that_of_the_specification() {
        let frames = gossip_frames(&(7_u8, "up")).unwrap();
        let mut rest = &frames[..];
        assert_eq!(next_frame(&mut rest).and_then(gossip_checksum), Some(0x6c97_862c_67f5_041e));
        assert_eq!(rest, b"\0\0\0\x05\0\x07\x02up");
        assert_eq!(&gossip_frames("up").unwrap()[..], b"\0\0\0\x04\0\x02up");
    }

    #[test]
    fn debug_output_leaves_the_payload_out() {
        let tell = RemoteTell::new("/user/a", "text", vec![42; 5_000_000]);
        let told = "{ target_path: \"/user/a\", manifest: \"text\", payload: 5000000 bytes, \
                    sender_path: None }";
        assert_eq!(format!("{:?}", tell.borrowed()), format!("RemoteTellRef {told}"));
        assert_eq!(format!("{tell:?}"), format!("RemoteTell {told}"));
        let refused = SendError::Full { message: tell, scope: BudgetScope::Peer };
        assert!(format!("{refused:?}").len() < 300);
    }
}
