//! A node's [`Address`], and its [`Incarnation`], which tells one start of the node from the next.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::util::text::{escape, holds_secret};

/// The scheme of this transport's addresses.
pub const SCHEME: &str = "akka.quic";

/// The host of [`Address::any`]. No node can have it (RFC 6761).
pub(crate) const ANY_HOST: &str = "any.invalid";

/// The system name of a node that only guesses the cluster's name when it asks another node for its address.
pub const GUESSING_SYSTEM: &str = "any.invalid";

/// What the system name of each plain client begins with, the CLI's among them.
pub const VISITOR_PREFIX: &str = "cli-";
/// The port that those advertise.
pub(crate) const VISITOR_PORT: u16 = 1;

/// The longest system name or host, in bytes.
const MAX_NAME: usize = 255;

/// The address at which peers reach a node: `akka.quic://system@host:port`.
///
/// The host is a DNS name or an IP address. An IPv6 address has brackets in the text, and none in
/// [`host`](Self::host). Names become lower-case and IP addresses take their canonical form, so that different
/// spellings of one host are equal. The port is never 0.
///
/// The zone of a link-local address, as in `[fe80::1%eth0]`, is dropped, because a zone is meaningful on only one host. A node
/// dials link-local addresses in the zone of the address that it is [bound](crate::ConfigBuilder::bind) to.
///
/// ```
/// use cluster_quic::Address;
///
/// let address: Address = "akka.quic://demo@node-a.lan:4400".parse()?;
/// assert_eq!((address.system(), address.host(), address.port()), ("demo", "node-a.lan", 4400));
/// assert_eq!(address, Address::of_system("demo", "Node-A.lan:4400")?);
/// # Ok::<(), cluster_quic::errors::AddressError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
#[doc(alias("url", "uri"))]
pub struct Address {
    system: String,
    host: String,
    port: u16,
}

impl Address {
    /// Makes an address from its parts.
    ///
    /// # Errors
    /// [`AddressError`] says which part cannot be used.
    pub fn new(
        system: impl Into<String>,
        host: impl Into<String>,
        port: u16,
    ) -> Result<Self, AddressError> {
        let (system, host) = (system.into(), host.into());
        check_system(&system)?;
        let host = canonical_host(&host)?;
        if port == 0 {
            return Err(AddressError::PortZero);
        }
        Ok(Self { system, host, port })
    }

    /// Stands for whichever node answers a dial.
    pub(crate) fn any() -> Self {
        Self { system: "any".into(), host: ANY_HOST.into(), port: 1 }
    }

    /// Reads `host:port` as an address in `system`, or a full address.
    ///
    /// # Errors
    /// [`AddressError`] says which part cannot be used.
    pub fn of_system(system: &str, text: &str) -> Result<Self, AddressError> {
        if text.contains("://") { text.parse() } else { Self::at(system, text.trim()) }
    }

    /// Whether it is that of a plain client, which cannot be dialled.
    pub(crate) fn is_visitor(&self) -> bool {
        self.system().starts_with(VISITOR_PREFIX) && self.port() == VISITOR_PORT
    }

    fn parse(text: &str) -> Result<Self, AddressError> {
        let malformed = || AddressError::Malformed { text: quote(text, 300) };
        let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
        if scheme != SCHEME {
            return Err(AddressError::Scheme { scheme: quote(scheme, 40) });
        }
        let (system, host_port) = rest.split_once('@').ok_or_else(malformed)?;
        Self::at(system, host_port)
    }

    fn at(system: &str, host_port: &str) -> Result<Self, AddressError> {
        let parts =
            host_port.rsplit_once(':').filter(|(_, port)| !port.is_empty() && !port.ends_with(']'));
        let (host, port) = parts.ok_or(AddressError::NoPort)?;
        if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
            return Err(AddressError::Brackets);
        }
        let refused = |_| AddressError::Port { port: quote(port, 20) };
        Self::new(system, host, port.parse().map_err(refused)?)
    }

    /// The system name, which all nodes of a cluster share.
    pub fn system(&self) -> &str {
        &self.system
    }

    /// DNS name, or IP address without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// UDP port.
    pub fn port(&self) -> u16 {
        self.port
    }
}

/// The first `max_chars` of a wrong text, for its error. Swapped environment variables may have put a secret there.
fn quote(text: &str, max_chars: usize) -> String {
    if holds_secret(text.as_bytes()) {
        "(a cluster secret)".into()
    } else {
        text.chars().take(max_chars).collect()
    }
}

impl AsRef<Self> for Address {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { system, host, port } = self;
        if host.contains(':') {
            write!(f, "{SCHEME}://{system}@[{host}]:{port}")
        } else {
            write!(f, "{SCHEME}://{system}@{host}:{port}")
        }
    }
}

/// Leading and trailing white space is ignored.
impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Self::parse(text.trim())
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        Self::parse(&text)
    }
}

pub(crate) fn check_system(system: &str) -> Result<(), AddressError> {
    let allowed = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    if system.is_empty() || system.len() > MAX_NAME || !system.chars().all(allowed) {
        return Err(AddressError::System { system: quote(system, 40) });
    }
    Ok(())
}

