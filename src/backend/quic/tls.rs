//! The TLS settings that quinn gets.

mod suites;

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{ClientConfig, ServerConfig};
use rustls::quic::{ClientConnection, ServerConnection, Version};

use self::suites::{Restricted, add_initial_suite};
use crate::config::Config;
use crate::identity::{Identity, IdentityError};
use crate::wire::control::ALPN;

pub(super) struct Configs {
    pub(super) server: Arc<dyn ServerConfig>,
    pub(super) client: Arc<dyn ClientConfig>,
}

impl Configs {
    pub(super) fn new(config: &Config, identity: &Identity) -> Result<Self, IdentityError> {
        let mut provider = config.crypto_provider.clone();
        let permitted = provider.as_mut().and_then(add_initial_suite);
        if permitted.as_ref().is_some_and(|suites| suites.is_empty()) {
            return Err(unusable(
                "the crypto provider has no TLS 1.3 cipher suite that supports QUIC",
            ));
        }
        let mut server = identity.server_config(ALPN, &config.wall_clock, provider.as_ref())?;
        let mut client = identity.client_config(ALPN, &config.wall_clock, provider.as_ref())?;
        // The added suite is last in our order, but may be first in the dialler's.
        server.ignore_client_order = permitted.is_some();
        if let Some(log) = &config.key_log {
            (server.key_log, client.key_log) = (log.for_rustls(), log.for_rustls());
        }
        let (server, client) = (Arc::new(server), Arc::new(client));

        // quinn unwraps these two results for each connection, under its endpoint's lock. An error there aborts the process.
        let host = Ipv4Addr::LOCALHOST.into();
        ClientConnection::new(Arc::clone(&client), Version::V1, host, Vec::new())
            .map_err(unusable)?;
        ServerConnection::new(Arc::clone(&server), Version::V1, Vec::new()).map_err(unusable)?;

        let server = Arc::new(QuicServerConfig::try_from(server).map_err(unusable)?);
        let client = Arc::new(QuicClientConfig::try_from(client).map_err(unusable)?);
        let Some(permitted) = permitted else { return Ok(Self { server, client }) };
        Ok(Self {
            server: Arc::new(Restricted { config: server, permitted: Arc::clone(&permitted) }),
            client: Arc::new(Restricted { config: client, permitted }),
        })
    }
}

fn unusable(cause: impl Display) -> IdentityError {
    IdentityError::Configuration { detail: cause.to_string() }
}
