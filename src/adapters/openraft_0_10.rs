//! An adapter for openraft 0.10 (feature `openraft-0_10`): the network that sends Raft's messages, and the handlers that receive
//! them.
//!
//! Heartbeats, votes, entries and leader transfers are [calls](crate::Peer::call), and a snapshot is a
//! [byte stream](crate::Peer::open_stream). A heartbeat waits neither for entries nor for a snapshot.
//!
//! ```
//! # use openraft_0_10 as openraft;
//! # use std::{error::Error, io::Cursor, sync::Arc};
//! # use openraft::storage::{RaftLogStorage, RaftStateMachine};
//! # openraft::declare_raft_types!(pub TypeConfig: D = String, R = ());
//! use cluster_quic::ClusterTransport;
//! use cluster_quic::openraft_0_10::{RaftTransport, serve};
//!
//! async fn start<S: RaftStateMachine<TypeConfig, SnapshotData = Cursor<Vec<u8>>>>(
//!     id: u64,
//!     node: &ClusterTransport,
//!     log: impl RaftLogStorage<TypeConfig>,
//!     state: S,
//! ) -> Result<openraft::Raft<TypeConfig, S>, Box<dyn Error>> {
//!     let config = Arc::new(openraft::Config::default().validate()?);
//!     let raft = openraft::Raft::new(id, config, RaftTransport::new(node), log, state).await?;
//!     serve(node, &raft, || async { Ok(Cursor::default()) })?;
//!     Ok(raft)
//! }
//! ```
//!
//! # Time limits
//!
//! * A heartbeat, a vote and a leader transfer time out after the limit that openraft passes with the request
//!   (`RPCOption::hard_ttl`). For a heartbeat, that limit is one `heartbeat_interval`, so make the interval longer than two RTTs.
//! * A call that carries log entries may take up to 60 s. Heartbeats continue meanwhile, and the entries are not sent twice.
//! * A snapshot has no time limit, so `install_snapshot_timeout` has no effect. If the connection ends, openraft restarts the
//!   transfer.
//!
//! `docs/openraft.md` has more settings and limits.

use std::fmt;

use crate::adapters::raft::{PROTOCOL_0_9, name};

pub(crate) mod client;
mod rejection;
pub(crate) mod server;

pub use client::{RaftPeer, RaftTransport};
pub use server::{serve, serve_group, stop_serving};

/// The prefix of all names. The encoding is positional, so versions with different messages must not share a name.
const PROTOCOL: &str = "raft-0.10";

/// The names of a Raft node's calls, and of its byte stream.
struct Names {
    append: String,
    vote: String,
    pre_vote: String,
    transfer: String,
    snapshot: String,
}

impl Names {
    fn new(group: &str, id: &impl fmt::Display) -> Self {
        let [append, vote, pre_vote, transfer, snapshot] =
            ["append", "vote", "pre-vote", "transfer", "snapshot"]
                .map(|rpc| name(PROTOCOL, group, id, rpc));
        Self { append, vote, pre_vote, transfer, snapshot }
    }

    /// The calls that a peer with openraft 0.9 makes.
    fn of_0_9(group: &str, id: &impl fmt::Display) -> [String; 2] {
        ["append", "vote"].map(|rpc| name(PROTOCOL_0_9, group, id, rpc))
    }
}
