//! The identity and the admission policy that a node uses now, and how they are replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use crate::error::BindError;
use crate::identity::Identity;
use crate::identity::peer::Policy;
use crate::util::sync::RwLock;

/// The identity that new connections use. The node and its backend share it.
pub(crate) struct Present {
    identity: RwLock<Identity>,
    number: AtomicU64,
    replaced: Notify,
    /// With a count of its changes.
    policy: RwLock<(Arc<Policy>, u64)>,
}

impl Present {
    pub(crate) fn new(identity: &Identity, policy: &Policy) -> Arc<Self> {
        Arc::new(Self {
            identity: RwLock::new(identity.clone()),
            number: AtomicU64::new(0),
            replaced: Notify::new(),
            policy: RwLock::new((Arc::new(policy.clone()), 0)),
        })
    }

    /// The policy, and how often it has changed.
    pub(crate) fn policy(&self) -> (Arc<Policy>, u64) {
        self.policy.read().clone()
    }

    pub(crate) fn change_policy(&self, change: impl FnOnce(&mut Policy)) {
        let (policy, changes) = &mut *self.policy.write();
        change(Arc::make_mut(policy));
        *changes += 1;
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.read().clone()
    }

    /// How often the identity was replaced.
    pub(crate) fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }

    pub(crate) fn replace(&self, identity: &Identity) {
        *self.identity.write() = identity.clone();
        self.number.fetch_add(1, Ordering::Release);
        self.replaced.notify_waiters();
    }
}

/// Makes the backend use another identity for new connections.
type Renew = Box<dyn Fn(&Identity) -> Result<(), BindError> + Send + Sync>;

/// The node's identity; none if the backend has no certificates.
#[derive(Default)]
pub(crate) struct Identities(pub(crate) Option<(Arc<Present>, Renew)>);

impl Identities {
    pub(crate) fn present(&self) -> Option<Identity> {
        self.0.as_ref().map(|(present, _)| present.identity())
    }

    /// How often the identity was replaced.
    pub(crate) fn number(&self) -> u64 {
        self.0.as_ref().map_or(0, |(present, _)| present.number())
    }

    /// Waits until that [`number`](Self::number) is not `known` any more.
    pub(crate) async fn replaced(&self, known: u64) {
        let Some((present, _)) = &self.0 else { return std::future::pending().await };
        let replaced = present.replaced.notified();
        if present.number() == known {
            replaced.await;
        }
    }

    /// Uses `identity` for new connections from now on. An error changes nothing.
    pub(crate) fn renew(&self, identity: &Identity) -> Result<(), BindError> {
        self.0.as_ref().map_or(Ok(()), |(_, renew)| renew(identity))
    }
}
