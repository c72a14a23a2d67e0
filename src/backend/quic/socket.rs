//! All that lies under quinn. For UDP it sees one socket, [`Ports`], and for [`tcp`] one for each connection.
//!
//! ```text
//! sending     quinn → ports → split or merge → closable → linux or portable
//! receiving   linux or portable → closable → ports → join → quinn
//! ```

mod closable;
mod join;
#[cfg(target_os = "linux")]
mod linux;
mod merge;
mod poller;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
mod ports;
mod rejections;
mod route_errors;
mod split;
pub(super) mod tcp;

use std::io;
use std::sync::Arc;

use quinn::AsyncUdpSocket;

pub(super) use closable::Closable;
pub(super) use merge::{Batch, Outlet, QUINN_BATCH};
#[cfg(feature = "custom-socket")]
pub(crate) use ports::SpareSocket;
pub(super) use ports::{OpenSpare, Ports};
pub(super) use rejections::Rejections;
pub(super) use route_errors::missing_route;
pub(super) use split::{Parts, Split};

/// What one system call sends or receives at most, with segmentation offload.
const MAX_BYTES: usize = 65_507;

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
