//! Recognizes nodes of commit bc7c9ac, which offer the ALPN name of wire version 1 but predate it.
//!
//! Their hello starts with a version number and has no extensions. Translating it would not be enough, because they close
//! the connection on a control message that they do not know, such as `Failed`.

use super::control::Control;

/// Why such a node is refused. Both nodes log it.
pub(crate) const CAUSE: &str =
    "a node of release bc7c9ac cannot join later releases; see docs/upgrading.md";

/// Whether an undecodable control message is such a node's hello.
pub(crate) fn is_hello(message: &[u8]) -> bool {
    let [0, 1, fields @ ..] = message else { return false };
    Control::decode(&[&[0], fields, &[0]].concat()).is_ok()
}

/// Whether this is how such a node refuses our hello. It takes the length of the cluster name for the version.
pub(crate) fn is_refusal(reason: &str, cluster: &str) -> bool {
    match cluster.len() {
        // That is its own version, so it reads on and fails to decode.
        1 => reason.starts_with("the peer says: ") && reason.contains("decod"),
        len => reason.ends_with(&format!("version {len}, and this node speaks 1")),
    }
}
