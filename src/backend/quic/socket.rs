//! What lies under [`Ports`](super::ports::Ports), the one socket that quinn sees for UDP. None of it knows a connection's task.
//!
//! ```text
//! sending     quinn → ports → split or merge → closable → linux or portable
//! receiving   linux or portable → closable → ports → join → quinn
//! ```

mod address;
mod closable;
mod join;
#[cfg(target_os = "linux")]
mod linux;
mod merge;
mod poller;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
mod rejections;
mod route_errors;
mod split;

use std::io;
use std::sync::Arc;

use quinn::AsyncUdpSocket;

pub(super) use address::canonical;
pub(super) use closable::Closable;
pub(super) use join::Join;
pub(super) use merge::{Batch, Outlet, QUINN_BATCH};
pub(super) use rejections::Rejections;
pub(super) use route_errors::{RouteErrors, missing_route};
pub(super) use split::{Parts, Split};

/// What one system call sends or receives at most, with segmentation offload.
pub(super) const MAX_BYTES: usize = 65_507;

/// Prepares a bound socket for an endpoint. On Linux it needs protection from dead hosts.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(super) fn wrap_socket(
    socket: std::net::UdpSocket,
    rejections: &Arc<Rejections>,
) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    #[cfg(target_os = "linux")]
    return Ok(Arc::new(linux::Socket::new(socket, Arc::clone(rejections))?));
    #[cfg(not(target_os = "linux"))]
    Ok(Arc::new(portable::Socket::new(socket)?))
}
