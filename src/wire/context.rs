//! A call's context on the wire: named values, and for a stream the time until its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, BytesMut};

use super::codec::{self, Fields, put_bytes};

pub(crate) type Values = BTreeMap<String, String>;

/// The limit on [`size`].
pub(crate) const MAX_CONTEXT: usize = 8 * 1024;
/// The same for a node's context, which must fit into a control message.
pub(crate) const MAX_NODE_CONTEXT: usize = 8000;
/// The longest result of [`encode`].
pub(crate) const MAX_ENCODED: usize = MAX_CONTEXT + 32;

/// The ids in the extensions of a request or a stream.
pub(super) const VALUES: u16 = 3;
const TIME_LEFT: u16 = 4;

/// At least the length of the encoded values.
pub(crate) fn size(values: &Values) -> usize {
    values.iter().map(|(name, value)| name.len() + value.len() + 8).sum()
}

pub(crate) fn encode_values(values: &Values) -> Vec<u8> {
    let mut buf = BytesMut::new();
    let texts = values.iter().flat_map(|(name, value)| [name, value]);
    texts.for_each(|text| put_bytes(&mut buf, text.as_bytes()));
    buf.into()
}

/// `None` if they are malformed or over the limit.
pub(crate) fn decode_values(bytes: &[u8]) -> Option<Values> {
    let (mut fields, mut values) = (Fields::of(bytes), Values::new());
    while !fields.rest().is_empty() && bytes.len() <= MAX_CONTEXT {
        values.insert(fields.text("").ok()?.into(), fields.text("").ok()?.into());
    }
    Some(values).filter(|values| bytes.len().max(size(values)) <= MAX_CONTEXT)
}

/// The extensions of a byte stream or a subscription. Empty if there is nothing to say.
pub(crate) fn encode(values: &Values, time_left: Option<Duration>) -> BytesMut {
    let values = (!values.is_empty()).then(|| (VALUES, encode_values(values)));
    // Rounded up, so that the caller sees its own deadline pass, and not a cancelled stream.
    let millis = time_left.map(|left| u64::try_from(left.as_millis() + 1).unwrap_or(u64::MAX));
    let time_left = millis.map(|millis| (TIME_LEFT, millis.to_be_bytes().to_vec()));
    let (listed, mut buf) = (Vec::from_iter(values.into_iter().chain(time_left)), BytesMut::new());
    if !listed.is_empty() {
        codec::put_len(&mut buf, listed.len());
    }
    for (id, content) in listed {
        buf.put_u8(id as u8);
        put_bytes(&mut buf, &content);
    }
    buf
}

/// Ignores extensions that this version does not know or cannot read.
pub(crate) fn decode(extensions: &[u8]) -> (Values, Option<Duration>) {
    let (mut values, mut time_left) = Default::default();
    for (id, content) in codec::decode::<Vec<(u16, &[u8])>>(extensions).unwrap_or_default() {
        match (id, content.try_into()) {
            (VALUES, _) => values = decode_values(content).unwrap_or_default(),
            (TIME_LEFT, Ok(ms)) => time_left = Some(Duration::from_millis(u64::from_be_bytes(ms))),
            _ => {}
        }
    }
    (values, time_left)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trip(values in prop::collection::btree_map(".{0,9}", ".{0,300}", 0..5), ms: Option<u32>) {
            let left = ms.map(|ms| Duration::from_millis(ms.into()));
            let encoded = encode(&values, left);
            prop_assert!(encode_values(&values).len() <= size(&values) && encoded.len() <= MAX_ENCODED);
            prop_assert_eq!(decode(&encoded), (values, left.map(|left| left + Duration::from_millis(1))));
        }

        #[test]
        fn any_bytes_stay_within_the_limit(bytes: Vec<u8>) {
            prop_assert!(size(&decode(&bytes).0) <= MAX_CONTEXT);
        }
    }

    #[test]
    fn documented_bytes() {
        let encoded =
            encode(&[("id".into(), "7".into())].into(), Some(Duration::from_millis(1499)));
        assert_eq!(encoded, b"\x02\x03\x05\x02id\x017\x04\x08\0\0\0\0\0\0\x05\xdc"[..]);
    }

    #[test]
    fn too_many_values_are_refused() {
        let values = (0..1000).map(|n| (n.to_string(), String::new())).collect();
        assert_eq!(decode_values(&encode_values(&values)), None);
    }
}
