//! Tells dials that the OS has no route to their address. quinn takes a failed send for a lost packet.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use dashmap::DashMap;
use tokio::sync::SetOnce;

use crate::error::AssociationError;
use crate::link::quic::link::canonical;

/// The reason, if this error of a send or a connect means that there is no route.
pub(in crate::link::quic) fn missing_route(error: &io::Error) -> Option<String> {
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

/// The addresses that are being dialled.
#[derive(Debug, Default)]
pub(in crate::link::quic) struct RouteErrors(DashMap<SocketAddr, Weak<SetOnce<String>>>);

impl RouteErrors {
    pub(in crate::link::quic) fn report(&self, to: SocketAddr, error: &io::Error) {
        let Some(reason) = missing_route(error) else { return };
        if let Some((_, watched)) = self.0.remove(&canonical(to))
            && let Some(watched) = watched.upgrade()
        {
            let _ = watched.set(reason);
        }
    }

    /// Catches the errors for `to` from now on.
    pub(in crate::link::quic) fn watch(self: &Arc<Self>, to: SocketAddr) -> Watch {
        let to = canonical(to);
        let mut entry = self.0.entry(to).or_default();
        let reason = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&reason);
        Watch { all: Arc::clone(self), to, reason }
    }
}

pub(in crate::link::quic) struct Watch {
    all: Arc<RouteErrors>,
    to: SocketAddr,
    reason: Arc<SetOnce<String>>,
}

impl Watch {
    pub(in crate::link::quic) async fn error(&self) -> AssociationError {
        AssociationError::NoRoute(self.reason.wait().await.clone())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(std::mem::take(&mut self.reason));
        self.all.0.remove_if(&self.to, |_, reason| reason.strong_count() == 0);
    }
}
