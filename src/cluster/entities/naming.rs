//! An entity's path, and the limits of the name and the key in it.

/// An entity's path is this, the name of its kind, a slash and its key.
pub(super) const PATH_PREFIX: &str = "/entity/";

const MAX_NAME_BYTES: usize = 128;
const MAX_KEY_BYTES: usize = 1024;

/// Why entities cannot be declared, a key cannot be used, or an instance gets no timer or watch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntityError {
    /// The name is too long.
    #[error("the name of an entity may have {max} bytes, but has {len}")]
    #[non_exhaustive]
    NameTooLong {
        /// Its length in bytes.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The name is empty, or has a slash.
    #[error("the name of an entity must not be empty or have a slash, but is {0:?}")]
    InvalidName(String),
    /// The key is too long.
    #[error("the key of an entity may have {max} bytes, but has {len}")]
    #[non_exhaustive]
    KeyTooLong {
        /// Its length in bytes.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// This node already hosts entities or a singleton of this name.
    #[error("{0:?} is already declared on this node: keep and clone the result of the first call")]
    AlreadyDeclared(String),
    /// The instance has as many timers and watches as it may.
    #[error("an instance may have {max} timers and watches at a time")]
    #[non_exhaustive]
    TooManyTriggers {
        /// The limit.
        max: usize,
    },
    /// The interval of a timer is zero.
    #[error("the interval of a timer must not be zero")]
    ZeroInterval,
}

pub(super) fn path(name: &str, key: &str) -> Result<String, EntityError> {
    check(name, key)?;
    Ok([PATH_PREFIX, name, "/", key].concat())
}

pub(super) fn check(name: &str, key: &str) -> Result<(), EntityError> {
    if name.len() > MAX_NAME_BYTES {
        return Err(EntityError::NameTooLong { len: name.len(), max: MAX_NAME_BYTES });
    }
    if name.is_empty() || name.contains('/') {
        return Err(EntityError::InvalidName(name.into()));
    }
    if key.len() > MAX_KEY_BYTES {
        return Err(EntityError::KeyTooLong { len: key.len(), max: MAX_KEY_BYTES });
    }
    Ok(())
}

/// The name and the key in an entity's path.
pub(super) fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix(PATH_PREFIX)?.split_once('/')
}
