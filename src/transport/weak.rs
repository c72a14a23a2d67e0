//! [`WeakTransport`]: a handle for handlers, which the node itself holds.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Weak};

use super::{ClusterTransport, Inner};
use crate::payload::context::CallContext;
use crate::peer::inbound::activity::MadeIn;

/// A handle that does not keep its node alive; made by [`ClusterTransport::downgrade`].
#[derive(Clone)]
pub struct WeakTransport {
    pub(super) inner: WeakInner,
    pub(super) made_in: MadeIn,
    pub(crate) context: CallContext,
}

/// A `Weak<Inner>` whose type is erased. For each `#[async_trait]` method of a type that holds it, such as an actor, the compiler
/// would otherwise prove again that all of the node's types are `Send`. That takes seconds.
pub(super) type WeakInner = Weak<dyn Any + Send + Sync>;

impl fmt::Debug for WeakTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WeakTransport")
    }
}

impl WeakTransport {
    /// Returns a strong handle to the node; `None` if the node's last [`ClusterTransport`] was dropped.
    pub fn upgrade(&self) -> Option<ClusterTransport> {
        self.upgrade_inner().map(|inner| ClusterTransport(inner, self.made_in.clone()))
    }

    pub(super) fn upgrade_inner(&self) -> Option<Arc<Inner>> {
        Some(self.inner.upgrade()?.downcast().expect("only `downgrade` makes a weak handle"))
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
