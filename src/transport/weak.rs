//! [`WeakTransport`]: a handle for handlers, which the node itself holds.

use std::fmt;
use std::sync::Weak;

use super::{ClusterTransport, Inner};
use crate::payload::context::CallContext;
use crate::peer::inbound::activity::MadeIn;

/// A handle that does not keep its node alive; made by [`ClusterTransport::downgrade`].
#[derive(Clone)]
pub struct WeakTransport {
    pub(super) inner: Weak<Inner>,
    pub(super) made_in: MadeIn,
    pub(crate) context: CallContext,
}

impl fmt::Debug for WeakTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WeakTransport")
    }
}

impl WeakTransport {
    /// Returns a strong handle to the node; `None` if the node's last [`ClusterTransport`] was dropped.
    pub fn upgrade(&self) -> Option<ClusterTransport> {
        self.inner.upgrade().map(|inner| ClusterTransport(inner, self.made_in.clone()))
    }
}

impl From<&ClusterTransport> for WeakTransport {
    #[inline]
    fn from(node: &ClusterTransport) -> Self {
        node.downgrade()
    }
}

impl From<&WeakTransport> for WeakTransport {
    fn from(node: &WeakTransport) -> Self {
        node.clone()
    }
}
