//! A member in either world: a node with its membership, the handlers and the workload, which records what it sees.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::bench_support::{large_packets_from, without_call_batches};
use cluster_quic::group::Group;
use cluster_quic::observability::{Events, LargePackets, LostReason};
use cluster_quic::{Address, ClusterTransport, Config, ConfigBuilder, Event, Peer, WeakTransport};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::engine::Engine;
use crate::journal::{Entry, EventKind, Journal, Life, Usage};
use crate::kept::{Kept, Role};
use crate::operation::{Cause, Failure, Kind, Operation, Outcome};
use crate::schedule::Fault;
use crate::slow_topic;
use crate::{HEAP, MEMBERS, handlers, surge, workload};

const DRAIN: Duration = Duration::from_secs(5);

/// An operation is cancelled after this long, so that one that hangs is in the journal before its process is killed.
const HANG: Duration = Duration::from_secs(30);

/// The settings that both worlds share. All others are the defaults.
pub(crate) fn config(life: Life) -> ConfigBuilder {
    let config = Config::builder("soak").incarnation(life.incarnation).authorize(|_| true);
    // The usual rate is beyond an unoptimized build.
    let config = large_packets_from(config, 3e6).defer_serving().max_peers(surge::MAX_PEERS);
    let has_batches =
        life.member + 1 < MEMBERS && std::env::var_os("CLUSTER_QUIC_NO_BATCHES").is_none();
    let config = if has_batches { config } else { without_call_batches(config) };
    let config = if life.member == 0 { config.total_memory(256 << 20) } else { config };
    if life.stock_buffers { config.socket_buffer(212_992) } else { config }
}

/// What handlers and workload share.
pub(crate) struct Context {
    pub(crate) life: Life,
    pub(crate) node: WeakTransport,
    pub(crate) addresses: [Address; MEMBERS],
    pub(crate) journal: Arc<Journal>,
    /// Notified by each member's gossip.
    pub(crate) gossip: [Notify; MEMBERS],
    ids: AtomicU64,
    /// The member owns them, because the node's handlers must not keep the node's streams.
    kept: Weak<Kept>,
}

impl Context {
    /// Ids grow, and begin with the incarnation.
    pub(crate) fn id(&self) -> u64 {
        self.life.incarnation * IDS + self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Keeps the handles of a stream that has ended in both directions.
    pub(crate) fn keep(&self, role: Role, handles: impl Send + 'static) {
        if let Some(kept) = self.kept.upgrade() {
            kept.add(role, handles);
        }
    }

    pub(crate) fn member_at(&self, address: &Address) -> usize {
        self.addresses.iter().position(|known| known == address).unwrap()
    }

    /// For the workload, which ends before the node does.
    pub(crate) fn peer(&self, member: usize) -> Peer {
        self.node.upgrade().unwrap().peer(&self.addresses[member]).unwrap()
    }

    /// Describes an operation that begins now.
    pub(crate) fn operation(&self, kind: Kind, to: usize) -> Operation {
        let now = self.journal.now();
        Operation {
            kind,
            id: self.id(),
            to,
            also: Vec::new(),
            caller: None,
            began: now,
            since: now,
            limit: None,
            takes: 0.0,
            bytes: 0,
            outcome: Outcome::Cancelled,
        }
    }

    /// Runs `work`, and records the operation however it ends.
    pub(crate) async fn attempt<T>(
        &self,
        operation: Operation,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Option<T> {
        struct Recorded<'a>(&'a Journal, Operation);
        impl Drop for Recorded<'_> {
            fn drop(&mut self) {
                self.0.write(Entry::Operation(self.1.clone()));
            }
        }
        let mut recorded = Recorded(&self.journal, operation);
        let result = timeout(HANG, work).await.ok()?;
        recorded.1.outcome = result.as_ref().err().cloned().map_or(Outcome::Ok, Outcome::Failed);
        result.ok()
    }
}

/// How many ids each process has.
pub(crate) const IDS: u64 = 1_000_000_000;

/// Dropping it ends its tasks and its node.
pub(crate) struct Member {
    pub(crate) node: ClusterTransport,
    pub(crate) context: Arc<Context>,
    engine: Arc<Engine>,
    is_removed: bool,
    workload: JoinSet<()>,
    observers: JoinSet<()>,
    _kept: Arc<Kept>,
}

impl Member {
    /// With a `system`, the member runs `atomr::Cluster`.
    pub(crate) fn start(
        life: Life,
        node: ClusterTransport,
        addresses: [Address; MEMBERS],
        seeds: &[String],
        system: Option<&ActorSystem>,
        journal: Arc<Journal>,
    ) -> Self {
        journal.write(Entry::Started(life));
        let (gossip, ids) = Default::default();
        let kept = Arc::default();
        let context = Arc::new(Context {
            life,
            node: node.downgrade(),
            addresses,
            journal,
            gossip,
            ids,
            kept: Arc::downgrade(&kept),
        });
        handlers::serve(&node, &context);
        let engine = Arc::new(match system {
            Some(system) => Engine::atomr(&node, seeds, system, &context),
            None => Engine::swim(&node, seeds),
        });
        let mut observers = JoinSet::new();
        observers.spawn(record_events(Arc::clone(&context), node.events()));
        observers.spawn(record_state(Arc::clone(&context), Arc::clone(&engine)));
        observers.spawn(Arc::clone(&engine).observe(Arc::clone(&context)));
        let workload = workload::start(
            &context,
            engine.group(),
            Group::new(&node, &context.addresses),
            engine.actors(),
        );
        Self { workload, node, context, engine, is_removed: false, observers, _kept: kept }
    }

