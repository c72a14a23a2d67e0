//! Reads an actor's full path, and says why it leads to no actor.

use std::net::Ipv6Addr;

use crate::error::PeerError;
use crate::util::text::escape;
use crate::wire::address::{Address, AddressError};

/// Why [`RemoteActors`](super::RemoteActors) has found no actor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SelectionError {
    /// The path does not begin with the address of a node.
    #[error("invalid node address in the actor path: {0}")]
    Address(AddressError),
    /// This node cannot send to the actor's node.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The path is on this node, but no actor with this message type is exposed there.
    #[error(
        "this node exposes no actor for `{message}` at {}: start it with `RemoteActors::spawn` or `spawn_child`",
        escape(.path)
    )]
    #[non_exhaustive]
    NotExposed {
        /// The path without the address.
        path: String,
        /// The type of the messages.
        message: &'static str,
    },
}

/// Splits an actor's full path into its node's address and the path there.
pub(super) fn split(path: &str) -> Result<(Address, &str), AddressError> {
    let host = path.find("://").map_or(0, |scheme| scheme + 3);
    let end = path[host..].find('/').map_or(path.len(), |slash| host + slash);
    Ok((parse_address(&path[..end])?, &path[end..]))
}

/// atomr prints a numeric IPv6 host without brackets. It always adds the port, so the last colon ends the host.
fn parse_address(text: &str) -> Result<Address, AddressError> {
    text.parse().or_else(|error| {
        let parts =
            text.split_once('@').and_then(|(system, at)| Some((system, at.rsplit_once(':')?)));
        match parts {
            Some((system, (host, port))) if host.parse::<Ipv6Addr>().is_ok() => {
                format!("{system}@[{host}]:{port}").parse()
            }
            _ => Err(error),
        }
    })
}
