//! [`Header`]: what comes before the message in the payload of an ask, and of each message to an entity. docs/wire.md specifies it.

use std::time::Duration;

use bytes::{Buf, BufMut};

use super::frame::{TellDecoder, next_frame};

/// No marked value begins with this, so a tell to an actor needs no header.
const MAGIC: [u8; 2] = [0xfe, 0x48];

const WITHDRAWN: u8 = 1;
const ASK: u8 = 2;
const OWNER: u8 = 4;
const RETURNED: u8 = 8;
const FROM_START: u8 = 16;

const ASK_BYTES: usize = 32;
const OWNER_BYTES: usize = 24;
/// Without the text.
const RETURNED_BYTES: usize = 11;

const MOVED: u8 = 0;
const UNDECODABLE: u8 = 1;
const START_FAILED: u8 = 2;
const EXPIRED: u8 = 3;
const NO_MEMORY: u8 = 4;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Header<'a> {
    /// Whether the sender has taken the message back.
    pub(crate) is_withdrawn: bool,
    pub(crate) ask: Option<AskHeader>,
    /// Set in a message to an entity.
    pub(crate) owner: Option<OwnerHeader>,
    /// Set in a message that an entity's owner returns to its sender.
    pub(crate) returned: Option<Return<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AskHeader {
    /// When the message entered its lane.
    pub(crate) time_left: Duration,
    /// When the message was encoded.
    pub(crate) timeout: Duration,
    /// Whether an entity has asked in its `start`.
    pub(crate) is_from_start: bool,
    /// This and `deadline` are only for the sender, which needs them again if the message is returned.
    pub(crate) number: u64,
    /// As the sender's uptime.
    pub(crate) deadline: Duration,
}

impl AskHeader {
    /// How long the message has waited on its sender's node.
    pub(crate) fn age(self) -> Duration {
        self.timeout.saturating_sub(self.time_left)
    }
}

/// The process that owns the entity according to the sender, and the epoch of that placement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OwnerHeader {
    pub(crate) process: u64,
    pub(crate) epoch: u64,
    /// The sender's incarnation, so that its successor takes no returned message for its own.
    pub(crate) sender: u64,
}

