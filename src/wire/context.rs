//! A call's context on the wire: named values, and for a stream the time until its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};

use super::codec::{self, Fields, put_bytes};

/// The limit on [`Values::size`].
pub(crate) const MAX_CONTEXT: usize = 8 * 1024;
/// The same for a node's context, which must fit into a control message.
pub(crate) const MAX_NODE_CONTEXT: usize = 8000;
/// The longest result of [`encode`].
pub(crate) const MAX_ENCODED: usize = MAX_CONTEXT + 32;

/// The ids in the extensions of a request or a stream.
pub(super) const VALUES: u16 = 3;
const TIME_LEFT: u16 = 4;

/// What a name and its value count beside their lengths, in bytes.
const PAIR_OVERHEAD: usize = 8;

/// Names and values, sorted by name. They stay encoded, because most are passed on more often than they are read.
#[derive(Clone, Default, PartialEq)]
#[cfg_attr(test, derive(Debug))]
pub(crate) struct Values(Option<Arc<[u8]>>);

impl Values {
    pub(crate) const fn new() -> Self {
        Self(None)
    }

    /// `None` if they are malformed or over the limit.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields::of(Some(bytes).filter(|bytes| bytes.len() <= MAX_CONTEXT)?);
        let (mut previous, mut is_sorted, mut size) = (None, true, 0);
        while !fields.rest().is_empty() {
            let (name, value) = (fields.text("").ok()?, fields.text("").ok()?);
            is_sorted &= previous.replace(name) < Some(name);
            size += name.len() + value.len() + PAIR_OVERHEAD;
        }
        let mut values = Self::of_encoded(bytes);
        // Another implementation may send them in any order, and with needlessly long lengths.
        if !is_sorted || bytes.len() > size {
            values = values.iter().collect();
            size = values.size();
        }
        (size <= MAX_CONTEXT).then_some(values)
    }

    fn of_encoded(bytes: &[u8]) -> Self {
        Self((!bytes.is_empty()).then(|| bytes.into()))
    }

    #[inline]
    pub(crate) fn encoded(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut fields = Fields::of(self.encoded());
        std::iter::from_fn(move || Some((fields.text("").ok()?, fields.text("").ok()?)))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find_map(|(other, value)| (other == name).then_some(value))
    }

    /// At least the encoded length.
    pub(crate) fn size(&self) -> usize {
        self.iter().map(|(name, value)| name.len() + value.len() + PAIR_OVERHEAD).sum()
    }
}

/// The last value of a name counts.
impl<'a> FromIterator<(&'a str, &'a str)> for Values {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(pairs: I) -> Self {
        let mut buf = BytesMut::new();
        for (name, value) in BTreeMap::from_iter(pairs) {
            put_bytes(&mut buf, name.as_bytes());
            put_bytes(&mut buf, value.as_bytes());
        }
        Self::of_encoded(&buf)
    }
}

/// The extensions of a byte stream or a subscription. Empty if there is nothing to say.
pub(crate) fn encode(values: &Values, time_left: Option<Duration>) -> BytesMut {
    let values = (!values.is_empty()).then(|| (VALUES, values.encoded().to_vec()));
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
            (VALUES, _) => values = Values::decode(content).unwrap_or_default(),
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
            let values = Values::from_iter(values.iter().map(|(name, value)| (&**name, &**value)));
            let left = ms.map(|ms| Duration::from_millis(ms.into()));
            let encoded = encode(&values, left);
            prop_assert!(values.encoded().len() <= values.size() && encoded.len() <= MAX_ENCODED);
            prop_assert_eq!(decode(&encoded), (values, left.map(|left| left + Duration::from_millis(1))));
        }

        #[test]
        fn any_bytes_stay_within_the_limit(bytes: Vec<u8>) {
            prop_assert!(decode(&bytes).0.size() <= MAX_CONTEXT);
        }
    }

    #[test]
    fn documented_bytes() {
        let encoded = encode(&Values::from_iter([("id", "7")]), Some(Duration::from_millis(1499)));
        assert_eq!(encoded, b"\x02\x03\x05\x02id\x017\x04\x08\0\0\0\0\0\0\x05\xdc"[..]);
    }

    #[test]
    fn too_many_values_are_refused() {
        let names = Vec::from_iter((0..1000).map(|n| n.to_string()));
        let values = Values::from_iter(names.iter().map(|name| (&**name, "")));
        assert_eq!(Values::decode(values.encoded()), None);
    }

    #[test]
    fn last_value_of_a_name_counts() {
        let values = Values::decode(b"\x01b\x011\x01a\x012\x01b\x013").unwrap();
        assert_eq!(Vec::from_iter(values.iter()), [("a", "2"), ("b", "3")]);
    }
}
