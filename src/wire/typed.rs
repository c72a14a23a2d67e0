//! What tells a typed message from a raw one.

use miniz_oxide::inflate::decompress_to_vec_zlib_with_limit;

use super::codec::Fields;
use super::frame::{RemoteTellRef, topic_message};

/// Tag 55799, with which every payload begins. No bincode value of an ordinary type is mistaken for one.
pub(crate) const MAGIC: [u8; 3] = [0xd9, 0xd9, 0xf7];
/// The first byte of a zlib stream.
pub(crate) const ZLIB: u8 = 0x78;
/// The manifest of a topic's messages.
pub(crate) const MANIFEST: &str = "cbor";

/// Whether `tell` is a topic's message. Raw tells may have that manifest too.
pub(crate) fn is_topic(tell: &RemoteTellRef<'_>) -> bool {
    let inflates_to_magic = || {
        let begin = decompress_to_vec_zlib_with_limit(tell.payload, MAGIC.len());
        begin.unwrap_or_else(|error| error.output) == MAGIC
    };
    (tell.manifest, tell.sender_path) == (MANIFEST, None)
        && (tell.payload.starts_with(&MAGIC)
            || tell.payload.first() == Some(&ZLIB) && inflates_to_magic())
}

/// Like [`is_topic`], for a frame without its prefix. Decodes only frames with that manifest, because every tell comes by.
#[inline]
pub(crate) fn is_topic_frame(frame: &[u8]) -> bool {
    let mut fields = Fields::of(frame.get(1..).unwrap_or_default());
    let manifest = fields.bytes().and_then(|_target_path| fields.bytes());
    manifest.is_ok_and(|manifest| manifest == MANIFEST.as_bytes())
        && topic_message(frame).is_some_and(|tell| is_topic(&tell))
}

#[cfg(test)]
mod tests {
    use miniz_oxide::deflate::compress_to_vec_zlib;

    use super::*;

    #[test]
    fn a_compressed_payload_is_known_by_what_it_inflates_to() {
        let typed = [&MAGIC[..], &[7; 100_000]].concat();
        for (plain, expected) in [(&typed[..], true), (&typed[1..], false)] {
            let payload = &compress_to_vec_zlib(plain, 1);
            let tell =
                RemoteTellRef { target_path: "t", manifest: MANIFEST, payload, sender_path: None };
            assert_eq!(is_topic(&tell), expected);
        }
    }
}
