//! The end of a node: in order with [`ClusterTransport::shutdown`], or at once when the last handle is dropped.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use super::{ClusterTransport, Inner, OwnRuntime};
use crate::admission::limits::Limits;
use crate::config::Runtime;
use crate::connection::registry::Registry;
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::{Lost, ShutdownReport};
use crate::util::tasks::{after, on_thread, start_thread};

/// If a step of the shutdown takes longer than this, the log says what it waits for.
const MOMENT: Duration = Duration::from_millis(500);

/// How long tasks may go on after a shutdown's deadline, so that the last packets still leave.
const LINGER: Duration = Duration::from_secs(1);

impl ClusterTransport {
    /// Shuts the node down gracefully, within `deadline`. The steps are:
    ///
    /// 1. The node refuses new calls and byte streams from its peers. Handlers still respond to earlier calls, and
    ///    [finite](crate::Feed::finite) feeds continue. Other feeds send the items that are ready, and end.
    /// 2. It waits for the messages in atomr actors' mailboxes and for the calls of earlier
    ///    [quorums](crate::group::Group::quorum), sends its queued tells, and waits for their
    ///    acknowledgements. Until this step ends, you and the handlers can still send to any peer. Only handlers can subscribe,
    ///    and only to finite feeds.
    /// 3. It stops accepting messages for sending, and waits for the calls and byte streams that are in flight.
    /// 4. Handlers and actors finish the tells that they have received, and the node acknowledges those.
    /// 5. It sends its remaining gossip, such as a leave announcement, says goodbye to its peers, and closes the socket.
    ///
    /// If tells are queued for an unreachable peer, step 2 takes most of the time. The node reserves a fifth of `deadline` for
    /// the last three steps, or 2 s if that is less.
    ///
    /// Drop your [`ByteStream`](crate::ByteStream)s first, because the port can stay bound while one exists.
    ///
    /// Tells that are still pending at the deadline are reported lost. If you call this method more than once, the earliest
    /// deadline applies. Cancel-safe: the shutdown continues even if you drop the future.
    ///
    /// If the node's runtime has already shut down, the node has ended with it. This method then returns at once, and the
    /// report counts what was lost.
    ///
    /// ```
    /// # async fn example(node: cluster_quic::ClusterTransport) {
    /// let report = node.shutdown(std::time::Duration::from_secs(15)).await;
    /// if !report.is_clean() {
    ///     eprintln!("work was lost: {report:?}");
    /// }
    /// # }
    /// ```
    ///
    /// If a handler passes on a stream that has arrived whole, the shutdown waits until that is dropped. It stops waiting if nobody reads the
    /// stream for one to two minutes, or 10 s after its last byte was read.
    #[doc(alias("close", "stop", "drain", "graceful"))]
    pub async fn shutdown(&self, deadline: Duration) -> ShutdownReport {
        let node = &self.0.node;
        let begin = Instant::now();
        let deadline = after(deadline);
        node.drain();
        let mut peers: Vec<_> = self.0.registry.all().into_iter().map(Peer::new).collect();
        peers.extend(self.0.loopback().into_iter().flat_map(|own| own.peers.clone()));
        let lost_before: Vec<_> = peers.iter().map(lost_before).collect();
        // `end` needs the timers of the node's runtime. If that runtime is gone, so is the node, and the task
        // ends at once.
        let open = Open(Arc::clone(&self.0.registry), peers.clone());
        let ending = node.runtime.spawn(end(Arc::clone(node), open, deadline));
        if node.config.runtime == Runtime::Simulated {
            let _ = ending.await;
        } else {
            // Handlers may block all threads of the runtime, and its timers with them.
            let limit = deadline.saturating_duration_since(Instant::now()) + LINGER * 3 / 2;
            let (_waiting, over) = std::sync::mpsc::channel::<()>();
            tokio::select! {
                biased;
                _ = ending => {}
                Ok(_) = on_thread("cluster-quic-deadline", move || over.recv_timeout(limit)) => {
                    tracing::warn!("graceful shutdown aborted: handlers are blocking the runtime's threads");
                    drop(Open(Arc::clone(&self.0.registry), peers.clone()));
                    node.close_now();
                    close_loopback(&peers, Instant::now().into_std());
                }
            }
        }
        let lost_before = lost_before.into_iter().chain(std::iter::repeat_with(Lost::default));
        let report =
            self.report(with_new(peers, &self.0.registry).iter().zip(lost_before), begin.elapsed());
        let lost: u64 = report.lost.iter().map(|(_, lost)| lost.frames).sum();
        tracing::info!(address = %node.address, lost, took = ?report.took, "node shut down");
        report
    }

