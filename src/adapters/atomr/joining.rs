//! Brings atomr's own daemon into a cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use atomr_cluster::{ClusterDaemonHandle, GossipPdu, GossipTransport, Member, MemberStatus};
use atomr_core::actor::Address as AtomrAddress;
use tokio::task::coop;
use tokio::time::{Instant, sleep, timeout};

use super::notices;
use crate::cluster::daemon::refusal_key;

/// Makes `daemon` a member of the cluster that `seed` belongs to.
///
/// The daemon first joins its own address, with `roles`, so do not call `daemon.join` too. Then this function tells
/// the seed about the node, and asks it for the members that it knows. It returns once gossip has flowed both ways, or
/// fails after `within`. The other members learn about the node by gossip. The first node of a cluster has no seed and
/// only joins itself: `daemon.join(Member::new(own_address, vec![]))`.
///
/// `seed` must be the member's current address. A node that was upgraded to QUIC can still be reached at its old address, but
/// it responds under the new one, so this function would time out.
///
/// Calling `daemon.join` with the seed's address is not enough, over any transport. A daemon advances its own vector clock in
/// every round. So a seed that does not know this node sees two concurrent clocks, responds with its own members, and usually
/// never asks for this node's. This function therefore pushes this node's entry to the seed.
///
/// It does not add the seed to this node's members, because such an entry would say `Joining` and have no roles. The next round
/// of gossip would spread that entry, and overwrite what the other nodes know about the seed.
///
/// # Errors
/// [`JoinError`]. After any error but [`Own`](JoinError::Own), another call may succeed. Cancel-safe.
pub async fn join_through(
    transport: &impl GossipTransport,
    daemon: &ClusterDaemonHandle,
    roles: Vec<String>,
    seed: &AtomrAddress,
    within: Duration,
) -> Result<(), JoinError> {
    coop::consume_budget().await;
    let own = daemon.address().clone();
    if *seed == own {
        return Err(JoinError::Own { address: own });
    }
    let was_up = AtomicBool::new(false);
    let refusals = || daemon.snapshot().version.versions.get(&refusal_key(seed, &own)).copied();
    let refused_before = refusals();
    daemon.join(Member::new(own.clone(), roles.clone()));
    // A round marks it `Up`. Until then, a member that still gossips to this port would learn the entry as `Joining`, and send it back.
    daemon.tick();
    let (name, from) = (seed.to_string(), own.to_string());
    let heard = || daemon.snapshot().version.versions.get(&name).copied();
    // atomr's merge keeps the entry that arrives last. So never send one that says `Joining`: it could replace
    // `Up`.
    let up = |member: &Member| member.address == own && member.status == MemberStatus::Up;
    let introductions = async {
        let mut last = None;
        // Send the entry twice. The first may be displaced by newer gossip, or be lost if both nodes dialled at
        // once and its connection is the one that is closed. The second follows an answer of the seed's, so it
        // has a connection that works.
        for _ in 0..2 {
            let entry = loop {
                if let Some(entry) = daemon.snapshot().state.members.into_iter().find(up) {
                    break entry;
                }
                sleep(Duration::from_millis(1)).await;
            };
            was_up.store(true, Ordering::Relaxed);
            // Gossip may have brought back the entry of this address's previous process, which had other roles.
            let envelope = notices::introduction(&own, Member { roles: roles.clone(), ..entry });
            daemon.apply_gossip(envelope.clone());
            GossipTransport::send(transport, seed, envelope);
            let mut asked: Option<Instant> = None;
            while heard() <= last {
                if refusals() > refused_before {
                    return Err(JoinError::Refused { seed: seed.clone() });
                }
                if asked.is_none_or(|at| at.elapsed() >= ASK_AGAIN) {
                    let version = daemon.snapshot().version;
                    let status = GossipPdu::Status { from: from.clone(), version };
                    GossipTransport::send(transport, seed, status);
                    asked = Some(Instant::now());
                }
                sleep(Duration::from_millis(1)).await;
            }
            last = heard();
        }
        Ok(())
    };
    timeout(within, introductions).await.map_err(|_| match was_up.load(Ordering::Relaxed) {
        true => JoinError::SeedSilent { seed: seed.clone(), within },
        false => JoinError::NotUp { within },
    })?
}

/// How long to wait for the seed's answer before asking again.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// Why [`join_through`] did not bring a node into the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The seed's address is this node's own. Nothing was done.
    #[error("{address} is this node's own address: join through another node")]
    #[non_exhaustive]
    Own {
        /// The address.
        address: AtomrAddress,
    },
    /// This node's own daemon did not mark the node as `Up`. The daemon has ended, or it has downed this address.
    #[error("the local daemon did not mark this node Up within {within:?}")]
    #[non_exhaustive]
    NotUp {
        /// How long the call waited.
        within: Duration,
    },
    /// The seed runs a [`Cluster`](super::Cluster), which has no daemons as members.
    #[error(
        "seed {seed} refuses this node: it runs `atomr::Cluster`, which atomr's daemon cannot join"
    )]
    #[non_exhaustive]
    Refused {
        /// The seed.
        seed: AtomrAddress,
    },
    /// No gossip from the seed arrived in time.
    #[error("no gossip from seed {seed} within {within:?}")]
    #[non_exhaustive]
    SeedSilent {
        /// The seed.
        seed: AtomrAddress,
        /// How long the call waited.
        within: Duration,
    },
}
