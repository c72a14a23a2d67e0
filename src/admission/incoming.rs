//! How an incoming call waits, and its waits for the limit of its method and for the application's runtime.
//!
//! A call that would be too late is shed in time for its caller to learn that no handler has run.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::limits::Limits;
use super::permits::{NameId, Permit, Pool, Sizes};
use super::rules::refusal_lead;
use super::transfers::Transfer;
use crate::error::{CallError, Limit};
use crate::node_state::decisions::log_decision;
use crate::node_state::dispatch::Job;
use crate::util::tasks::until;
use crate::wire::bidi::Tier;
use crate::wire::call::Priority;

/// Nearly all calls end sooner than this after they are dispatched. Only the others are watched more closely.
const USUAL_DISPATCH: Duration = Duration::from_millis(50);

/// The peer that has made a call.
pub(crate) trait Caller: Sync {
    fn limits(&self) -> &Limits;
    fn rtt(&self) -> Duration;
}

/// A method's `max_concurrency`, for all peers together.
pub(crate) struct MethodLimit {
    pub(super) running: Pool,
    /// Beside a backlog, a large request is read only with one of these. There are twice as many, so that the next requests arrive
    /// while the handlers run.
    pub(super) reading: Pool,
}

impl MethodLimit {
    pub(crate) fn new(limit: u32) -> Self {
        let [running, reading] =
            [limit, limit.saturating_mul(2)].map(Sizes::exactly).map(Pool::new);
        Self { running, reading }
    }
}

/// Why a call has no response of its handler.
pub(crate) enum Unanswered {
    Shed(Limit),
    Error(CallError),
}

impl From<CallError> for Unanswered {
    fn from(error: CallError) -> Self {
        Self::Error(error)
    }
}

impl Unanswered {
    pub(crate) fn error(&self) -> &CallError {
        match self {
            Self::Shed(_) => &CallError::TooMany,
            Self::Error(error) => error,
        }
    }
}

/// What decides on a call, all of which is in its header.
#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    pub(crate) peer: &'a dyn Caller,
    pub(crate) method: &'a str,
    pub(crate) deadline: Instant,
    pub(crate) priority: Option<Priority>,
}

impl Admission<'_> {
    /// The latest time at which a refusal still reaches the caller.
    pub(super) fn shed_by(self) -> Instant {
        let left = self.deadline - Instant::now();
        self.deadline - refusal_lead(left, self.peer.rtt())
    }

    /// Waits for `capacity`, which is `None` if it sheds the call. Otherwise the call is shed `by` that time, for this `limit`.
    /// `state` describes the limit for the log.
    pub(super) async fn wait<T>(
        self,
        capacity: impl Future<Output = Option<T>>,
        by: Instant,
        limit: Limit,
        state: impl Fn() -> String,
    ) -> Result<T, Unanswered> {
        log_decision!(
            peer = %self.peer.limits().peer(),
            method = self.method,
            ?limit,
            state = state(),
            "holding back an incoming call"
        );
        let capacity = pin!(capacity);
        tokio::select! {
            biased;
            granted = until(Some(by), capacity) => granted.flatten().ok_or_else(|| self.shed(limit, state)),
            () = self.peer.limits().node.shutting_down() => Err(CallError::ShuttingDown.into()),
        }
    }

    /// Logs that the call is shed.
    pub(super) fn shed(self, limit: Limit, state: impl Fn() -> String) -> Unanswered {
        log_decision!(
            peer = %self.peer.limits().peer(),
            method = self.method,
            ?limit,
            time_left = ?(self.deadline - Instant::now()),
            state = state(),
            "shedding an incoming call"
        );
        Unanswered::Shed(limit)
    }

    /// Waits for a permit of a method's limit.
    pub(super) async fn permit(self, permits: &Pool) -> Result<Permit, Unanswered> {
        if let Some(permit) = permits.try_admit(Tier::OUTERMOST, NameId::MIN) {
            return Ok(permit);
        }
        let by = self.shed_by();
        let admitted = permits.admit(Tier::OUTERMOST, NameId::MIN, by, self.priority, || {});
        let state = || permits.describe(Tier::OUTERMOST, Some(NameId::MIN));
        self.wait(admitted, by, Limit::MaxConcurrency, state).await
    }

    /// Waits for a turn on a saturated link, if the `transfer` needs one for its `missing` bytes.
    pub(super) async fn turn(self, transfer: &Transfer, missing: usize) -> Result<(), Unanswered> {
        if !transfer.needs_turn() {
            return Ok(());
        }
        let state = || transfer.describe();
        self.wait(transfer.turn(missing), self.shed_by(), Limit::PeerLargeRequests, state).await
    }

    /// Waits for a `job` on the application's runtime. Takes it back if it has not started in time, or when the node shuts down.
    pub(crate) async fn dispatched<T>(
        self,
        job: Job<Result<T, Unanswered>>,
    ) -> Result<T, Unanswered> {
        let (mut job, now) = (pin!(job), Instant::now());
        let usual = now + USUAL_DISPATCH.min((self.deadline - now) / 2);
        let done = match until(Some(usual), job.as_mut()).await {
            Some(done) => done,
            // Boxed, to keep the future of every call small.
            None => {
                Box::pin(async {
                    if job.is_queued() {
                        log_decision!(
                            peer = %self.peer.limits().peer(),
                            method = self.method,
                            waited = ?now.elapsed(),
                            "an incoming call waits for a worker thread"
                        );
                    }
                    let is_late = tokio::select! {
                        biased;
                        done = job.as_mut() => return Ok(done),
                        () = sleep_until(self.shed_by()) => true,
                        () = self.peer.limits().node.shutting_down() => false,
                    };
                    if job.revoke() {
                        let state =
                            || format!("no worker thread was free for {:.1?}", now.elapsed());
                        return Err(match is_late {
                            true => self.shed(Limit::PeerRuntime, state),
                            false => CallError::ShuttingDown.into(),
                        });
                    }
                    until(Some(self.deadline), job.as_mut())
                        .await
                        .ok_or(CallError::DeadlinePassed.into())
                })
                .await?
            }
        };
        done.ok_or_else(|| CallError::Failed("the handler did not finish".into()))?
    }
}
