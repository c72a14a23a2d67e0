//! Replaces the certificate, the key and the CA bundle of a running node.
//!
//! This is the part that users call. Each peer's driver replaces the standing connections, and ends those that
//! the new CA bundle does not allow (`driver/certificates.rs`).

mod files;
mod own;
mod reload;
#[cfg(test)]
mod tests;
mod watch;
mod watcher;

use std::time::{Duration, SystemTime};

use crate::error::BindError;
use crate::identity::Identity;
use crate::transport::ClusterTransport;
pub use files::IdentityFiles;
pub(crate) use own::warn_of_own;
use reload::{Reload, Unchanged};
pub use watch::IdentityWatch;

impl ClusterTransport {
    /// Replaces the node's certificate, key and CA bundle while it runs. No tell is lost or delivered out of
    /// order.
    ///
    /// New connections use the new identity at once. Standing connections are replaced within the next second:
    /// each old one goes on until its successor stands, and until its calls and byte streams are over. The peers see
    /// no interruption, and [`PeerUp`](crate::Event::PeerUp) comes again. If a replacement fails, the old connection stays, [`DialFailed`](crate::Event::DialFailed) reports it, and the
    /// node tries again. [`IdentityRenewed`](crate::Event::IdentityRenewed) says that the new identity is in use.
    ///
    /// **Peers whose certificate the new CA bundle does not cover** are cut off. The node first tries to
    /// replace the connection, because the peer may have a new certificate too. If it has none, the connection
    /// ends a quarter of a second and a round trip later. If the peer cannot be reached, it ends after
    /// [`dial_timeout`](crate::ConfigBuilder::dial_timeout). Either way [`PeerDown`](crate::Event::PeerDown) comes, with
    /// [`AssociationError::Certificate`](crate::AssociationError::Certificate).
    ///
    /// Gossip that is under way on an old connection may be lost with it. The in-process backend has no
    /// certificates, so nothing is replaced there.
    ///
    /// A bundle with an unreadable part lifts no revocation. Each of the identity's [warnings](Identity::warnings) is an
    /// [`IdentityWarning`](crate::Event::IdentityWarning).
    ///
    /// To change to another CA, give every node a bundle with both CAs, then certificates from the new CA, then
    /// a bundle with the new CA only.
    ///
    /// A restart with another key is noticed later than usual. The node signs its stateless resets with the key
    /// that it was bound with, even after a renewal. So the peers notice only when the new process dials them,
    /// or after their idle timeout.
    ///
    /// # Errors
    /// [`BindError`], if the certificate does not cover the node's address or cannot be used, or if damage to the bundle may
    /// hide a CA or a CRL. The node then keeps its old identity, and adds the new one's readable CRLs.
    pub fn renew(&self, identity: &Identity) -> Result<(), BindError> {
        Reload::Whole(identity.clone()).apply(self.node(), Unchanged::Renew).map(drop)
    }

    /// Reads `files`, and calls [`renew`](Self::renew) with what they hold now. Blocks while it reads and parses, which a
    /// large CRL makes noticeable.
    ///
    /// # Errors
    /// [`BindError::Identity`] says which file is wrong and why. Otherwise as for [`renew`](Self::renew). The
    /// node then keeps its certificate and key, but applies the readable CRLs of the new bundle. If the certificate file is unchanged,
    /// it takes the whole bundle. So a node whose own certificate is revoked or has expired still disconnects revoked peers.
    pub fn renew_from_files(&self, files: &IdentityFiles) -> Result<(), BindError> {
        let node = self.node();
        let (present, now) = (node.identities.present(), node.config.wall_clock.now());
        Reload::parse(files, files.read(), present, now).apply(node, Unchanged::Renew).map(drop)
    }

    /// Reads `files` every `period`, and calls [`renew`](Self::renew) when they have changed.
    /// [`IdentityFiles::PERIOD`] suits most; the shortest period is 10 ms.
    ///
    /// * Only the content counts, not names or dates. So the files may be written in place, renamed into place,
    ///   or replaced by the symbolic links of a Kubernetes volume. If they already differ from the node's
    ///   identity when you call this, that counts as a change.
    /// * The three files cannot change at the same instant. So the node uses a new content only when it has not
    ///   changed for a second (or for `period`, if that is shorter), and when key and certificate belong
    ///   together.
    /// * If the content is still wrong after a whole `period`, the node does what
    ///   [`renew_from_files`](Self::renew_from_files) does after an error.
    ///   [`IdentityRejected`](crate::Event::IdentityRejected), the log and [`IdentityWatch::last_error`] say why, once while the files stay
    ///   the same. The node tries the same content again later, because a certificate may only not be valid yet.
    ///
    /// The files are read and parsed on a thread of their own, so a slow disk or a large CRL delays nothing else. The watch ends with the
    /// transport, or when you drop the handle; see [`IdentityWatch::detach`].
    pub fn watch_identity(&self, files: IdentityFiles, period: Duration) -> IdentityWatch {
        IdentityWatch::start(self.node(), files, period)
    }

    /// When the node's own certificate expires; `None` on the in-process backend. For the peers' certificates
    /// see [`PeerStats::certificate_expires`](crate::PeerStats::certificate_expires).
    pub fn identity_expires(&self) -> Option<SystemTime> {
        self.node().identities.present().map(|identity| identity.not_after())
    }
}