    /// Ends the node at once. Unlike dropping its last handle, this leaves calls no time for a goodbye.
    #[cfg(feature = "simulation")]
    pub(crate) fn abort(&self) {
        self.0.close_now();
        let links = self.0.registry.all().into_iter().filter_map(|peer| peer.status().link.clone());
        links.for_each(|link| link.backend().close(&crate::error::AssociationError::ShuttingDown));
    }

    fn report<'a>(
        &self,
        peers: impl Iterator<Item = (&'a Peer, Lost)>,
        took: Duration,
    ) -> ShutdownReport {
        let acknowledged = self.0.registry.acknowledged_by_forgotten();
        let mut report = ShutdownReport { acknowledged, took, ..ShutdownReport::default() };
        report.interrupted_subscriptions = self.0.node.subscriptions.interrupted();
        report.interrupted_messages = self.0.node.local_messages.receiver_count() as u64
            + self.0.node.lost_messages.load(Ordering::Relaxed);
        report.interrupted_entities = self.0.node.unfinished_entities.load(Ordering::Relaxed);
        for (peer, before) in peers {
            let tells = peer.stats().tells();
            let (calls, streams) = peer.core.limits_in_use().map_or((0, 0), Limits::interrupted);
            report.interrupted_calls += calls;
            report.interrupted_streams += streams;
            report.interrupted_messages += peer.core.inbound.interrupted();
            report.acknowledged += tells.acknowledged_frames;
            // Tells are pending here only if a task did not end in time. They were not delivered either.
            let (lost, pending) = (tells.lost_in_all(), tells.pending());
            let lost = Lost {
                frames: lost.frames - before.frames + pending.frames,
                bytes: lost.bytes - before.bytes + pending.bytes,
            };
            if lost.frames > 0 {
                report.lost.push((peer.address().clone(), lost));
            }
        }
        report
    }
}

/// Tells that the peer's lanes had lost before this shutdown. Losses by an earlier call of `shutdown` do not
/// count, so that this call reports them too.
fn lost_before(peer: &Peer) -> Lost {
    let tells = peer.stats().tells();
    let (all, ended) = (tells.lost_in_all(), tells.lost(LostReason::ShutDown));
    Lost { frames: all.frames - ended.frames, bytes: all.bytes - ended.bytes }
}

/// The register, and the peers with which the shutdown began. They take messages until this is dropped.
struct Open(Arc<Registry>, Vec<Peer>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.close();
        self.1.iter().for_each(|peer| peer.core.close());
    }
}

/// Appends the peers to which the node has first sent during its shutdown.
fn with_new(mut peers: Vec<Peer>, registry: &Registry) -> Vec<Peer> {
    let known: BTreeSet<_> = peers.iter().map(|peer| Arc::as_ptr(&peer.core)).collect();
    let new = registry.all().into_iter().filter(|peer| !known.contains(&Arc::as_ptr(peer)));
    peers.extend(new.map(Peer::new));
    peers
}

fn limits(peers: &[Peer]) -> Vec<&Limits> {
    peers.iter().filter_map(|peer| peer.core.limits_in_use()).collect()
}

/// Ends the hidden nodes behind those of `peers` that are the node itself.
fn close_loopback(peers: &[Peer], deadline: std::time::Instant) {
    let nodes = peers.iter().map(|peer| &peer.core.node);
    nodes.filter(|node| node.parent.is_some()).for_each(|node| node.close(deadline));
}

async fn settle_tells(peers: &[Peer]) {
    for peer in peers {
        let _ = peer.settled().await;
    }
}

