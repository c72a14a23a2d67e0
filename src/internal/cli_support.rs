//! What the CLI shares with the library. Not a public API.

#[cfg(feature = "atomr")]
pub use crate::cluster::membership::operator::Request;
#[cfg(feature = "atomr")]
pub use crate::cluster::membership::operator_client::{NoReport, operate};
#[cfg(feature = "atomr")]
pub use crate::cluster::membership::report::{
    EntityName, EntityReport, MemberReport, Report as ClusterReport,
};
pub use crate::config::values::{duration, listen, lookalike, size};
use crate::config::{Config, ConfigBuilder, Tcp};
use crate::error::BindError;
use crate::identity::Identity;
pub use crate::identity::faults::Part;
pub use crate::identity::pem::{Blocks, may_hold_key, may_hold_pem, read_file};
pub use crate::identity::report::{Issuer, Report};
pub use crate::identity::system_time;
pub use crate::messaging::handlers::Served;
pub use crate::util::text::{decode_file, escape, escape_truncated, holds_secret, needs_escape};
pub use crate::wire::address::{GUESSING_SYSTEM, VISITOR_PREFIX};
pub use crate::wire::call::LIST;

/// Checks what [`bind`](crate::ClusterTransport::bind) checks, without opening a socket.
///
/// # Errors
/// Those of `bind` that concern the advertised address and the certificate.
pub fn check_binding(config: &Config, identity: &Identity) -> Result<(), BindError> {
    config.check_identity(identity, &config.address_before_binding()?)
}

/// The identity's own certificate, in DER.
pub fn certificate(identity: &Identity) -> &[u8] {
    identity.certificate_der()
}

/// The warnings about `config` for a node with this identity.
pub fn warnings(config: &Config, identity: &Identity) -> Vec<String> {
    config.warnings_with(identity)
}

/// Checks that a certificate in DER covers a host.
///
/// # Errors
/// The names that it covers instead.
pub fn covers(certificate: &[u8], host: &str) -> Result<(), crate::identity::NameMismatch> {
    crate::identity::verify_peer_name(&[certificate.into()], host)
}

/// Reads the setting `tcp`.
///
/// # Errors
/// The words that it takes.
pub fn tcp(text: &str) -> Result<Tcp, String> {
    crate::config::settings::tcp(text)
}

/// Makes every dial go to `addresses`, whatever the peer's own is.
pub fn dial_at(config: ConfigBuilder, addresses: &[std::net::SocketAddr]) -> ConfigBuilder {
    config.dial_at(addresses)
}
