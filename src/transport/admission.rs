//! Changes who may join while the node runs.

use super::ClusterTransport;
use crate::config::admission::check_allow_list;
use crate::error::ConfigError;
use crate::identity::allow_list::AllowList;
use crate::identity::peer::Policy;

impl ClusterTransport {
    /// Replaces the [`allow`](crate::ConfigBuilder::allow) list, and checks all connected peers against it, as
    /// [`reauthorize`](Self::reauthorize) does. Returns a warning for each entry that cannot match any peer, and also logs
    /// these warnings.
    ///
    /// ```
    /// # fn run(node: cluster_quic::ClusterTransport) -> Result<(), cluster_quic::ConfigError> {
    /// node.set_allow_list(["*.cache.internal", "admin.internal"])?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the list is empty or has a malformed entry. The old list then stays in force.
    pub fn set_allow_list(
        &self,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<String>, ConfigError> {
        let mut list = AllowList::default();
        list.extend(names);
        check_allow_list(&list)?;
        let own = self.node().identities.present();
        let mut warnings = vec!["`allow` has no effect in process, without certificates".into()];
        self.change_policy(|policy| {
            policy.allow = Some(list);
            warnings = policy.warnings(own.as_ref().map(|own| own.as_peer()));
        });
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(warnings)
    }

    /// Checks all connected peers again against the allow list and the [`authorize`](crate::ConfigBuilder::authorize) hook.
    /// Call it when the hook's policy has changed. The hook runs inside this call, so first release any lock that the hook
    /// takes.
    ///
    /// By the time this returns, the connection of each refused peer is closed. [`PeerDown`](crate::Event::PeerDown) follows
    /// with [`NotAllowed`](crate::errors::CertificateProblem::NotAllowed). If a refused peer's connection is just being established or
    /// replaced, it is closed within 250 ms.
    ///
    /// Other peers are not affected. A peer that is newly admitted connects at its next dial.
    pub fn reauthorize(&self) {
        self.change_policy(|_| {});
    }

    fn change_policy(&self, change: impl FnOnce(&mut Policy)) {
        let Some((present, _)) = &self.node().identities.0 else { return };
        present.change_policy(change);
        for peer in self.0.registry.all() {
            // Not under the lock, because the hook may use the peer.
            let link = peer.status().link.clone();
            link.inspect(|link| link.backend().reauthorize());
        }
    }
}
