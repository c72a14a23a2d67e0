//! QUIC packets in a TCP stream: the dialler's preface, and then each datagram behind its length. Pure.

/// The dialler's first bytes. They are no beginning of HTTP, TLS or SSH.
pub(crate) const PREFACE: &[u8; 8] = b"\0cquic/1";

/// quinn panics on a packet with a long header and 16 384 bytes.
pub(crate) const MAX_DATAGRAM: u16 = 16_000;
/// QUIC's least for a connection's first one.
const MIN_FIRST: u16 = 1200;

pub(crate) const PREFIX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the other end does not speak cluster-quic over TCP")]
pub(crate) struct Malformed;

/// Whether `bytes`, with which a dialler has begun, hold its preface and its whole first datagram.
pub(crate) fn has_begun(bytes: &[u8]) -> Result<bool, Malformed> {
    let (preface, rest) = bytes.split_at(bytes.len().min(PREFACE.len()));
    let is_short = rest.first_chunk().is_some_and(|len| u16::from_be_bytes(*len) < MIN_FIRST);
    if !PREFACE.starts_with(preface) || is_short {
        return Err(Malformed);
    }
    Ok(next_datagram(rest)?.is_some())
}

/// The datagram with which `bytes` begin, if all of it is there. It takes [`PREFIX`] more bytes.
pub(crate) fn next_datagram(bytes: &[u8]) -> Result<Option<&[u8]>, Malformed> {
    let Some((len, rest)) = bytes.split_first_chunk::<PREFIX>() else { return Ok(None) };
    match u16::from_be_bytes(*len) {
        len @ 1..=MAX_DATAGRAM => Ok(rest.get(..len.into())),
        _ => Err(Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dialler_has_begun_with_its_whole_first_datagram() {
        let bytes = [b"\x00\x63\x71\x75\x69\x63\x2f\x31\x04\xb0", &[7; 1200][..]].concat();
        for len in 0..=bytes.len() {
            assert_eq!(has_begun(&bytes[..len]), Ok(len == bytes.len()));
        }
    }

    #[test]
    fn strangers_are_known_at_once() {
        for bytes in [&b"G"[..], b"\x16", b"\0cquic/2", b"\0cquic/1\x04\xaf", b"\0cquic/1\x3e\x81"]
        {
            assert_eq!(has_begun(bytes), Err(Malformed), "{bytes:?}");
        }
        assert_eq!([b"HTTP", b"\0\0\0\0"].map(|bytes| next_datagram(bytes)), [Err(Malformed); 2]);
    }
}