    /// Waits until the membership has ended, and records that. Cancel-safe.
    pub(crate) async fn removed(&mut self) {
        let reason = self.engine.removed().await;
        self.context.journal.write(Entry::Removed(format!("{reason:?}")));
        self.is_removed = true;
    }

    /// See [`surge::cause`].
    pub(crate) fn cause(
        &mut self,
        fault: Fault,
        client: impl Fn(u32) -> ClusterTransport + Send + 'static,
    ) {
        self.workload.spawn(surge::cause(Arc::clone(&self.context), fault, client));
    }

    pub(crate) async fn shut_down(mut self) {
        self.workload.shutdown().await;
        self.observers.shutdown().await;
        let context = &self.context;
        if !self.is_removed {
            self.engine.leave(context).await;
        }
        let has_backlog = <[usize; 2]>::from(slow_topic::PAIR).contains(&context.life.member);
        let backlog = if has_backlog { slow_topic::BACKLOG } else { 0.0 };
        // A removed member is cut off or quarantined, so its tells cannot drain.
        let backlog = if self.is_removed { DRAIN.as_secs_f64() } else { backlog };
        let operation = Operation {
            also: (0..MEMBERS).map(|other| (other, other)).collect(),
            limit: Some(DRAIN.as_secs_f64()),
            takes: workload::calls::LONGEST_HANDLER.as_secs_f64().max(backlog),
            ..context.operation(Kind::Shutdown, context.life.member)
        };
        let peers: Vec<_> = context.addresses.iter().map(|to| self.node.peer(to).ok()).collect();
        // The report also has tells that are lost during the drain for another reason, such as the peer's restart.
        // The ledger judges those by their dead letters.
        let is_cut = |address: &Address| {
            let tells = peers[context.member_at(address)].as_ref().map(|peer| peer.stats().tells());
            tells.is_none_or(|tells| {
                tells.lost(LostReason::ShutDown).frames + tells.pending_frames() > 0
            })
        };
        let drain = async {
            let report = self.node.shutdown(DRAIN).await;
            let lanes = report.lost.iter().filter(|(address, _)| is_cut(address)).count();
            let cut = report.interrupted_calls + report.interrupted_streams + lanes as u64;
            if cut == 0 {
                Ok(())
            } else {
                Err(Failure::new(Cause::Deadline, format!("{report:?}")))
            }
        };
        context.attempt(operation, drain).await;
        context.journal.write(Entry::ShutDown);
    }
}

async fn record_events(context: Arc<Context>, mut events: Events) {
    while let Some(event) = events.recv().await {
        let text = format!("{event:?}");
        let (kind, peer) = match &event {
            Event::PeerUp { peer, .. } => (EventKind::Up, Some(peer)),
            Event::PeerDown { peer, .. } => (EventKind::Down, Some(peer)),
            Event::PeerUnreachable { peer, .. } => (EventKind::Unreachable, Some(peer)),
            Event::PeerQuarantined { peer, .. } => (EventKind::Quarantined, Some(peer)),
            Event::FrameRefused { .. } | Event::SocketFailed | Event::Missed { .. } => {
                context.journal.write(Entry::Wrong(text));
                continue;
            }
            _ => (EventKind::Other, None),
        };
        // Other peers are the clients of a surge.
        let peer = peer.and_then(|peer| context.addresses.iter().position(|member| member == peer));
        context.journal.write(Entry::Event { peer, kind, text });
    }
}

/// Records each change of the view, and the usage once a second.
async fn record_state(context: Arc<Context>, engine: Arc<Engine>) {
    let metrics = tokio::runtime::Handle::current().metrics();
    let others = (0..MEMBERS).filter(|member| *member != context.life.member);
    let peers: Vec<_> = others.map(|member| (member, context.peer(member))).collect();
    let mut last = None;
    loop {
        let (mut heap, mut tasks) = (usize::MAX, usize::MAX);
        for _ in 0..5 {
            let mut view = engine.view(&context);
            for (member, peer) in &peers {
                view.remotes[*member] = peer.connection().and_then(|connection| connection.remote);
                let link = peer.stats().link.unwrap_or_default();
                view.large_packets[*member] = link.large_packets == LargePackets::InUse;
            }
            if last.replace(view.clone()).as_ref() != Some(&view) {
                context.journal.write(Entry::View(view));
            }
            sleep(Duration::from_millis(200)).await;
            (heap, tasks) = (heap.min(HEAP.current_usage()), tasks.min(metrics.num_alive_tasks()));
        }
        // Judges all peers again, which none of them may notice.
        context.node.upgrade().inspect(ClusterTransport::reauthorize);
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().count();
        context.journal.write(Entry::Usage(Usage { heap, tasks, descriptors }));
    }
}
