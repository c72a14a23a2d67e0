//! Entries that a follower cannot accept.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::openraft_0_10::RaftTransport;
use cluster_quic::{HandlerId, InProcessNetwork, Peer};
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2, Vote};
use serde::{Deserialize, Deserializer, de};
use tokio::time::timeout;

use crate::cluster::{leader, three};
use crate::errors::{ACCEPTED, APPEND, start};
use crate::rpcs::{assert_unreachable, client, entries, option};
use crate::store::{SnapshotData, TypeConfig, Write};
use crate::uplinks::Uplinks;

/// A request that can be decoded only if it has at most `N` entries.
struct AtMost<const N: usize>(AppendEntriesRequest<TypeConfig>);

impl<'de, const N: usize> Deserialize<'de> for AtMost<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let request = AppendEntriesRequest::deserialize(deserializer)?;
        if request.entries.len() > N {
            return Err(de::Error::custom("too many entries"));
        }
        Ok(Self(request))
    }
}

/// The follower refuses entries that would take too much memory when they are decoded.
#[tokio::test(start_paused = true)]
async fn entries_that_cannot_be_decoded_together_are_sent_in_smaller_batches() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    let batches = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&batches);
    let append = move |_: Peer, AtMost(request): AtMost<2>| {
        seen.lock().unwrap().push(request.entries.len());
        async { ACCEPTED }
    };
    follower.on_call(APPEND, append).unwrap();
    let mut peer = client(&leader, 2, &follower).await;
    peer.append_entries(entries(&[1; 8]), option()).await.unwrap().unwrap();
    assert_eq!(*batches.lock().unwrap(), [2]);
}

/// During an upgrade, a follower of the older release may not know an entry that the others have. It must not start an
/// election. If no follower accepts the entry, they must, because only another leader drops it.
#[tokio::test(start_paused = true)]
async fn a_follower_that_refuses_what_the_others_have_still_hears_its_leader() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    let heard = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&heard);
    let append = move |_: Peer, _: AtMost<0>| {
        seen.store(true, Relaxed);
        async { ACCEPTED }
    };
    follower.on_call(APPEND, append).unwrap();
    let mut raft = RaftTransport::<TypeConfig, SnapshotData>::new(&leader);
    let node = BasicNode::new(follower.address());
    let mut replication = raft.new_client(2, &node).await;
    let mut heartbeats = raft.new_client(2, &node).await;
    let mut is_heard = async |heartbeat| {
        let response = heartbeats.append_entries(heartbeat, option()).await;
        assert_eq!(heard.swap(false, Relaxed), response.is_ok());
        response.is_ok()
    };
    assert!(is_heard(entries(&[])).await);
    assert_unreachable(replication.append_entries(entries(&[1]), option()).await, "cannot decode");
    assert!(!is_heard(entries(&[])).await, "the entry is not committed");
    let leader_commit = Some(log_id::<TypeConfig>(1, 1, 0));
    assert!(is_heard(AppendEntriesRequest { leader_commit, ..entries(&[]) }).await);
    let vote = Vote::new_committed(2, 1);
    assert!(is_heard(AppendEntriesRequest { vote, ..entries(&[]) }).await, "a later term");

    // The follower is upgraded.
    follower.remove_handler(HandlerId::Call(APPEND));
    follower.on_call(APPEND, async |_: Peer, _: AtMost<1>| ACCEPTED).unwrap();
    replication.append_entries(entries(&[1]), option()).await.unwrap().unwrap();
    heartbeats.append_entries(entries(&[]), option()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_oversized_entry_fails_and_later_writes_succeed() {
    let world = Uplinks::new();
    let nodes = three(&world).await;
    let oversized = Write { key: "oversized".into(), value: "x".repeat(128 << 20) };
    let written = timeout(Duration::from_secs(30), nodes[0].raft.client_write(oversized)).await;
    written.expect("another leader drops the entry").unwrap_err();
    nodes[leader(&nodes).await].write("color", "blue").await;
    for node in &nodes {
        node.knows("color", "blue").await;
        assert_eq!(node.state.read("oversized"), []);
    }
}
