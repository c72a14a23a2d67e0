//! The messages of the flow stream, which carries flow control for the other streams of a connection.

use bytes::{Buf, BufMut};

use super::parts::Token;

/// The base window, which every stream has without credit. A hello fits.
pub(crate) const INITIAL_WINDOW: u64 = 16 * 1024;

/// The most that a stream's window grows: enough for 1 Gbit/s at an RTT of 500 ms.
pub(crate) const MAX_EXTRA: u64 = 64 * 1024 * 1024;

/// A dialler begins its initial destination connection id with this. Otherwise an acceptor may give it narrow QUIC windows.
pub(crate) const WIDE_PREFIX: &[u8] = b"cq1+flow";

/// The length of every message: a kind and two numbers.
pub(crate) const LEN: usize = 17;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Message {
    /// The application has read the stream up to `offset`.
    Consumed { stream: u64, offset: u64 },
    /// A handler has accepted the byte stream, or the node has refused it with this code, which is not 0.
    Verdict { stream: u64, verdict: Result<(), u64> },
    /// The stream's sender wants this window beyond the base.
    Request { stream: u64, extra: u64 },
    /// The response to a request: the stream's window beyond the base.
    Grant { stream: u64, extra: u64 },
    /// The sender of this message joins parts that have this token.
    LargePackets { token: Token },
    /// The sender of this message gives credit, with which a stream may have up to so many unread bytes.
    MaxWindow { bytes: u64 },
    /// So many bytes of credit are no longer in flight, and the limit should rise to `wanted`. If that is 0, there is no response.
    CreditRequest { settled: u64, wanted: u64 },
    /// The response: how many bytes of credit may be spent since the connection began.
    Credit { wanted: u64, limit: u64 },
    /// Memory is short, so credit that is not in use should be given up.
    Recall,
    /// The sender of this message has sent STOP_SENDING for the byte stream.
    Stopped { stream: u64 },
}

impl Message {
    pub(crate) fn encode(self, buf: &mut impl BufMut) {
        let (kind, stream, value) = match self {
            Self::Consumed { stream, offset } => (1, stream, offset),
            Self::Verdict { stream, verdict } => (2, stream, verdict.err().unwrap_or(0)),
            Self::Request { stream, extra } => (3, stream, extra),
            Self::Grant { stream, extra } => (4, stream, extra),
            Self::LargePackets { token } => (5, 0, token.0),
            Self::MaxWindow { bytes } => (6, 0, bytes),
            Self::CreditRequest { settled, wanted } => (7, settled, wanted),
            Self::Credit { wanted, limit } => (8, wanted, limit),
            Self::Recall => (9, 0, 0),
            Self::Stopped { stream } => (10, stream, 0),
        };
        buf.put_u8(kind);
        buf.put_u64(stream);
        buf.put_u64(value);
    }

    /// Returns `None` for a message of a later version.
    pub(crate) fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        let mut bytes = &bytes[..];
        Some(match (bytes.get_u8(), bytes.get_u64(), bytes.get_u64()) {
            (1, stream, offset) => Self::Consumed { stream, offset },
            (2, stream, 0) => Self::Verdict { stream, verdict: Ok(()) },
            (2, stream, code) => Self::Verdict { stream, verdict: Err(code) },
            (3, stream, extra) => Self::Request { stream, extra },
            (4, stream, extra) => Self::Grant { stream, extra },
            (5, _, token) => Self::LargePackets { token: Token(token) },
            (6, _, bytes) => Self::MaxWindow { bytes },
            (7, settled, wanted) => Self::CreditRequest { settled, wanted },
            (8, wanted, limit) => Self::Credit { wanted, limit },
            (9, _, _) => Self::Recall,
            (10, stream, _) => Self::Stopped { stream },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The known kinds are in docs/wire-vectors.md.
    #[test]
    fn unknown_kind_is_skipped() {
        assert_eq!(Message::decode(&[200; LEN]), None);
    }
}
