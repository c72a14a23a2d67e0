//! [`WeakTransport`]: a handle for handlers, which the node itself holds.

use std::fmt;
use std::sync::Weak;

use super::{ClusterTransport, Inner};
use crate::context::CallContext;
use crate::peer::inbound::activity::MadeIn;

/// A handle that does not keep its node alive; made by [`ClusterTransport::downgrade`].
#[derive(Clone)]
pub struct WeakTransport(pub(super) Weak<Inner>, pub(super) MadeIn, pub(crate) CallContext);

impl fmt::Debug for WeakTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WeakTransport")
    }
}

impl WeakTransport {
    /// The transport; `None` if its last handle was dropped.
    pub fn upgrade(&self) -> Option<ClusterTransport> {
        self.0.upgrade().map(|inner| ClusterTransport(inner, self.1.clone()))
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
