//! What a [`ClusterSecret`] needs of a node's configuration.

use crate::config::Config;
use crate::config::settings::Settings;
use crate::error::BindError;
use crate::identity::{ClusterSecret, Identity, IdentityError, Naming};

impl ClusterSecret {
    /// The identity of a node with this `config`, for [`bind`](crate::ClusterTransport::bind) or
    /// [`renew`](crate::ClusterTransport::renew). Its certificate covers the host that the node advertises.
    ///
    /// # Errors
    /// [`BindError`] if no certificate can name that host, or if `config` admits peers by their SPIFFE IDs.
    pub fn identity(&self, config: &Config) -> Result<Identity, BindError> {
        let own = config.address_before_binding()?;
        let mut names = vec![own.host().to_owned()];
        if let Naming::Shared(name) = &config.policy.naming {
            names.push(name.clone());
        }
        let identity = self.issue(&names, config.wall_clock.now())?;
        config.check_identity(&identity, &own).map(|()| identity)
    }
}

impl Settings {
    /// The [`secret`](Self::secret), or else the content of the [`secret_file`](Self::secret_file). `None` if neither is set.
    ///
    /// # Errors
    /// Those of [`ClusterSecret::from_file`].
    pub fn load_secret(&self) -> Result<Option<ClusterSecret>, IdentityError> {
        let from_file = || self.secret_file.as_ref().map(ClusterSecret::from_file);
        self.secret.clone().map(Ok).or_else(from_file).transpose()
    }
}
