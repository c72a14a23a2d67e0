//! Notices that a connection's peer has died on a host that is still alive.
//!
//! The path counts as [rejected](Path::rejected_since) when all of this holds:
//!
//! * The peer's host has [rejected](super::socket::Rejections) a packet of the connection's own flow.
//! * The peer listens at that address. A NAT also rejects packets for a mapping that it has dropped, but the peer behind it lives.
//! * The peer acknowledges no later packet, although it is probed.
//!
//! That is only a hint, because a firewall also rejects packets while it reloads its rules. So the connection stays for [`OUTLASTED`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use quinn::{Connection, Side};
use tokio::time::{Instant, sleep};

use super::common::Common;
use super::path::Path;
use super::socket::canonical;
use super::timestamps::PROBE;
use crate::backend::Probe;
use crate::wire::address::Address;

/// How long a probe waits for its acknowledgement, beyond two RTTs.
const PROBE_SLACK: Duration = Duration::from_millis(50);

/// A connection survives rejections for so long. The failure detector's probes find out when they have ended.
const OUTLASTED: Duration = Duration::from_millis(2500);

/// Waits until the port of `peer` has been closed for [`OUTLASTED`]. `None` if that cannot be known.
pub(super) async fn wait(
    connection: &Connection,
    path: &Path,
    common: &Weak<Common>,
    peer: Address,
) -> Option<()> {
    let mut remote = canonical(connection.remote_address());
    if connection.side() == Side::Server {
        // A dialler on a spare port may move to its listening port later.
        remote.set_port(peer.port());
    }
    let (mut rejected, bound) =
        common.upgrade().map(|common| (common.rejections.watch(remote), common.bound))?;
    loop {
        rejected.wait(|| path.port().number(bound)).await;
        let rejected_at = Instant::now();
        // Boxed, to keep idle connections small.
        if Box::pin(confirm(connection, path, common.upgrade()?, &peer)).await
            && Box::pin(lasts(path, rejected_at)).await
        {
            return Some(());
        }
    }
}

async fn lasts(path: &Path, rejected_at: Instant) -> bool {
    path.on_rejected(rejected_at.into_std());
    while path.rejected_since().is_some() {
        if rejected_at.elapsed() >= OUTLASTED {
            return true;
        }
        sleep(PROBE_SLACK).await;
    }
    false
}

async fn confirm(
    connection: &Connection,
    path: &Path,
    common: Arc<Common>,
    peer: &Address,
) -> bool {
    let rejected_at = Instant::now().into_std();
    let is_dialler = connection.side() == Side::Client;
    if !is_dialler {
        let listening = common.resolve(peer).await.unwrap_or_default();
        let remote = canonical(connection.remote_address());
        if !listening.into_iter().any(|address| canonical(address) == remote) {
            return false;
        }
    }
    for tries_other_port in [false, is_dialler] {
        if tries_other_port {
            path.try_other_port(|avoid| common.ports.upgrade()?.spare(avoid));
        }
        path.on_probe(Probe::Ping);
        let _ = connection.send_datagram(PROBE);
        sleep(2 * connection.rtt() + PROBE_SLACK).await;
        if path.has_delivered_since(rejected_at) {
            return false;
        }
    }
    true
}
