//! [`Endpoint`]: makes a channel from a URL.

use std::pin::pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use http::uri::Authority;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::error::{AssociationError, ConnectError, PeerError};
use crate::transport::{ClusterTransport, Credentials, WeakTransport};
use crate::util::tasks::{after, until};
use crate::wire::address::{Address, AddressError, GUESSING_SYSTEM};

/// Takes the place of `tonic::transport::Endpoint`. It needs [credentials](Self::credentials) or a [node](Self::node).
///
/// ```no_run
/// use std::time::Duration;
///
/// use cluster_quic::{ClusterSecret, tonic::Endpoint};
/// use tonic_health::pb::health_client::HealthClient;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let channel = Endpoint::from_static("http://localhost:4400")
///     .credentials(&ClusterSecret::from_file("cluster.secret")?)
///     .timeout(Duration::from_secs(5))
///     .connect()
///     .await?;
/// let client = HealthClient::new(channel);
/// # Ok(())
/// # }
/// ```
///
/// The host may be any name that reaches the server, and the channel follows that name when another server takes its place.
/// [`ClusterTransport::connect`] says what is verified. The connection has mutual TLS whatever the URL's scheme is.
///
/// # The options of tonic's transport
///
/// | option of tonic | what replaces it |
/// |---|---|
/// | `Endpoint`: `timeout`, `connect_timeout`, `connect_lazy` | the same methods |
/// | `Server`: `timeout` | `serve(&node, Timeout::new(service, limit))` |
/// | `tls_config` | the secret or an `Identity` |
/// | keep-alives | the settings `keep_alive` and `idle_timeout` |
/// | `concurrency_limit_per_connection`, `max_concurrent_streams` | [`max_calls`](crate::ConfigBuilder::max_calls) and `max_streams` |
/// | the address of `serve` | the setting `bind`; with `0.0.0.0` you must also set `advertise_host` |
/// | `local_address`, `executor` | the settings `bind` and `runtime` |
/// | `concurrency_limit`, `rate_limit`, `load_shed`, `user_agent`, `trace_fn` | a tower layer |
/// | `serve_with_shutdown` | `node.shutdown(deadline)` |
/// | windows, buffers, frame sizes, `tcp_nodelay`, other `http2_` options | not needed |
/// | `origin`, `max_connection_age`, `accept_http1`, connectors | not supported |
#[derive(Debug, Clone)]
#[must_use]
pub struct Endpoint {
    alias: Address,
    pub(super) authority: Authority,
    node: Option<Node>,
    pub(super) timeout: Option<Duration>,
    connect_timeout: Option<Duration>,
}

#[derive(Debug, Clone)]
enum Node {
    Given(WeakTransport),
    /// Each channel starts one with its first connection.
    Own(Credentials, Arc<OnceCell<ClusterTransport>>),
}

impl Endpoint {
    /// Takes `http://host:port`, `https://host:port` or `host:port`, as text or as a `Uri`. It ignores a path, as tonic does.
    ///
    /// # Errors
    /// [`AddressError`] for anything else.
    pub fn new(url: impl ToString) -> Result<Self, AddressError> {
        let url = url.to_string();
        let uri = url.trim().parse::<Uri>().unwrap_or_default();
        let default_port = match uri.scheme_str() {
            Some("http") => Some(80),
            Some("https") => Some(443),
            _ => None,
        };
        let host_and_port = match uri.authority().zip(default_port) {
            // Without a user and a password, which no error may quote.
            Some((authority, port)) => {
                match authority.as_str().rsplit('@').next().unwrap_or_default() {
                    host if host == authority.host() => format!("{host}:{port}"),
                    host_and_port => host_and_port.into(),
                }
            }
            // So that the error names the part that is wrong.
            None => match url.split_once("://") {
                Some(("http" | "https", rest)) => {
                    rest.rsplit('@').next().unwrap_or_default().into()
                }
                _ => url,
            },
        };
        let alias = Address::of_system(GUESSING_SYSTEM, &host_and_port)?;
        let authority =
            super::authority_of(&alias).ok_or(AddressError::Host { host: alias.host().into() })?;
        Ok(Self { alias, authority, node: None, timeout: None, connect_timeout: None })
    }

    /// The same as [`new`](Self::new).
    ///
    /// # Errors
    /// Those of `new`.
    pub fn from_shared(url: impl ToString) -> Result<Self, AddressError> {
        Self::new(url)
    }

    /// Like [`new`](Self::new).
    ///
    /// # Panics
    /// If the URL is invalid.
    #[track_caller]
    pub fn from_static(url: &'static str) -> Self {
        Self::new(url).expect("invalid URL")
    }

