//! Tells dials what quinn takes for lost packets: that the OS has no route, or that the response comes from another address.
//!
//! Without a route, a dial fails at once with `NoRoute` and the OS's reason. The log has at most one such warning a minute, for all peers
//! together.
//!
//! If the response comes from the dialled port number at another IP address, the node dials that address. If the port differs, or the
//! new address does not respond, the dial fails, and its error names the address of the response.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use dashmap::DashMap;
use tokio::sync::SetOnce;

use super::address::canonical;
use crate::error::AssociationError;

/// The reason, if this error of a send or a connect means that there is no route.
pub(in crate::backend::quic) fn missing_route(error: &io::Error) -> Option<String> {
    // Not `EPERM`: a packet filter may pass the next packet, or another port.
    const EACCES: i32 = 13;
    Some(match error.kind() {
        ErrorKind::NetworkUnreachable | ErrorKind::HostUnreachable => error.to_string(),
        ErrorKind::NetworkDown | ErrorKind::AddrNotAvailable => error.to_string(),
        _ if error.raw_os_error() == Some(EACCES) => error.to_string(),
        ErrorKind::InvalidInput if error.raw_os_error().is_some() => format!(
            "{error}; possible causes: a blackhole route, or a local address that is loopback or was removed"
        ),
        _ => return None,
    })
}

#[derive(Debug, Default)]
pub(in crate::backend::quic) struct RouteErrors {
    /// The addresses that are being dialled.
    dials: DashMap<SocketAddr, Weak<SetOnce<AssociationError>>>,
    /// The same by the connection ID to which the response will go.
    by_id: DashMap<Box<[u8]>, SocketAddr>,
}

/// The destination and source connection IDs of a packet with a long header (RFC 8999, section 5.1).
fn connection_ids(packet: &[u8]) -> Option<[&[u8]; 2]> {
    let [0x80..=0xff, _, _, _, _, len, rest @ ..] = packet else { return None };
    let (destination, [len, rest @ ..]) = rest.split_at_checked((*len).into())? else {
        return None;
    };
    Some([destination, rest.get(..(*len).into())?])
}

impl RouteErrors {
    pub(in crate::backend::quic) fn report(&self, to: SocketAddr, error: &io::Error) {
        missing_route(error)
            .into_iter()
            .for_each(|why| self.fail(to, AssociationError::NoRoute(why)));
    }

    pub(in crate::backend::quic) fn on_sent(&self, to: SocketAddr, packet: &[u8]) {
        // The lock on the dial is held meanwhile, so that its end removes the ID.
        if let Some([_, id]) = connection_ids(packet)
            && let Some(dial) = self.dials.get(&canonical(to))
        {
            self.by_id.insert(id.into(), *dial.key());
        }
    }

    pub(in crate::backend::quic) fn on_received(&self, from: SocketAddr, packet: &[u8]) {
        let dialled = connection_ids(packet).and_then(|[id, _]| self.by_id.remove(id));
        if let Some((_, to)) = dialled.filter(|(_, to)| *to != canonical(from)) {
            self.fail(to, AssociationError::OtherSource(canonical(from)));
        }
    }

    fn fail(&self, to: SocketAddr, error: AssociationError) {
        if let Some(dial) = self.dials.remove(&canonical(to)).and_then(|(_, dial)| dial.upgrade()) {
            let _ = dial.set(error);
        }
    }

    /// Catches the errors for `to` from now on.
    pub(in crate::backend::quic) fn watch(self: &Arc<Self>, to: SocketAddr) -> Watch {
        let to = canonical(to);
        let mut entry = self.dials.entry(to).or_default();
        let error = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&error);
        Watch { all: Arc::clone(self), to, error }
    }
}

pub(in crate::backend::quic) struct Watch {
    all: Arc<RouteErrors>,
    to: SocketAddr,
    error: Arc<SetOnce<AssociationError>>,
}

impl Watch {
    pub(in crate::backend::quic) async fn error(&self) -> AssociationError {
        self.error.wait().await.clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(std::mem::take(&mut self.error));
        self.all.dials.remove_if(&self.to, |_, error| error.strong_count() == 0);
        self.all.by_id.retain(|_, to| *to != self.to);
    }
}
