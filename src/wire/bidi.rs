//! What the bidirectional streams of a connection begin with: the length of the first message, and what the stream is
//! for.

use bytes::{Buf, BufMut, BytesMut};

use crate::wire::codec::{Fields, put_bytes};
use crate::wire::frame::{PREFIX, check_len};
use crate::wire::message::Message;

/// How deep calls and byte streams may be nested in the handlers of others.
pub(crate) const MAX_DEPTH: u8 = 16;

/// Which permits a call or byte stream may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    /// So many handlers wait for it, up to [`MAX_DEPTH`].
    Depth(u8),
    /// A call that calls of other names have crowded out, or the byte stream of a subscription.
    Spare,
    /// A call or a byte stream that does not wait for the application's.
    Reserved,
}

impl Tier {
    pub(crate) const OUTERMOST: Self = Self::Depth(0);
}

/// What a stream is for: the byte after the length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Call(Tier),
    /// A large call whose caller waits for [`CONTINUE`](super::call::CONTINUE).
    ExpectsContinue(Tier),
    Bytes(Tier),
    /// Several small calls.
    Batch,
    /// The large response to a call in a batch.
    Moved,
}

/// The kinds of nested streams are these plus the depth.
const NESTED_CALL: u8 = 32;
const NESTED_BYTES: u8 = 64;
/// A call that expects to be told to continue has this added to its kind.
const EXPECTS_CONTINUE: u8 = 128;

impl Kind {
    /// Returns `None` for a kind of a later version.
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        let nested =
            |base| byte.checked_sub(base).filter(|n| (1..=MAX_DEPTH).contains(n)).map(Tier::Depth);
        match byte {
            0 => Some(Self::Call(Tier::OUTERMOST)),
            1 => Some(Self::Bytes(Tier::OUTERMOST)),
            2 => Some(Self::Call(Tier::Reserved)),
            3 => Some(Self::Call(Tier::Spare)),
            4 => Some(Self::Batch),
            5 => Some(Self::Moved),
            EXPECTS_CONTINUE.. => match Self::from_byte(byte - EXPECTS_CONTINUE)? {
                Self::Call(tier) => Some(Self::ExpectsContinue(tier)),
                _ => None,
            },
            _ => nested(NESTED_CALL).map(Self::Call).or(nested(NESTED_BYTES).map(Self::Bytes)),
        }
    }

    pub(crate) fn to_byte(self) -> u8 {
        match self {
            Self::Call(Tier::OUTERMOST) => 0,
            Self::Call(Tier::Reserved) => 2,
            Self::Call(Tier::Spare) => 3,
            Self::Call(Tier::Depth(depth)) => NESTED_CALL + depth,
            Self::Bytes(Tier::Depth(depth @ 1..)) => NESTED_BYTES + depth,
            Self::Bytes(_) => 1,
            Self::ExpectsContinue(tier) => EXPECTS_CONTINUE + Self::Call(tier).to_byte(),
            Self::Batch => 4,
            Self::Moved => 5,
        }
    }

    /// Sets the kind in a stream's encoded first message.
    pub(crate) fn write_into(self, message: &mut BytesMut) {
        message[PREFIX] = self.to_byte();
    }
}

/// A node's settings of these names, in its hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Concurrency {
    pub(crate) max_calls: u32,
    pub(crate) max_streams: u32,
    /// How many [spare](Tier::Spare) calls it takes.
    pub(crate) spare_calls: u32,
}

impl Concurrency {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.max_calls, self.max_streams, self.spare_calls].map(u32::to_be_bytes).concat()
    }

    /// Ignores further bytes, which later versions may add.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (max_calls, max_streams) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
        let spare_calls = bytes.try_get_u32().ok()?;
        Some(Self { max_calls, max_streams, spare_calls })
    }
}

/// The greatest length in bytes of a byte stream's name.
pub(crate) const MAX_NAME: usize = 4096;

/// The greatest length of the message that a byte stream begins with.
pub(crate) const MAX_OPENING: usize = 2 * MAX_NAME + super::context::MAX_ENCODED;

/// Codes with which a byte stream is reset. An application's own follow [`OWN_CODES`].
pub(crate) const NO_HANDLER: u64 = 1;
pub(crate) const SHUTTING_DOWN: u64 = 2;
pub(crate) const TOO_MANY: u64 = 3;
pub(crate) const REFUSED: u64 = 4;
pub(crate) const NO_MEMORY: u64 = 5;
pub(crate) const OWN_CODES: u64 = 256;

/// The length that a message's prefix announces; `None` if no message may have it.
pub(crate) fn announced(prefix: [u8; PREFIX]) -> Option<usize> {
    let len = u32::from_be_bytes(prefix) as usize;
    check_len(len).is_ok().then_some(len)
}

/// Encodes what a byte stream begins with. `None` if the name is too long.
pub(crate) fn opening(name: &str, extensions: &[u8]) -> Option<BytesMut> {
    let fields = |buf: &mut BytesMut| {
        buf.put_u8(Kind::Bytes(Tier::OUTERMOST).to_byte());
        put_bytes(buf, name.as_bytes());
        put_bytes(buf, extensions);
        Ok(None)
    };
    (name.len() <= MAX_NAME).then(|| Some(Message::new(fields).ok()?.buf))?
}

/// Decodes a byte stream's name and extensions from its first message, without the length and the first byte. `None` if it is
/// malformed.
pub(crate) fn read_opening(fields: &[u8]) -> Option<(&str, &[u8])> {
    let mut fields = Fields::of(fields);
    Some((fields.text("").ok()?, fields.bytes().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_have_the_documented_bytes() {
        let known: Vec<_> = (0..=u8::MAX).filter_map(Kind::from_byte).map(Kind::to_byte).collect();
        let plain = (0..=5).chain(33..=48).chain(65..=80);
        let expect_continue = [128, 130, 131].into_iter().chain(161..=176);
        assert_eq!(known, plain.chain(expect_continue).collect::<Vec<_>>());
    }

    #[test]
    fn a_byte_stream_s_name_comes_back_as_it_was() {
        let sent = opening("snapshot/17", b"more").unwrap();
        let (prefix, content) = sent.split_first_chunk().unwrap();
        assert_eq!(announced(*prefix), Some(content.len()));
        assert_eq!(content[0], 1);
        assert_eq!(read_opening(&content[1..]).unwrap(), ("snapshot/17", &b"more"[..]));
        for len in 0..content.len() - 1 {
            assert!(read_opening(&content[1..][..len]).is_none(), "{len} bytes");
        }
        assert!(opening(&"n".repeat(MAX_NAME), &[]).unwrap().len() < MAX_OPENING);
        assert_eq!(opening(&"n".repeat(MAX_NAME + 1), &[]), None);
        assert_eq!([announced([0; 4]), announced([1, 0, 0, 1])], [None, None]);
    }
}