    /// For a plain client: the channel starts a [node of its own](ClusterTransport::client) with this secret or identity. That node
    /// lives for as long as the channel or one of its RPCs does. It keeps these credentials: to renew them or to follow a rotation,
    /// start the client yourself, and pass it to [`node`](Self::node).
    pub fn credentials(self, credentials: impl Into<Credentials>) -> Self {
        Self { node: Some(Node::Own(credentials.into(), Arc::default())), ..self }
    }

    /// For a program that has a node: the channel shares its connections, and does not keep it alive.
    pub fn node(self, node: impl Into<WeakTransport>) -> Self {
        Self { node: Some(Node::Given(node.into())), ..self }
    }

    /// Fails an RPC with `Cancelled` if its response has not begun after `limit`, as in tonic. It does not limit the rest of a stream.
    pub fn timeout(self, limit: Duration) -> Self {
        Self { timeout: Some(limit), ..self }
    }

    /// Limits each wait for a connection. An RPC then fails with `Unavailable`. The node's `dial_timeout` applies too.
    pub fn connect_timeout(self, limit: Duration) -> Self {
        Self { connect_timeout: Some(limit), ..self }
    }

    /// Channels do not share a node of their own, because it ends with the runtime that has started it.
    pub(super) fn for_channel(&self) -> Self {
        match &self.node {
            Some(Node::Own(credentials, _)) => self.clone().credentials(credentials.clone()),
            _ => self.clone(),
        }
    }

    /// The deadline of its node's context.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let Some(Node::Given(node)) = &self.node else { return None };
        node.context.deadline()
    }

    /// Returns the calling node, and the server to which it is connected.
    pub(super) async fn reach(&self) -> Result<(WeakTransport, Address), ConnectError> {
        let weak = match self.node.as_ref().ok_or(ConnectError::NoCredentials)? {
            Node::Given(node) => node.clone(),
            Node::Own(credentials, node) => {
                let node = node
                    .get_or_try_init(async || ClusterTransport::client(credentials.clone()))
                    .await;
                node.map_err(|error| ConnectError::Bind(error.into()))?.downgrade()
            }
        };
        let node = weak.upgrade().ok_or(PeerError::ShuttingDown)?;
        let alias = self.alias_for(&node)?;
        let server = until(self.connect_timeout.map(after), pin!(node.connect_alias(&alias))).await;
        Ok((
            weak,
            server
                .ok_or(AssociationError::NoAnswer(self.connect_timeout.unwrap_or_default()))??,
        ))
    }

    /// Waits while the port of `server` is closed although it is connected, and returns the server for an RPC after that.
    pub(super) async fn outwait_rejection(
        &self,
        node: &WeakTransport,
        mut server: Address,
    ) -> Result<Address, ConnectError> {
        while let Ok(peer) = node.peer_or_self(&server) {
            let changed = peer.core.changed.notified();
            if !peer.core.status().is_link_rejected() {
                break;
            }
            // Boxed, to keep the future of every RPC small.
            if Box::pin(self.reach()).await?.1 == server {
                changed.await;
            }
            server = Box::pin(self.reach()).await?.1;
        }
        Ok(server)
    }

    /// In process, a node is found only in the right system.
    fn alias_for(&self, node: &ClusterTransport) -> Result<Address, PeerError> {
        Ok(Address::new(node.address().system(), self.alias.host(), self.alias.port())?)
    }

    pub(super) fn running_node(&self) -> Option<ClusterTransport> {
        match &self.node {
            Some(Node::Given(node)) => node.upgrade(),
            _ => self.own_node(),
        }
    }

    /// The node that it has started.
    pub(super) fn own_node(&self) -> Option<ClusterTransport> {
        let Some(Node::Own(_, node)) = &self.node else { return None };
        node.get().cloned()
    }
}

impl FromStr for Endpoint {
    type Err = AddressError;

    fn from_str(url: &str) -> Result<Self, AddressError> {
        Self::new(url)
    }
}

impl TryFrom<Uri> for Endpoint {
    type Error = AddressError;

    fn try_from(uri: Uri) -> Result<Self, AddressError> {
        Self::new(uri)
    }
}

impl TryFrom<&str> for Endpoint {
    type Error = AddressError;

    fn try_from(url: &str) -> Result<Self, AddressError> {
        Self::new(url)
    }
}

impl TryFrom<String> for Endpoint {
    type Error = AddressError;

    fn try_from(url: String) -> Result<Self, AddressError> {
        Self::new(url)
    }
}
