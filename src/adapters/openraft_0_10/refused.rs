//! Entries that a follower cannot accept, because they are too large or it cannot decode them.
//!
//! Such an entry blocks all later writes until it is committed, and only another leader can drop it. So the follower gets no
//! heartbeats meanwhile. If a majority has refused the entry, it elects a leader without it.

use std::collections::BTreeMap;

use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::LogIdOf;

use crate::error::CallError;

/// The entry that each follower has refused. The clients of a Raft node share it, because openraft sends entries and
/// heartbeats through different ones.
pub(super) struct RefusedEntries<C: RaftTypeConfig>(BTreeMap<C::NodeId, Refused<C>>);

struct Refused<C: RaftTypeConfig> {
    leader: C::Vote,
    entry: LogIdOf<C>,
}

#[derive(Debug, thiserror::Error)]
#[error("no heartbeat was sent, because the follower cannot accept an uncommitted entry")]
pub(super) struct HeartbeatWithheld;

/// Whether a call has failed because of what it carries. A node also refuses what takes too much memory when decoded.
pub(super) fn is_refusal(error: &CallError) -> bool {
    matches!(error, CallError::TooLarge { .. } | CallError::QuestionRefused(_))
}

impl<C: RaftTypeConfig> RefusedEntries<C> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn on_refused(&mut self, follower: &C::NodeId, request: &AppendEntriesRequest<C>) {
        if let [entry] = &request.entries[..] {
            let refused = Refused { leader: request.vote.clone(), entry: entry.log_id() };
            self.0.insert(follower.clone(), refused);
        }
    }

    pub(super) fn on_accepted(&mut self, follower: &C::NodeId) {
        self.0.remove(follower);
    }

    pub(super) fn check_heartbeat(
        &self,
        follower: &C::NodeId,
        heartbeat: &AppendEntriesRequest<C>,
    ) -> Result<(), HeartbeatWithheld> {
        if let Some(Refused { leader, entry }) = self.0.get(follower)
            && *leader == heartbeat.vote
            && heartbeat.leader_commit.as_ref() < Some(entry)
        {
            return Err(HeartbeatWithheld);
        }
        Ok(())
    }
}
