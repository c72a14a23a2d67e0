//! Sends entries to a follower, and heartbeats beside them.
//!
//! openraft sends a follower no heartbeat while entries are in flight, and gives entries up after one heartbeat
//! interval. Over a slow link, the follower would miss its leader and start an election, and large entries would
//! never get through.
//!
//! So entries that take long get a heartbeat beside them. Its answer says that the follower has everything before
//! these entries, which openraft gets as a partial success. It then passes the same entries once more. That call does not
//! send them again. It waits for the answer to the first, and then asks the follower for a sign of life.

use std::future::{pending, ready};
use std::time::Duration;

use openraft::error::Unreachable;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RaftLogId, RaftTypeConfig, Vote};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::ask::{Asked, Unanswered, ask};
use crate::adapters::raft::ENTRIES_TIMEOUT;
use crate::error::CallError;
use crate::peer::Peer;
use crate::util::sync::Mutex;

type Answer<C> = AppendEntriesResponse<<C as RaftTypeConfig>::NodeId>;

/// The entries that are in flight to a follower, if there are some.
pub(super) struct Entries<C: RaftTypeConfig> {
    /// Never locked. The mutex makes this type `Sync`, as openraft wants.
    sent: Mutex<Option<Sent<C>>>,
}

struct Sent<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    /// The entry before the first one.
    previous: Option<LogId<C::NodeId>>,
    last: Option<LogId<C::NodeId>>,
    /// A task waits for the answer, because openraft may never ask for it again. Dropping this ends the task.
    answer: JoinSet<Asked<C::NodeId, Answer<C>>>,
}

impl<C: RaftTypeConfig> Default for Entries<C> {
    fn default() -> Self {
        Self { sent: Mutex::new(None) }
    }
}

impl<C: RaftTypeConfig> Entries<C> {
    /// Sends the entries of `request`, unless they are in flight already. Returns the answer to them, or to a
    /// heartbeat if that comes first.
    ///
    /// Cancel-safe: the entries stay in flight.
    pub(super) async fn send(
        &mut self,
        peer: &Result<Peer, Unreachable>,
        name: &str,
        request: &AppendEntriesRequest<C>,
        interval: Duration,
    ) -> Asked<C::NodeId, Answer<C>> {
        let last = request.entries.last().map(|entry| entry.get_log_id().clone());
        let slot = self.sent.get_mut();
        slot.take_if(|sent| (&sent.vote, &sent.previous) != (&request.vote, &request.prev_log_id));
        let under_way = slot.is_some();
        let sent = slot.get_or_insert_with(|| {
            let mut answer = JoinSet::new();
            answer.spawn(ask(peer, name, request, interval, ENTRIES_TIMEOUT));
            let (vote, previous) = (request.vote.clone(), request.prev_log_id.clone());
            Sent { vote, previous, last: last.clone(), answer }
        });
        let answer = tokio::select! {
            biased;
            answer = sent.answer.join_next() => answer.and_then(Result::ok).unwrap_or_else(|| {
                Err(Unanswered::Call(CallError::Decode("the decoder panicked".into())))
            }),
            answer = heartbeat(peer, name, request, interval) => match answer {
                Ok(Ok(AppendEntriesResponse::Success)) => {
                    return Ok(Ok(AppendEntriesResponse::PartialSuccess(request.prev_log_id.clone())));
                }
                answer => answer,
            },
        };
        if under_way && matches!(answer, Ok(Ok(AppendEntriesResponse::Success))) {
            // openraft counts an answer as a sign of life from when it sent the request. This answer may be older, so the
            // follower is asked once more. If it stays silent, the next request finds the kept answer.
            sent.answer.spawn(ready(Ok(Ok(AppendEntriesResponse::Success))));
            // openraft gives this up after an interval.
            let alive = ask(peer, name, &without_entries(request), interval, interval * 2).await;
            if !matches!(alive, Ok(Ok(AppendEntriesResponse::Success))) {
                return alive;
            }
        }
        // openraft may ask for more than was sent, because there are new entries.
        let part = slot.take().map(|sent| sent.last).filter(|sent| *sent < last);
        let refused = matches!(
            answer,
            Err(Unanswered::Call(CallError::QuestionRefused(_) | CallError::TooLarge { .. }))
        );
        // openraft now sends this entry again and again, and no heartbeats. If the others know the entry, this follower
        // must not start an election. If they do not, they must, because only another leader drops the entry.
        if refused && matches!(&*request.entries, [_]) && request.leader_commit >= last {
            // openraft waits for the answer no longer than an interval.
            let _ = timeout(interval * 3 / 4, heartbeat(peer, name, request, interval)).await;
        }
        match (answer, part) {
            (Ok(Ok(AppendEntriesResponse::Success)), Some(part)) => {
                Ok(Ok(AppendEntriesResponse::PartialSuccess(part)))
            }
            (answer, _) => answer,
        }
    }
}

fn without_entries<C: RaftTypeConfig>(
    request: &AppendEntriesRequest<C>,
) -> AppendEntriesRequest<C> {
    AppendEntriesRequest {
        vote: request.vote.clone(),
        prev_log_id: request.prev_log_id.clone(),
        leader_commit: request.leader_commit.clone(),
        entries: Vec::new(),
    }
}

/// Sends the request without its entries, after half an interval.
async fn heartbeat<C: RaftTypeConfig>(
    peer: &Result<Peer, Unreachable>,
    name: &str,
    request: &AppendEntriesRequest<C>,
    interval: Duration,
) -> Asked<C::NodeId, Answer<C>> {
    sleep(interval / 2).await;
    let answer = ask(peer, name, &without_entries(request), interval, interval).await;
    if request.prev_log_id.is_none() && matches!(answer, Ok(Ok(AppendEntriesResponse::Success))) {
        // There is nothing before the log's first entries that could have succeeded, so only their own answer counts.
        return pending().await;
    }
    answer
}
