//! Another node, as the command line names it.

use std::str::FromStr;

use cluster_quic::Address;
use cluster_quic::errors::AddressError;

/// The default name of the actor system.
pub(crate) const SYSTEM: &str = "cluster";

/// `host:port`, or a full address.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    address: Address,
    has_system: bool,
    /// A link-local host with its zone, which an [`Address`] drops.
    zoned: Option<String>,
}

impl FromStr for Target {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let zoned = text.split(['[', ']']).nth(1).filter(|host| host.contains('%'));
        Ok(Self {
            address: Address::of_system(SYSTEM, text)?,
            has_system: text.contains("://"),
            zoned: zoned.map(Into::into),
        })
    }
}

impl From<Address> for Target {
    fn from(address: Address) -> Self {
        Self { address, has_system: true, zoned: None }
    }
}

impl Target {
    /// `None` for `host:port`.
    pub(crate) fn system(&self) -> Option<&str> {
        self.has_system.then(|| self.address.system())
    }

    /// In the [default system](SYSTEM), if none was given.
    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    /// The host as it was given, if that has a zone.
    pub(crate) fn zoned(&self) -> Option<&str> {
        self.zoned.as_deref()
    }

    /// The address, in `system` if none was given.
    pub(crate) fn in_system(&self, system: &str) -> Result<Address, AddressError> {
        Address::new(self.system().unwrap_or(system), self.address.host(), self.address.port())
    }
}
