//! Downs the members that atomr's own daemon cannot reach.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use atomr_cluster::{ClusterDaemonHandle, Member, MemberStatus};
use atomr_core::actor::Address as AtomrAddress;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::peer::Peer;
use crate::telemetry::stats::PeerStats;
use crate::transport::ClusterTransport;
use crate::util::tasks::Pulse;
use crate::wire::address::Address;

/// Starts a task that downs each member of `daemon` that this node has been unable to reach for the duration `after`.
///
/// An atomr daemon does not notice dead nodes: a killed member stays `Up` until somebody calls `down`. This task
/// calls it. It also [quarantines](crate::Peer::quarantine) the lost process, and so do the members that it tells: if that
/// process is still alive, it is refused until it is restarted.
///
/// The time counts from the end of the member's last association, or from the first dial if there was no association.
///
/// Gossip from another node can bring a downed member back. If that happens within 5 s, the task downs the member again at
/// once. If it happens later, the task waits for `after` again, because the node may have restarted.
///
/// The task downs members only while this node reaches more than half of all members, so only one side of a partition does. In a
/// cluster of two, nobody is downed: use a [`Cluster`](super::Cluster) there. Choose `after` well above both the idle timeout and the time that a restart takes.
///
/// The task ends with the daemon, with the transport, or when you abort the handle. Call within a tokio runtime.
pub fn down_lost_members(
    transport: &ClusterTransport,
    daemon: &Arc<ClusterDaemonHandle>,
    after: Duration,
) -> JoinHandle<()> {
    let daemon = Arc::downgrade(daemon);
    tokio::spawn(watch(transport.downgrade(), daemon, after))
}

async fn watch(
    transport: crate::transport::WeakTransport,
    daemon: Weak<ClusterDaemonHandle>,
    after: Duration,
) {
    let period = (after / 4).clamp(Duration::from_millis(20), Duration::from_secs(1));
    let mut lost: HashMap<AtomrAddress, Lost> = HashMap::new();
    let mut pulse = Pulse::new();
    loop {
        let settling = |lost: &Lost| lost.down.is_some_and(|at| at.elapsed() < SETTLING);
        sleep(if lost.values().any(settling) { RETRY_INTERVAL } else { period }).await;
        let (Some(transport), Some(daemon)) = (transport.upgrade(), daemon.upgrade()) else {
            return;
        };
        let gap = pulse.beat(period);
        lost.values_mut().for_each(|lost| lost.since += gap);
        let alive = |member: &Member| {
            use MemberStatus::{Leaving, Up, WeaklyUp};
            matches!(member.status, Up | WeaklyUp | Leaving)
        };
        let members = daemon.snapshot().state.members.into_iter().filter(alive);
        let members: Vec<_> = members.map(|member| member.address).collect();
        for (member, lost) in &mut lost {
            if !members.contains(member) {
                lost.down.get_or_insert_with(Instant::now);
            }
        }
        // A member that is down stays here for a moment, because gossip may bring it back.
        lost.retain(|member, lost| {
            lost_member(&transport, member).is_some() && (lost.down.is_none() || settling(lost))
        });
        let unreachable = members.iter().filter(|it| lost_member(&transport, it).is_some()).count();
        let has_majority = 2 * unreachable < members.len();
        for member in members {
            let Some(peer) = lost_member(&transport, &member) else { continue };
            let handle = || transport.peer(&peer.address).ok();
            let new = || Lost { _peer: handle(), since: Instant::now(), down: None };
            let lost = lost.entry(member.clone()).or_insert_with(new);
            if !has_majority {
                // When a partition heals, the links do not all return at once.
                lost.since = Instant::now();
            }
            if lost.since.elapsed() < after || !has_majority {
                continue;
            }
            if lost.down.is_none() {
                tracing::warn!(%member, "unreachable for {after:?}: marking it down");
            }
            lost.down = Some(Instant::now());
            // Name the lost process's incarnation: the node may have restarted already, and must not be refused.
            if let (Some(life), Ok(peer)) = (peer.incarnation, transport.peer(&peer.address)) {
                peer.quarantine(life);
            }
            daemon.down(member);
        }
    }
}

/// The period of the checks after a member was downed. It is much shorter than a gossip interval, so a member that
/// gossip brings back is usually downed again before the next round spreads it.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// How long after a downing the checks come that often.
const SETTLING: Duration = Duration::from_secs(5);

/// A node that cannot be reached.
struct Lost {
    since: Instant,
    /// The transport does not forget a peer while somebody holds it.
    _peer: Option<Peer>,
    /// When the member was first seen to be down, or last downed here.
    down: Option<Instant>,
}

pub(super) fn lost_member(
    transport: &ClusterTransport,
    member: &AtomrAddress,
) -> Option<PeerStats> {
    transport.lost_peer(&Address::try_from(member).ok()?)
}
