//! Replaces the certificate, the key and the CA bundle of a running node.
//!
//! This is the part that users call. Each peer's driver replaces the standing connections, and ends those that
//! the new CA bundle does not allow (`driver/certificates.rs`).

mod own;
mod reload;
mod source;
#[cfg(test)]
mod tests;
mod watch;
mod watcher;

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use crate::error::BindError;
use crate::identity::Identity;
use crate::identity::files::IdentityFiles;
use crate::transport::ClusterTransport;
pub(crate) use own::warn_of_own;
use reload::{Reload, Unchanged};
use source::Source;
pub use watch::IdentityWatch;

impl ClusterTransport {
    /// Replaces the node's certificate, key and CA bundle while it runs. No tell is lost or delivered out of
    /// order.
    ///
    /// New connections use the new identity at once, and [`IdentityRenewed`](crate::Event::IdentityRenewed) reports the switch.
    /// Open connections are replaced within the next second. Each old connection stays open until its replacement is
    /// established and its calls and byte streams have ended. So the peers see no interruption, only another
    /// [`PeerUp`](crate::Event::PeerUp). If a replacement fails, the node keeps the old connection, emits
    /// [`DialFailed`](crate::Event::DialFailed), and tries again.
    ///
    /// **Peers that the new CA bundle does not trust** are disconnected. The node first tries to replace the connection,
    /// because the peer may have a new certificate too. If the peer has none, the connection ends after 250 ms plus one RTT. If
    /// the peer cannot be reached, the connection ends after [`dial_timeout`](crate::ConfigBuilder::dial_timeout). In both
    /// cases the node emits [`PeerDown`](crate::Event::PeerDown) with
    /// [`AssociationError::Certificate`](crate::errors::AssociationError::Certificate).
    ///
    /// Gossip that is in flight on an old connection may be lost. The in-process backend has no certificates, so nothing is
    /// replaced there.
    ///
    /// If a part of the new bundle is unreadable, all earlier revocations stay in force. The node emits an
    /// [`IdentityWarning`](crate::Event::IdentityWarning) for each of the identity's [warnings](Identity::warnings).
    ///
    /// To change to another CA, give every node a bundle with both CAs, then certificates from the new CA, then
    /// a bundle with the new CA only. A [`ClusterSecret`](crate::ClusterSecret) is rotated in the same three steps.
    ///
    /// If the node later restarts with the new key, its peers notice the restart up to two seconds later than usual, when either
    /// side dials. That is because a node derives its QUIC stateless resets from the key that it was
    /// bound with, even after a renewal.
    ///
    /// Calls and streams stay on the old connection, however many renewals follow, unless memory is short. They fail with `ConnectionLost` if
    /// the new bundle does not cover the peer's old certificate. With `Congestion::Cubic`, they can also fail if a queue of several seconds
    /// builds up on the path.
    ///
    /// # Errors
    /// [`BindError`], if the certificate does not cover the node's address or cannot be used, or if an unreadable part of the
    /// bundle may hide a CA or a CRL. The node then keeps its old identity, but adds the readable CRLs of the new bundle.
    pub fn renew(&self, identity: &Identity) -> Result<(), BindError> {
        Reload::Whole(identity.clone()).apply(self.node(), Unchanged::Renew).map(drop)
    }

    /// Reads `files`, and calls [`renew`](Self::renew) with their current content. This blocks while it reads and parses the
    /// files, which takes noticeable time with a large CRL.
    ///
    /// # Errors
    /// [`BindError::Identity`] says which file is invalid and why. The other errors are those of [`renew`](Self::renew).
    ///
    /// After an error, the node keeps its certificate and key, but applies the readable CRLs of the new bundle. If the
    /// certificate file is unchanged and the bundle is intact, it applies the whole bundle. So a node whose own certificate is
    /// revoked or has expired still disconnects revoked peers.
    pub fn renew_from_files(&self, files: &IdentityFiles) -> Result<(), BindError> {
        let node = self.node();
        let (present, now) = (node.identities.present(), node.config.wall_clock.now());
        Reload::parse(files, files.read(), present, now).apply(node, Unchanged::Renew).map(drop)
    }

    /// Reads `files` every `period`, and calls [`renew`](Self::renew) when they have changed. [`IdentityFiles::PERIOD`] suits
    /// most deployments. The shortest period is 10 ms.
    ///
    /// * The node compares only the files' content, not their names or timestamps. So the files may be written in place,
    ///   renamed into place, or replaced through the symbolic links of a Kubernetes volume. If they already differ from the
    ///   node's identity when you call this, that counts as a change.
    /// * The three files cannot change atomically. So the node uses new content only when it has been stable for a second (or
    ///   for `period`, if that is shorter), and the key matches the certificate.
    /// * If the content is still invalid after a whole `period`, the node does what
    ///   [`renew_from_files`](Self::renew_from_files) does after an error. It reports the reason through
    ///   [`IdentityRejected`](crate::Event::IdentityRejected), the log and [`IdentityWatch::last_error`], and does not repeat
    ///   the report while the files stay the same. It retries the same content later, because the certificate may just not be
    ///   valid yet.
    ///
    /// The files are read and parsed on a separate thread, so a slow disk or a large CRL delays nothing else. The watch ends
    /// when the node ends. It also ends when you drop the returned handle, unless you call [`IdentityWatch::detach`].
    pub fn watch_identity(&self, files: IdentityFiles, period: Duration) -> IdentityWatch {
        IdentityWatch::start(self.node(), Source::Files(files), period)
    }

    /// Like [`watch_identity`](Self::watch_identity), for a node whose identity is from the [`ClusterSecret`](crate::ClusterSecret)
    /// in this file.
    pub fn watch_secret(&self, path: impl Into<PathBuf>, period: Duration) -> IdentityWatch {
        IdentityWatch::start(self.node(), Source::Secret(path.into()), period)
    }

    /// When the node's own certificate expires; `None` on the in-process backend. For the peers' certificates
    /// see [`PeerStats::certificate_expires`](crate::observability::PeerStats::certificate_expires).
    pub fn identity_expires(&self) -> Option<SystemTime> {
        self.node().identities.present().map(|identity| identity.not_after())
    }
}
