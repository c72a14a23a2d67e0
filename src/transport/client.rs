//! Starts a node that only makes requests.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::ClusterTransport;
use crate::config::{Config, ConfigBuilder};
use crate::error::BindError;
use crate::identity::{ClusterSecret, Identity};
use crate::wire::address::{VISITOR_PORT, VISITOR_PREFIX};

/// What a client advertises unless its certificate names a host. Nobody dials it.
const HOST: &str = "client.invalid";

/// What admits a [client](ClusterTransport::client) to a cluster. Pass a reference to a [`ClusterSecret`] or an [`Identity`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Credentials {
    /// The client issues and renews its own certificate.
    Secret(ClusterSecret),
    /// The client has a certificate from the cluster's CA.
    Identity(Identity),
}

impl From<&ClusterSecret> for Credentials {
    fn from(secret: &ClusterSecret) -> Self {
        Self::Secret(secret.clone())
    }
}

impl From<&Identity> for Credentials {
    fn from(identity: &Identity) -> Self {
        Self::Identity(identity.clone())
    }
}

impl ClusterTransport {
    /// Starts a node for a program that makes requests to a cluster, and that no other node needs to dial. It needs no
    /// configuration: it takes a free port, makes up its address, and learns the cluster's name from the first node that it reaches.
    ///
    /// ```no_run
    /// use cluster_quic::{ClusterSecret, ClusterTransport, Method};
    ///
    /// const DOUBLE: Method<u32, u32> = Method::new("demo/double");
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = ClusterTransport::client(&ClusterSecret::from_file("cluster.secret")?)?;
    /// let server = client.connect("localhost:4400").await?;
    /// assert_eq!(DOUBLE.call(&client, &server, &21).await?, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`bind`](Self::bind).
    pub fn client(credentials: impl Into<Credentials>) -> Result<Self, BindError> {
        Self::client_with(credentials, |config| config)
    }

    /// Like [`client`](Self::client), but lets you `adapt` the settings. That is needed for [`tcp`](ConfigBuilder::tcp), for
    /// another [`naming`](ConfigBuilder::naming), and for a [cluster](ConfigBuilder::cluster) whose name has over 60 characters or a backtick.
    ///
    /// # Errors
    /// Those of [`bind`](Self::bind).
    pub fn client_with(
        credentials: impl Into<Credentials>,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> Result<Self, BindError> {
        let credentials = credentials.into();
        let name = match &credentials {
            Credentials::Secret(_) => None,
            Credentials::Identity(identity) => identity.names().first(),
        };
        // A server would take two clients with the same address for one that has restarted.
        let system =
            format!("{VISITOR_PREFIX}{:016x}", RandomState::new().hash_one(std::process::id()));
        let config = Config::builder(system)
            .bind(any_port())
            .advertise_host(name.map_or(HOST, String::as_str).replacen('*', "client", 1))
            .advertise_port(VISITOR_PORT);
        let mut config = adapt(config).build()?;
        config.learns_cluster = config.cluster == config.system;
        let identity = match credentials {
            Credentials::Secret(secret) => secret.identity(&config)?,
            Credentials::Identity(identity) => identity,
        };
        Self::bind(config, &identity)
    }
}

/// A socket for IPv6 reaches IPv4 too, but the host may have none.
fn any_port() -> SocketAddr {
    let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    if UdpSocket::bind(both).is_ok() { both } else { (Ipv4Addr::UNSPECIFIED, 0).into() }
}