fn canonical_host(host: &str) -> Result<String, AddressError> {
    let refused = || AddressError::Host { host: quote(host, 80) };
    let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    let is_link_local = |ip: &str| ip.parse().is_ok_and(|ip: Ipv6Addr| ip.is_unicast_link_local());
    let zoned = bare.split_once('%').filter(|(ip, zone)| is_link_local(ip) && !zone.is_empty());
    if let Ok(ip) = zoned.map_or(bare, |(ip, _)| ip).parse::<IpAddr>() {
        if ip.is_unspecified() || ip.is_multicast() {
            return Err(AddressError::NotReachable { ip });
        }
        return Ok(ip.to_string());
    }
    let label = |l: &str| {
        !l.is_empty()
            && l.len() <= 63
            && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    let name = host.strip_suffix('.').unwrap_or(host);
    if name.len() > MAX_NAME || !name.split('.').all(label) {
        return Err(refused());
    }
    // Only digits and dots, but no IP address: surely a typing error.
    if name.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Err(refused());
    }
    Ok(name.to_ascii_lowercase())
}

/// A number that identifies one run of a node. It grows with each restart, unless the clock has gone back.
///
/// By default it is the node's start time in microseconds since the Unix epoch. Sequence numbers and
/// acknowledgements are valid for one incarnation only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// An address that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The text does not have the form `akka.quic://system@host:port`.
    #[error("`{}` is not an address of the form akka.quic://system@host:port", escape(.text))]
    #[non_exhaustive]
    Malformed {
        /// The text that is not an address, shortened.
        text: String,
    },
    /// The scheme is that of another transport.
    #[error("unsupported scheme `{}`: addresses begin with akka.quic://", escape(.scheme))]
    #[non_exhaustive]
    Scheme {
        /// The scheme given.
        scheme: String,
    },
    /// The system name is not 1 to 255 letters, digits, `-`, `_` and `.`.
    #[error("system name `{}` must be 1 to 255 letters, digits, `-`, `_` or `.`", escape(.system))]
    #[non_exhaustive]
    System {
        /// The name given (shortened).
        system: String,
    },
    /// The host is neither a DNS name nor an IP address.
    #[error("host `{}` is neither a DNS name nor an IP address", escape(.host))]
    #[non_exhaustive]
    Host {
        /// The host given (shortened).
        host: String,
    },
    /// A numeric IPv6 address has no brackets.
    #[error("an IPv6 address must be in brackets: akka.quic://system@[::1]:4000")]
    Brackets,
    /// Port 0 cannot be reached.
    #[error("port 0 cannot be dialled")]
    PortZero,
    /// The IP address is a wildcard or a multicast address.
    #[error("{ip} is a wildcard address: advertise one that other nodes can dial")]
    #[non_exhaustive]
    NotReachable {
        /// The address given.
        ip: IpAddr,
    },
    /// The address has no host and port, so it names a system in this process only.
    #[error("`{}` has no host and port, so no other node can reach it", escape(.address))]
    #[non_exhaustive]
    Local {
        /// The address given.
        address: String,
    },
    /// The host has no port after it.
    #[error("the port is missing: write HOST:PORT")]
    NoPort,
    /// The port is no number, or too large.
    #[error("port `{}` must be a number from 1 to 65535", escape(.port))]
    #[non_exhaustive]
    Port {
        /// The port given (shortened).
        port: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_read_back_what_they_print() {
        for text in [
            "akka.quic://sys@127.0.0.1:4000",
            "akka.quic://sys@[::1]:4000",
            "akka.quic://my-sys_2@node-a.example.org:65535",
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn an_address_is_whole_or_has_the_own_system_s_name() {
        let of = |text| Address::of_system("own", text).map(|address| address.to_string());
        assert_eq!(of("akka.quic://other@h:1").unwrap(), "akka.quic://other@h:1");
        assert_eq!(of("h:1").unwrap(), "akka.quic://own@h:1");
        assert_eq!(of("[::1]:1").unwrap(), "akka.quic://own@[::1]:1");
        of("h").unwrap_err();
    }

    #[test]
    fn one_host_has_one_spelling() {
        let a = Address::new("s", "[0:0:0:0:0:0:0:1]", 1).unwrap();
        assert_eq!(a, "akka.quic://s@[::1]:1".parse().unwrap());
        assert_eq!(Address::new("s", "Node-A.", 1), Address::new("s", "node-a", 1));
    }

    #[test]
    fn bad_addresses_say_what_is_wrong() {
        let of = |text: &str| text.parse::<Address>().unwrap_err();
        assert!(matches!(of("nonsense"), AddressError::Malformed { .. }));
        assert!(matches!(of("akka.tcp://s@h:1"), AddressError::Scheme { .. }));
        assert!(matches!(of("akka.quic://@h:1"), AddressError::System { .. }));
        assert!(matches!(of("akka.quic://s@:1"), AddressError::Host { .. }));
        assert!(matches!(of("akka.quic://s@a b:1"), AddressError::Host { .. }));
        assert!(matches!(of("akka.quic://s@1.2.3.400:1"), AddressError::Host { .. }));
        assert!(matches!(of("akka.quic://s@::1:1"), AddressError::Brackets));
        assert!(matches!(of("akka.quic://s@h:0"), AddressError::PortZero));
        assert!(matches!(of("akka.quic://s@h:70000"), AddressError::Port { .. }));
        assert!(matches!(of("akka.quic://s@0.0.0.0:1"), AddressError::NotReachable { .. }));
    }
}
