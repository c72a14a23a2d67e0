//! Keeps a private key out of messages when its text was passed in place of a path or a name.

use std::path::Path;

use super::pem::may_hold_key;

const PLACEHOLDER: &str = "<PEM or key text, not shown>";

/// Returns `path`, or a placeholder if it may hold a key.
pub(crate) fn path(path: &Path) -> &Path {
    if may_hold_key(path.as_os_str().as_encoded_bytes()) { Path::new(PLACEHOLDER) } else { path }
}

/// Returns `name`, or a placeholder if it may hold a key.
pub(crate) fn name(name: &str) -> String {
    if may_hold_key(name.as_bytes()) { PLACEHOLDER } else { name }.to_owned()
}
