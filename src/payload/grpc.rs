//! gRPC on the wire. An RPC's request and response are each one or more [`Part`]s, which travel as typed payloads.

// Without the adapter, only the fuzz target and the lookup of handlers use this module.
#![cfg_attr(not(feature = "tonic"), allow(dead_code))]

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

/// The limit on a list of headers or trailers, in bytes. Each field counts [`FIELD_OVERHEAD`] more, as in HTTP/2.
pub(crate) const MAX_FIELDS: usize = 64 * 1024;
const FIELD_OVERHEAD: usize = 32;

/// The limit on a method's path, in bytes.
const MAX_PATH: usize = 512;

/// A part of a request or of a response. What is empty is left out.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Part {
    /// In the first part of a response: the HTTP status, unless that is 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<u16>,
    /// In the first part: a list of [fields](decode_fields).
    #[serde(with = "crate::payload::shared_bytes", skip_serializing_if = "Bytes::is_empty")]
    pub(crate) headers: Bytes,
    /// The next bytes of gRPC's length-prefixed messages.
    #[serde(with = "crate::payload::shared_bytes", skip_serializing_if = "Bytes::is_empty")]
    pub(crate) data: Bytes,
    /// In the last part of a response.
    #[serde(with = "crate::payload::shared_bytes", skip_serializing_if = "Bytes::is_empty")]
    pub(crate) trailers: Bytes,
    /// In the response to a call: the token with which the caller subscribes to the further parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rest: Option<u64>,
}

/// The service of a path such as `/package.Service/Method`. A path has only one spelling, so an interceptor can rely on it.
pub(crate) fn service_of(path: &str) -> Option<&str> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
    };
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    (path.len() <= MAX_PATH && is_name(service) && is_name(method)).then_some(service)
}

/// Encodes names and values. `None` if they exceed [`MAX_FIELDS`].
pub(crate) fn encode_fields<'a>(
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Option<Bytes> {
    let (mut encoded, mut left) = (Vec::with_capacity(128), MAX_FIELDS);
    for (name, value) in fields {
        left = left.checked_sub(name.len() + value.len() + FIELD_OVERHEAD)?;
        for text in [name, value] {
            encoded.put_u16(text.len() as u16);
            encoded.put_slice(text);
        }
    }
    Some(encoded.into())
}

/// Passes each name and value to `add`. `None` if the list is malformed or exceeds [`MAX_FIELDS`], or `add` refuses a field.
pub(crate) fn decode_fields<'a>(
    mut encoded: &'a [u8],
    mut add: impl FnMut(&'a [u8], &'a [u8]) -> Option<()>,
) -> Option<()> {
    let mut left = MAX_FIELDS;
    while !encoded.is_empty() {
        let mut text = || {
            let len = encoded.try_get_u16().ok()?;
            encoded.split_off(..usize::from(len))
        };
        let (name, value) = (text()?, text()?);
        left = left.checked_sub(name.len() + value.len() + FIELD_OVERHEAD)?;
        add(name, value)?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_has_one_spelling() {
        assert_eq!(service_of("/grpc.health.v1.Health/Check"), Some("grpc.health.v1.Health"));
        let long = format!("/a/{}", "b".repeat(MAX_PATH));
        for path in
            ["a/b", "/a", "/a/", "//b", "/a/b/", "/a/b?c", "/a/%62", "/a/b#", "/a/b\n", &long]
        {
            assert_eq!(service_of(path), None, "{path}");
        }
    }

    #[test]
    fn both_sides_have_the_same_limit_on_fields() {
        let count = |encoded: &[u8]| {
            let mut count = 0;
            let add = |_, _| {
                count += 1;
                Some(())
            };
            decode_fields(encoded, add).map(|()| count)
        };
        let fields =
            |count| encode_fields(std::iter::repeat_n((&b"name"[..], &[b'x'; 28][..]), count));
        let full = fields(1024).unwrap();
        assert_eq!((count(&full), fields(1025)), (Some(1024), None));
        assert_eq!(count(&[&full[..], &[0; 4]].concat()), None);
        assert!((1..36).all(|len| count(&full[..len]).is_none()));
    }
}
