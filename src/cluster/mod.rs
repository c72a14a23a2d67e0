//! The actor cluster, whose public paths are in [`atomr`](crate::atomr). Each of these uses only those before it:
//!
//! * `actors` lets atomr's actors on different nodes send to each other, and watch each other.
//! * `entities` runs one actor for each key, on the member that owns the key.
//! * `directory` says who the owners are, to a node that is no member.
//! * `membership` decides who is a member, and so who the owners are.
//! * `client` reaches entities from a node that is no member.
//!
//! `daemon` has what a member and atomr's own daemon say to each other.

use atomr_core::actor::Address as AtomrAddress;

use crate::wire::address::{Address, AddressError, SCHEME};

pub(crate) mod actors;
pub(crate) mod client;
pub(crate) mod daemon;
mod directory;
pub(crate) mod entities;
pub(crate) mod membership;

impl From<&Address> for AtomrAddress {
    fn from(address: &Address) -> Self {
        Self::remote(SCHEME, address.system(), address.host(), address.port())
    }
}

impl From<Address> for AtomrAddress {
    fn from(address: Address) -> Self {
        Self::from(&address)
    }
}

/// Fails for an address without host or port, and for the scheme of another transport.
impl TryFrom<&AtomrAddress> for Address {
    type Error = AddressError;

    fn try_from(address: &AtomrAddress) -> Result<Self, AddressError> {
        let (Some(host), Some(port)) = (&address.host, address.port) else {
            return Err(AddressError::Local { address: address.to_string() });
        };
        if address.protocol != SCHEME {
            return Err(AddressError::Scheme { scheme: address.protocol.clone() });
        }
        Self::new(address.system.as_str(), host.as_str(), port)
    }
}

impl TryFrom<AtomrAddress> for Address {
    type Error = AddressError;

    fn try_from(address: AtomrAddress) -> Result<Self, AddressError> {
        Self::try_from(&address)
    }
}