/// Waits for `settled`. If that takes longer than [`MOMENT`], logs a peer that the shutdown waits for.
async fn explained(peers: &[Peer], settled: impl Future<Output = ()>) {
    let mut settled = pin!(settled);
    if timeout(MOMENT, &mut settled).await.is_ok() {
        return;
    }
    let waits = |peer: &&Peer| {
        let core = &peer.core;
        !core.is_settled() || core.inbound.in_mailboxes() > 0 || core.call_stats().in_flight > 0
    };
    let mut waited_for = peers.iter().filter(waits);
    if let Some(peer) = waited_for.next() {
        let (peer, others) = (peer.address(), waited_for.count());
        tracing::info!(%peer, others, "shutdown is waiting for unacknowledged tells, or for calls or byte streams in flight");
    }
    settled.await;
}

/// Ends a node that refuses new calls: as soon as all is acknowledged, or at the deadline.
async fn end(node: Arc<NodeState>, open: Open, deadline: Instant) {
    let (registry, peers) = (Arc::clone(&open.0), open.1.clone());
    // If a peer is away, its tells take up all of this time. What handlers have sent to others gets a rest of it, and
    // handlers of tells that are busy at the end get another.
    let rest = (deadline.saturating_duration_since(Instant::now()) / 10).min(LINGER);
    let soon = deadline - rest;
    let in_mailboxes = join_all(peers.iter().map(|peer| peer.core.inbound.mailboxes_settled()));
    let settled = async {
        // While the actors can still reply.
        in_mailboxes.await;
        node.local_messages.closed().await;
        for limits in limits(&peers) {
            limits.responded().await;
        }
        node.subscriptions.drained().await;
        let peers = with_new(peers.clone(), &registry);
        join_all(limits(&peers).iter().map(|limits| limits.backlog.drained())).await;
        settle_tells(&peers).await;
    };
    let _ = timeout_at(soon - rest, explained(&peers, settled)).await;
    drop(open);
    let peers = with_new(peers, &registry);
    let drained = async {
        settle_tells(&peers).await;
        join_all(limits(&peers).into_iter().map(Limits::settled)).await;
    };
    let _ = timeout_at(soon, explained(&peers, drained)).await;
    let said = async {
        node.last_gossip.closed().await;
        for peer in &peers {
            peer.core.dialled_for_goodbye(LINGER).await;
        }
    };
    // The last gossip often says that this node leaves. And without an acknowledgement, a peer reports tells as lost that were
    // handled.
    let _ = timeout_at(soon.min(Instant::now() + LINGER), said).await;
    for limits in limits(&peers) {
        limits.interrupted();
    }
    node.close(deadline.into_std());
    close_loopback(&peers, deadline.into_std());
    let ended = async {
        let all = async {
            for node in peers.iter().map(|peer| &peer.core.node).chain([&node]) {
                node.ended.wait().await;
            }
        };
        if timeout_at(deadline, all).await.is_err() {
            // An earlier call may have a later deadline, and handlers would go on until then.
            peers.iter().for_each(|peer| peer.core.inbound.end());
            node.ended.wait().await;
        }
    };
    let left = deadline.saturating_duration_since(Instant::now()) + LINGER;
    if timeout(left, ended).await.is_err() {
        tracing::warn!(
            "tasks are still running after the shutdown deadline: a handler has not returned, or the \
             application holds a byte stream"
        );
    }
}

impl Inner {
    fn close_now(&self) {
        self.node.close_now();
        close_loopback(self.loopback().map_or(&[], |own| &own.peers), Instant::now().into_std());
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // A client needs no shutdown, unless it has sent tells.
        let is_harmless = self.node.address.is_visitor()
            && self.registry.all().iter().all(|peer| peer.is_settled());
        if self.node.is_running() && !is_harmless {
            tracing::warn!(
                address = %self.node.address,
                "the last handle of this node was dropped without `shutdown`: the node stops, and pending messages are lost"
            );
        }
        self.close_now();
        let own = std::mem::replace(&mut self.own_runtime, OwnRuntime(None));
        if own.0.is_some() {
            let node = Arc::clone(&self.node);
            // The runtime's tasks still have to say goodbye, so this thread waits for them. Without a thread
            // the runtime ends at once.
            let ended = start_thread("cluster-quic-end", move || {
                if let Some(runtime) = &own.0 {
                    runtime.block_on(async { timeout(LINGER, node.ended.wait()).await.ok() });
                }
            });
            if let Err(error) = ended {
                tracing::warn!(%error, "cannot spawn a thread to close connections gracefully; peers will time out");
            }
        }
    }
}
