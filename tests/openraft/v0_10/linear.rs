//! The test of linearizability, with openraft 0.10.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_quic::{Address, ClusterTransport};
use openraft_0_10::{BasicNode, ReadPolicy, ServerState};

use super::{Raft010Node, Store};
use crate::linear::{Replica, Value, check_random_schedules};

impl Replica for Raft010Node {
    type Log = Store;

    async fn start(id: u64, transport: ClusterTransport, log: Store) -> Self {
        Self::with(id, transport, log, Store::default()).await
    }

    fn transport(&self) -> &ClusterTransport {
        &self.transport
    }

    async fn initialize(&self, members: BTreeMap<u64, Address>) {
        let members = members.into_iter().map(|(id, address)| (id, BasicNode::new(address)));
        self.raft.initialize(BTreeMap::from_iter(members)).await.unwrap();
    }

    fn is_leader(&self) -> bool {
        self.metrics().state == ServerState::Leader
    }

    async fn write(&self, key: u64, value: Value) -> bool {
        self.raft.client_write(format!("{key}={value}\n")).await.is_ok()
    }

    async fn read(&self, key: u64) -> Option<Value> {
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
        let (state, prefix) =
            (String::from_utf8(self.store.lock().state.clone()).unwrap(), format!("{key}="));
        let last = state.lines().rev().find_map(|line| line.strip_prefix(&prefix));
        Some(last.map_or(0, |value| value.parse().unwrap()))
    }

    async fn kill(&self) {
        self.transport.shutdown(Duration::ZERO).await;
        self.raft.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_store_is_linearizable_in_random_schedules() {
    check_random_schedules::<Raft010Node>().await;
}
