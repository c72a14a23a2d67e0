//! The settings that say who may join.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;

use super::{Config, ConfigBuilder};
use crate::error::{BindError, ConfigError};
use crate::identity::allow_list::AllowList;
use crate::identity::{Identity, Naming, PeerIdentity};
use crate::wire::address::Address;

impl ConfigBuilder {
    /// Which names the nodes' certificates must contain. Default [`Naming::Host`]. Use the same value on all nodes.
    pub fn naming(mut self, naming: Naming) -> Self {
        self.0.policy.naming = naming;
        self
    }

    /// Uses this provider of rustls 0.23 for all connections, for example for FIPS or to restrict the cipher suites. By default
    /// the node uses aws-lc, whichever provider the process has installed.
    ///
    /// The node then negotiates only the provider's TLS 1.3 cipher suites and key exchanges, and accepts only its
    /// signature algorithms.
    /// [Binding](crate::ClusterTransport::bind) fails if the provider has no cipher suite for QUIC, or cannot use the node's
    /// key or verify its chain.
    ///
    /// The node still uses aws-lc to check an identity when it is loaded or renewed, for the signatures of CRLs, for fingerprints
    /// and tokens, and for QUIC's Initial packets if the provider lacks AES-128-GCM. `certs/README.md` has the full list.
    ///
    /// ```
    /// use rustls::crypto::CryptoProvider;
    /// use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
    ///
    /// let cipher_suites = vec![cipher_suite::TLS13_AES_256_GCM_SHA384];
    /// let provider = CryptoProvider { cipher_suites, ..default_provider() };
    /// let config = cluster_quic::Config::builder("demo").crypto_provider(provider).build()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("fips", "ring", "cipher_suites"))]
    pub fn crypto_provider(mut self, provider: impl Into<Arc<CryptoProvider>>) -> Self {
        self.0.crypto_provider = Some(provider.into());
        self
    }

    /// Admits only peers whose certificate contains one of these names or URIs. By default, every peer with a certificate from
    /// a CA in the bundle may join.
    ///
    /// A wildcard in a name, as in `*.db.internal`, matches one DNS label. A wildcard in a URI, as in
    /// `spiffe://example.org/db/*`, matches all paths below the prefix.
    ///
    /// The node checks the list for outgoing and incoming connections, before the hello exchange. The in-process backend has no
    /// certificates, and ignores the list. [`set_allow_list`](crate::ClusterTransport::set_allow_list) replaces the list while
    /// the node runs.
    pub fn allow(mut self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.0.policy.allow.get_or_insert_default().extend(names);
        self
    }

    /// Admits only peers for which `hook` returns `true`. If [`allow`](Self::allow) is set too, a peer must pass both checks.
    ///
    /// The hook is called once for each new connection, and again by [`reauthorize`](crate::ClusterTransport::reauthorize). It
    /// must not block. If it panics, the peer is refused.
    pub fn authorize(
        mut self,
        hook: impl Fn(&PeerIdentity) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.0.policy.hook = Some(Arc::new(hook));
        self
    }
}

impl Config {
    /// Warnings about settings that are valid but may not do what you intended, such as an [`allow`](ConfigBuilder::allow)
    /// entry that cannot match any peer. [`build`](ConfigBuilder::build) also logs them.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The same, and those that depend on the node's certificate.
    pub(crate) fn warnings_with(&self, identity: &Identity) -> Vec<String> {
        let mut more = self.policy.warnings(Some(identity.as_peer()));
        if self.policy.allow.as_ref().is_some_and(AllowList::has_spiffe_ids) {
            more.extend_from_slice(identity.spiffe_warnings());
        }
        let more = more.iter().filter(|warning| !self.warnings.contains(warning));
        self.warnings.iter().chain(more).cloned().collect()
    }

    /// The address that the node advertises if its socket is `bound` so.
    pub(crate) fn address(&self, bound: SocketAddr) -> Result<Address, ConfigError> {
        let host = self.advertise_host.clone().unwrap_or_else(|| bound.ip().to_string());
        let port = self.advertise_port.unwrap_or(bound.port());
        Address::new(&self.system, host, port).map_err(ConfigError::Address)
    }

    /// The same, with some port if the system chooses one.
    pub(crate) fn address_before_binding(&self) -> Result<Address, ConfigError> {
        self.address(SocketAddr::new(self.bind.ip(), self.bind.port().max(1)))
    }

    /// Checks that the certificate suits a node at `own`. If it does not, every peer refuses the node.
    pub(crate) fn check_identity(
        &self,
        identity: &Identity,
        own: &Address,
    ) -> Result<(), BindError> {
        if let Some(provider) = &self.crypto_provider {
            identity.check_provider(provider, self.wall_clock.now())?;
        }
        if self.policy.naming != Naming::Host {
            return self.policy.check_naming(identity.as_peer()).map_err(BindError::Naming);
        }
        let own_name = |mismatch| BindError::OwnName { address: own.clone(), mismatch };
        identity.covers(own.host()).map_err(own_name)
    }
}

pub(crate) fn check_allow_list(list: &AllowList) -> Result<(), ConfigError> {
    let must = "hosts, `*.DOMAIN`, URIs or `URI/*`, one for each entry, without a port or a label such as `DNS:`".into();
    list.check().map_err(|value| ConfigError::OutOfRange { field: "allow", value, must })
}
