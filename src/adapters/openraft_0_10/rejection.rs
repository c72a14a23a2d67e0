//! The response to a call that appends log entries. openraft leaves the encoding of that response to the network adapter.

use openraft::RaftTypeConfig;
use openraft::raft::{AppendError, ConflictHint};
use openraft::type_config::alias::LogIdOf;
use serde::{Deserialize, Serialize};

/// The last entry that the follower has accepted.
pub(super) type AppendResponse<C> = Result<Option<LogIdOf<C>>, Rejection<C>>;

/// An [`AppendError`] on the wire.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Rejection<C: RaftTypeConfig> {
    Conflict { log_id: LogIdOf<C>, hint: Option<Vec<LogIdOf<C>>> },
    HigherVote(C::Vote),
}

impl<C: RaftTypeConfig> Rejection<C> {
    pub(super) fn new(error: AppendError<C>) -> Self {
        match error {
            AppendError::Conflict { log_id, hint } => {
                Self::Conflict { log_id, hint: hint.map(|hint| hint.log_ids) }
            }
            AppendError::HigherVote(vote) => Self::HigherVote(vote),
        }
    }

    pub(super) fn into_error(self) -> AppendError<C> {
        match self {
            Self::Conflict { log_id, hint } => {
                AppendError::Conflict { log_id, hint: hint.map(ConflictHint::new) }
            }
            Self::HigherVote(vote) => AppendError::HigherVote(vote),
        }
    }
}
