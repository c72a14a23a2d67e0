//! An entry arrives equal or is refused.

use std::fmt;
use std::future::ready;
use std::marker::PhantomData;

use cluster_quic::InProcessNetwork;
use cluster_quic::openraft_0_10::RaftTransport;
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use openraft::vote::RaftLeaderId;
use openraft::{
    BasicNode, EntryPayload, OptionalSend, RaftNetworkFactory, RaftNetworkV2, RaftTypeConfig, Vote,
    impls,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::unbounded_channel;

use crate::cases::{Interface, Value, test_each_case};
use crate::errors::{ACCEPTED, APPEND, start};
use crate::rpcs::option;
use crate::store::SnapshotData;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Data<T>(T);

impl<T> fmt::Display for Data<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("data")
    }
}

/// The parameter is a `PhantomData`, for which all of these can be derived.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Marker<P>(P);

type Types<V> = Marker<PhantomData<V>>;

impl<V: Value> RaftTypeConfig for Types<V> {
    type D = Data<V>;
    type R = ();
    type NodeId = u64;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = impls::Membership<u64, BasicNode>;
    type MembershipEdit = impls::ChangeMembers<u64, BasicNode>;
    type Payload = EntryPayload<Self::D, Self::Membership>;
    type Entry = impls::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = impls::TokioRuntime;
    type Responder<T: OptionalSend + 'static> = impls::ProgressResponder<Self, T>;
    type Batch<T: OptionalSend + 'static> = impls::InlineBatch<T>;
    type ErrorSource = impls::BoxedErrorSource;
}

struct Entries;

impl Interface for Entries {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let (network, (sender, mut arrived)) = (InProcessNetwork::new(), unbounded_channel());
        let (leader, follower) = (start(&network, "a"), start(&network, "b"));
        let append = move |_, mut request: AppendEntriesRequest<Types<R>>| {
            sender.send(request.entries.remove(0).payload).unwrap();
            ready(ACCEPTED)
        };
        follower.on_call(APPEND, append).unwrap();

        let mut raft = RaftTransport::<Types<S>, SnapshotData>::new(&leader);
        let mut client = raft.new_client(2, &BasicNode::new(follower.address())).await;
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: vec![RaftEntry::new_normal(log_id::<Types<S>>(1, 1, 0), Data(value))],
            leader_commit: None,
        };
        client.append_entries(request, option()).await.map_err(|error| error.to_string())?.unwrap();
        let EntryPayload::Normal(Data(value)) = arrived.try_recv().unwrap() else {
            panic!("no data")
        };
        Ok(value)
    }
}

test_each_case!(entries: Entries);
