//! Runs a [`Phase`] on a program's nodes. It ignores how each call and stream ends.

use std::sync::Arc;

use bytes::Bytes;
use cluster_quic::{CallError, ClusterTransport, Peer};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::halves::Kept;
use super::phase::{CALLS_START, Fault, Outage, Phase};
use super::streams::Scripted;
use crate::nodes::{self, Network};
use crate::program::{NodeId, Program};
use crate::{KIB, zeros};

/// There is only one, because each method has a reserve for large responses that a leak in another does not touch.
const METHOD: &str = "work";
/// This request always gets a large response. The requests of a phase are all zeros.
const PROBE: &[u8] = b"probe";
const PROBE_RESPONSE_BYTES: usize = 200 * KIB;

pub(super) struct Cluster<'a> {
    phase: &'a Phase,
    network: Network,
    pub(super) nodes: Vec<ClusterTransport>,
    /// For each node.
    pub(super) kept: Vec<Arc<Kept>>,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(program: &Program, phase: &'a Phase) -> Self {
        let (network, nodes) = nodes::start(program);
        let kept = nodes.iter().map(|_| Arc::default()).collect();
        let cluster = Self { phase, network, nodes, kept };
        cluster.serve(phase.client);
        cluster.serve(phase.server);
        cluster
    }

    pub(super) fn is_in_process(&self) -> bool {
        self.network.is_in_process()
    }

    pub(super) fn peer(&self, from: NodeId, to: NodeId) -> Peer {
        self.nodes[from].peer(self.nodes[to].address()).unwrap()
    }

    /// Makes a call that has a large response.
    pub(super) async fn probe(&self, from: NodeId, to: NodeId) -> Result<Bytes, CallError> {
        self.peer(from, to).call_bytes(METHOD, PROBE).await
    }

    pub(super) async fn run_phase(&mut self) {
        if self.phase.calls.warm_up {
            self.start_calls().join_all().await;
        }
        let mut until_outage = JoinSet::new();
        let mut others = self.start_calls();
        let application = self.application(self.phase.client);
        for (id, load) in self.phase.loads.iter().enumerate() {
            let tasks = if load.stops_at_outage { &mut until_outage } else { &mut others };
            for _ in 0..load.tasks {
                let application = application.clone();
                let client = self.nodes[self.phase.client].clone();
                let server = self.nodes[self.phase.server].address().clone();
                let rounds = load.rounds;
                tasks.spawn(async move {
                    for _ in 0..rounds {
                        let _ = application.call(&client, &server, id).await;
                    }
                });
            }
        }
        if let Some(outage) = self.phase.outage {
            sleep(outage.start).await;
            until_outage.abort_all();
            if outage.fault == Fault::Crash(self.phase.client) {
                // This aborts the tasks after the crash, so that their cancellations reach nobody.
                others = JoinSet::new();
            }
            self.suffer(outage).await;
        }
        others.join_all().await;
    }

    fn start_calls(&self) -> JoinSet<()> {
        let Phase { client, server, calls, .. } = *self.phase;
        let call = |peer: Peer| async move {
            sleep(CALLS_START).await;
            let call = peer.call_shared(METHOD, zeros(calls.request_bytes)).within(calls.within);
            let _ = timeout(calls.timeout, call).await;
        };
        (0..calls.count).map(|_| call(self.peer(client, server))).collect()
    }

    async fn suffer(&mut self, outage: Outage) {
        match outage.fault {
            Fault::Crash(id) => {
                self.network.crash(self.nodes.remove(id));
                self.kept[id] = Arc::default();
                sleep(outage.lasts).await;
                self.nodes.insert(id, self.network.start(id));
                self.serve(id);
            }
            Fault::Partition => {
                let client = self.nodes[self.phase.client].address();
                let server = self.nodes[self.phase.server].address();
                self.network.partition(client, server);
                sleep(outage.lasts).await;
                self.network.heal(client, server);
            }
        }
    }

    fn application(&self, id: NodeId) -> Scripted {
        Scripted::new(&self.phase.scripts(), &self.kept[id])
    }

    fn serve(&self, id: NodeId) {
        let node = &self.nodes[id];
        self.application(id).serve(node);
        let calls = self.phase.calls;
        // Each response has a buffer of its own, because a shared one is charged only once.
        let handler = move |_, request: Bytes| async move {
            if request == PROBE {
                return Ok(vec![0; PROBE_RESPONSE_BYTES]);
            }
            calls.exit.take().map(|()| vec![0; calls.response_bytes])
        };
        node.on_call_bytes(METHOD, handler).unwrap();
    }
}