/// Why an owner returns a message. A text must have fewer than 65 000 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Return<'a> {
    /// The sender passes it to the next owner. `arrival` grows in the order in which the messages have reached this one.
    Moved {
        arrival: u64,
    },
    Undecodable(&'a str),
    StartFailed(&'a str),
    /// The reply to this ask would come too late.
    Expired,
    /// The owner has no memory for a further entity.
    NoMemory,
}

impl<'a> Header<'a> {
    /// The header of `payload`, if it has one, and the message.
    pub(crate) fn split(payload: &'a [u8]) -> (Option<Self>, &'a [u8]) {
        match Self::decode(payload) {
            Some((header, message)) => (Some(header), message),
            None => (None, payload),
        }
    }

    fn decode(payload: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut rest = payload.strip_prefix(&MAGIC)?;
        let flags = rest.try_get_u8().ok()?;
        let len = rest.try_get_u16().ok()?;
        // The fields of flags that a later release adds come last, and are left unread.
        let (mut fields, message) = rest.split_at_checked(len.into())?;

        let mut header = Self { is_withdrawn: flags & WITHDRAWN != 0, ..Self::default() };
        if flags & ASK != 0 {
            header.ask = Some(AskHeader {
                time_left: Duration::from_micros(fields.try_get_u64().ok()?),
                timeout: Duration::from_micros(fields.try_get_u64().ok()?),
                is_from_start: flags & FROM_START != 0,
                number: fields.try_get_u64().ok()?,
                deadline: Duration::from_micros(fields.try_get_u64().ok()?),
            });
        }
        if flags & OWNER != 0 {
            header.owner = Some(OwnerHeader {
                process: fields.try_get_u64().ok()?,
                epoch: fields.try_get_u64().ok()?,
                sender: fields.try_get_u64().ok()?,
            });
        }
        if flags & RETURNED != 0 {
            header.returned = Some(Return::decode(fields)?);
        }
        Some((header, message))
    }

    /// Only the parts that are set decide its length. So it can overwrite a header with the same parts in front of a message.
    pub(crate) fn encode(&self, mut buf: impl BufMut) {
        let mut flags = if self.is_withdrawn { WITHDRAWN } else { 0 };
        let mut len = 0;
        if let Some(ask) = self.ask {
            flags |= if ask.is_from_start { ASK | FROM_START } else { ASK };
            len += ASK_BYTES;
        }
        if self.owner.is_some() {
            flags |= OWNER;
            len += OWNER_BYTES;
        }
        if let Some(returned) = self.returned {
            flags |= RETURNED;
            len += RETURNED_BYTES + returned.text().len();
        }
        let [len_high, len_low] = (len as u16).to_be_bytes();
        buf.put_slice(&[MAGIC[0], MAGIC[1], flags, len_high, len_low]);

        if let Some(ask) = self.ask {
            buf.put_u64(micros(ask.time_left));
            buf.put_u64(micros(ask.timeout));
            buf.put_u64(ask.number);
            buf.put_u64(micros(ask.deadline));
        }
        if let Some(owner) = self.owner {
            buf.put_u64(owner.process);
            buf.put_u64(owner.epoch);
            buf.put_u64(owner.sender);
        }
        if let Some(returned) = self.returned {
            returned.encode(buf);
        }
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

impl<'a> Return<'a> {
    fn text(self) -> &'a str {
        match self {
            Self::Moved { .. } | Self::Expired | Self::NoMemory => "",
            Self::Undecodable(text) | Self::StartFailed(text) => text,
        }
    }

    fn decode(mut fields: &'a [u8]) -> Option<Self> {
        let cause = fields.try_get_u8().ok()?;
        let arrival = fields.try_get_u64().ok()?;
        let len = fields.try_get_u16().ok()?;
        let text = str::from_utf8(fields.get(..len.into())?).ok()?;
        Some(match cause {
            MOVED => Self::Moved { arrival },
            UNDECODABLE => Self::Undecodable(text),
            EXPIRED => Self::Expired,
            NO_MEMORY => Self::NoMemory,
            // Whatever cause a later release adds, no instance has taken the message.
            _ => Self::StartFailed(text),
        })
    }

    fn encode(self, mut buf: impl BufMut) {
        let (cause, arrival) = match self {
            Self::Moved { arrival } => (MOVED, arrival),
            Self::Undecodable(_) => (UNDECODABLE, 0),
            Self::StartFailed(_) => (START_FAILED, 0),
            Self::Expired => (EXPIRED, 0),
            Self::NoMemory => (NO_MEMORY, 0),
        };
        buf.put_u8(cause);
        buf.put_u64(arrival);
        buf.put_u16(self.text().len() as u16);
        buf.put_slice(self.text().as_bytes());
    }
}

/// Marks the message in `frame`, which begins with its length prefix, as withdrawn. It must have a header.
pub(crate) fn withdraw(frame: &mut [u8]) {
    let payload = payload_of(frame);
    debug_assert!(payload.starts_with(&MAGIC));
    payload[MAGIC.len()] |= WITHDRAWN;
}

/// Takes the time that the ask in such a `frame` has `waited` from the time that it has left.
pub(crate) fn note_wait(frame: &mut [u8], waited: Duration) {
    let payload = payload_of(frame);
    if let (Some(Header { ask: Some(ask), owner, .. }), _) = Header::split(payload) {
        let ask = AskHeader { time_left: ask.time_left.saturating_sub(waited), ..ask };
        Header { ask: Some(ask), owner, ..Header::default() }.encode(payload);
    }
}

fn payload_of(frame: &mut [u8]) -> &mut [u8] {
    let body = next_frame(&mut &*frame).expect("this node has encoded it");
    let tell = TellDecoder::default().decode(body).expect("this node has encoded it");
    let offset = tell.payload.as_ptr().addr() - frame.as_ptr().addr();
    let len = tell.payload.len();
    &mut frame[offset..][..len]
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::wire::frame::{PREFIX, RemoteTellRef, encode_tell};

    const RETURNED_ASK: Header<'_> = Header {
        is_withdrawn: false,
        ask: Some(AskHeader {
            time_left: Duration::from_micros(255),
            timeout: Duration::from_micros(256),
            is_from_start: false,
            number: 7,
            deadline: Duration::from_micros(511),
        }),
        owner: Some(OwnerHeader { process: 0xab, epoch: 16, sender: 5 }),
        returned: Some(Return::Undecodable("no")),
    };

    fn encoded(header: &Header<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        bytes
    }

    #[test]
    fn header_is_that_of_the_specification() {
        let bytes = encoded(&RETURNED_ASK);
        let hex = Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(" ");
        let specification = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/wire.md"));
        assert!(specification.contains(&hex), "{hex}");
        assert_eq!(Header::split(&bytes), (Some(RETURNED_ASK), &[][..]));
        for len in 0..bytes.len() {
            assert_eq!(Header::split(&bytes[..len]), (None, &bytes[..len]));
        }
    }

    #[test]
    fn unknown_flag_and_its_field_are_ignored() {
        let mut bytes = encoded(&RETURNED_ASK);
        bytes[2] |= 0x80;
        bytes[4] += 3;
        bytes.extend(b"newmessage");
        assert_eq!(Header::split(&bytes), (Some(RETURNED_ASK), &b"message"[..]));
    }

    #[test]
    fn withdrawing_changes_only_the_flag() {
        let payload = &encoded(&RETURNED_ASK);
        let tell = RemoteTellRef { target_path: "/a", manifest: "m", payload, sender_path: None };
        let mut frame = BytesMut::new();
        encode_tell(&tell, tell.encoded_len() as u32, &mut frame);
        withdraw(&mut frame);
        let payload = &encoded(&Header { is_withdrawn: true, ..RETURNED_ASK });
        let decoded = TellDecoder::default().decode(&frame[PREFIX..]);
        assert_eq!(decoded, Ok(RemoteTellRef { payload, ..tell }));
    }
}
