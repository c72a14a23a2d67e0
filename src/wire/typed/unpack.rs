//! Turns packed arrays into plain ones, so that any CBOR library can read a dead letter.

use bytes::{BufMut, BytesMut};

use super::{MAGIC, MAX_ENCODED, PACKED_ARRAY, PACKED_MAGIC, fit, inflate, magic, topic_magic};
use crate::wire::FrameError;
use crate::wire::cbor::major;
use crate::wire::frame::{RemoteTellRef, check_len};

/// The payload with plain arrays. `None` if it has no packed ones, or is malformed.
pub(crate) fn unpack(payload: &[u8]) -> Result<Option<BytesMut>, FrameError> {
    if magic(payload) != Some(PACKED_MAGIC) {
        return Ok(None);
    }
    let Ok(packed) = inflate(payload) else { return Ok(None) };
    let mut plain = Plain(BytesMut::with_capacity(2 * packed.len()));
    plain.0.put_slice(&MAGIC);
    if plain.append(&packed[MAGIC.len()..]).is_none() {
        return Ok(None);
    }
    fit(&mut plain.0, 0)?;
    Ok(Some(plain.0))
}

/// Like [`unpack`], for any tell. Only a topic's message changes.
pub(crate) fn unpack_tell(tell: &RemoteTellRef<'_>) -> Result<Option<BytesMut>, FrameError> {
    if topic_magic(tell) != Some(PACKED_MAGIC) {
        return Ok(None);
    }
    let Some(payload) = unpack(tell.payload)? else { return Ok(None) };
    check_len(RemoteTellRef { payload: &payload, ..*tell }.encoded_len())?;
    Ok(Some(payload))
}

struct Plain(BytesMut);

impl Plain {
    /// Items need no tracking of their nesting, because only strings have content other than items.
    fn append(&mut self, mut items: &[u8]) -> Option<()> {
        while !items.is_empty() && self.0.len() <= MAX_ENCODED {
            let packed = items.strip_prefix(&PACKED_ARRAY);
            items = packed.unwrap_or(items);
            let (head, content) = split_token(&mut items)?;
            if packed.is_none() {
                self.0.extend_from_slice(head);
                self.0.extend_from_slice(content);
                continue;
            }
            (head[0] >> 5 == major::BYTES && head[0] & 0x1f < 28).then_some(())?;
            // The array has the length of the string.
            self.0.put_u8(major::ARRAY << 5 | head[0] & 0x1f);
            self.0.extend_from_slice(&head[1..]);
            self.append_numbers(content);
        }
        Some(())
    }

    /// Without a branch, which random bytes would mispredict.
    fn append_numbers(&mut self, bytes: &[u8]) {
        let mut end = self.0.len();
        self.0.resize(end + 2 * bytes.len(), 0);
        let buf = &mut self.0[..];
        for &byte in bytes {
            buf[end..end + 2].copy_from_slice(&[byte.min(24), byte]);
            end += 1 + usize::from(byte >= 24);
        }
        self.0.truncate(end);
    }
}

/// Removes an item's head, and its content if it is a string of definite length.
fn split_token<'a>(items: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (major, info) = (items.first()? >> 5, items.first()? & 0x1f);
    let head = items.split_off(..if let 24..28 = info { 1 + (1 << (info - 24)) } else { 1 })?;
    let len = match (major, info) {
        (major::BYTES | major::STRING, ..24) => info.into(),
        (major::BYTES | major::STRING, 24..28) => {
            head[1..].iter().fold(0, |len, &byte| len << 8 | u64::from(byte))
        }
        _ => 0,
    };
    Some((head, items.split_off(..usize::try_from(len).ok()?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packed_messages_of_topics_change() {
        let (packed, plain) =
            (b"\xd9\xd9\xf6\xd8\x40\x42\x17\x18", b"\xd9\xd9\xf7\x82\x17\x18\x18");
        let unpack = |manifest, payload| {
            unpack_tell(&RemoteTellRef { target_path: "t", manifest, payload, sender_path: None })
                .unwrap()
        };
        assert_eq!(unpack("cbor", packed).as_deref(), Some(&plain[..]));
        let own_tag = b"\xd9\xd9\xf7\xd8\x40\x40";
        for unchanged in [&plain[..], &packed[..7], own_tag] {
            assert_eq!(unpack("cbor", unchanged), None);
        }
        assert_eq!(unpack("raw", packed), None);
    }
}
