//! The membership that a process runs: SWIM, or `atomr::Cluster`.

use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{ClusterEvent, ClusterEventBus, Member, MemberStatus, SubscriptionHandle};
use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Entities, RemoteActors, Removal};
use cluster_quic::foca::{Swim, lan};
use cluster_quic::group::Group;
use cluster_quic::{Address, ClusterTransport};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::MEMBERS;
use crate::journal::{Entry, Seconds, View};
use crate::member::Context;
use crate::operation::{Cause, Failure, Kind, Operation};
use crate::workload::{actors, entities};

/// How long the first process waits before it founds the cluster.
pub(crate) const FOUNDING: Seconds = 5.0;

/// The lease of `atomr::Cluster`, and the times that its documentation derives from it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Lease(pub(crate) Seconds);

impl Lease {
    pub(crate) fn heartbeats(self, count: u32) -> Seconds {
        (self.0 / 20.0).min(1.0) * f64::from(count)
    }

    /// From a member's last heartbeat until the others have removed it.
    pub(crate) fn removal(self) -> Seconds {
        self.0 + self.heartbeats(8)
    }
}

pub(crate) enum Engine {
    Swim(Swim),
    Atomr {
        cluster: Cluster,
        lease: Lease,
        group: Group,
        accounts: Entities<entities::Message>,
        _events: SubscriptionHandle,
    },
}

/// atomr's `Member` does not say which process it is, so each has its incarnation as its role.
fn incarnation(member: &Member) -> u64 {
    member.roles[0].parse().unwrap()
}

impl Engine {
    pub(crate) fn swim(node: &ClusterTransport, seeds: &[String]) -> Self {
        let swim = Swim::start(node, lan(MEMBERS as u32)).unwrap();
        swim.join_at(seeds).unwrap();
        Self::Swim(swim)
    }

    pub(crate) fn atomr(
        node: &ClusterTransport,
        seeds: &[String],
        system: &ActorSystem,
        cx: &Arc<Context>,
    ) -> Self {
        let (lease, own) = (cx.life.lease.unwrap(), cx.life.incarnation);
        let (bus, journal) = (ClusterEventBus::new(), Arc::clone(&cx.journal));
        // A group without members would fail the calls that the workload makes before this node has joined.
        let (members, watched) = watch::channel(vec![node.address().clone()]);
        let _events = bus.subscribe(move |event| match event {
            ClusterEvent::MemberUp(member) if incarnation(member) != own => {
                members.send_modify(|all| all.push((&member.address).try_into().unwrap()));
            }
            ClusterEvent::MemberRemoved(member, before) if incarnation(member) != own => {
                let address = Address::try_from(&member.address).unwrap();
                // An earlier process at this node's address is not in the list.
                members.send_modify(|all| _ = all.extract_if(1.., |it| *it == address).count());
                let downed = *before == MemberStatus::Down;
                journal.write(Entry::MemberRemoved { incarnation: incarnation(member), downed });
            }
            _ => {}
        });
        let cluster = Cluster::builder(system, node).roles([own.to_string()]).events(bus);
        actors::serve(cluster.actors(), cx);
        // The workload's interceptor wants values that only its own requests have.
        let cluster = cluster.admit(|peer| peer.identity().is_some());
        let cluster = cluster.lease(Duration::from_secs_f64(lease.0)).join(seeds).unwrap();
        // The seeds are one name, for which founding would take most of a short run.
        if own == 1 {
            cluster.found();
        }
        let (group, accounts) =
            (Group::watch(node, watched, Vec::clone), entities::declare(&cluster, cx));
        Self::Atomr { cluster, lease, group, accounts, _events }
    }

    pub(crate) fn group(&self) -> Group {
        match self {
            Self::Swim(swim) => swim.group(),
            Self::Atomr { group, .. } => group.clone(),
        }
    }

    pub(crate) fn actors(&self) -> Option<(&RemoteActors, &Entities<entities::Message>)> {
        match self {
            Self::Swim(_) => None,
            Self::Atomr { cluster, accounts, .. } => Some((cluster.actors(), accounts)),
        }
    }

    /// The part of the view that the membership knows.
    pub(crate) fn view(&self, cx: &Context) -> View {
        let mut view = View::default();
        match self {
            Self::Swim(swim) => {
                for id in swim.all_members() {
                    view.members[cx.member_at(&id.address)] = Some(id.incarnation.0);
                }
            }
            Self::Atomr { cluster, .. } => {
                let state = cluster.snapshot().state;
                for member in state.members.iter().filter(|it| it.status == MemberStatus::Up) {
                    let address = (&member.address).try_into().unwrap();
                    view.members[cx.member_at(&address)] = Some(incarnation(member));
                    view.has_unreachable |= !state.reachability.is_reachable(&member.address);
                }
            }
        }
        view
    }

    /// Records the joining, and then the times at which this process is the oldest member.
    pub(crate) async fn observe(self: Arc<Self>, cx: Arc<Context>) {
        let Self::Atomr { cluster, lease, .. } = &*self else { return };
        let founding = if cx.life.incarnation <= MEMBERS as u64 { FOUNDING } else { 0.0 };
        let operation = Operation {
            also: (0..MEMBERS).map(|other| (cx.life.member, other)).collect(),
            // The others remove a killed predecessor after two heartbeats.
            takes: founding + lease.heartbeats(4),
            ..cx.operation(Kind::Join, cx.life.member)
        };
        let join = async { cluster.joined().await.map_err(|why| Failure::new(Cause::Wrong, why)) };
        cx.attempt(operation, join).await;
        loop {
            let asked = cx.journal.now();
            if cluster.is_oldest() {
                cx.journal.write(Entry::Oldest { asked });
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until this process is no member any more. SWIM takes a member back, so with it that never happens.
    pub(crate) async fn removed(&self) -> Removal {
        match self {
            Self::Swim(_) => std::future::pending().await,
            Self::Atomr { cluster, .. } => cluster.removed().await,
        }
    }

    pub(crate) async fn leave(&self, cx: &Context) {
        match self {
            Self::Swim(swim) => _ = swim.leave().await,
            Self::Atomr { cluster, lease, .. } => {
                // Its entities move first, and its own messages to a silent owner take up to a lease.
                let (takes, limit) = (lease.heartbeats(4), Some(lease.heartbeats(4 + 3) + lease.0));
                let operation = cx.operation(Kind::Leave, cx.life.member);
                let leave =
                    async { cluster.leave().await.map_err(|why| Failure::new(Cause::Wrong, why)) };
                cx.attempt(Operation { takes, limit, ..operation }, leave).await;
            }
        }
    }
}
