//! The task of one entity on its owner. It runs one instance after another, for as long as there are messages.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use tracing::Instrument;

use super::Region;
use super::caller::Caller;
use super::delivery::send_back;
use super::kind::{Kind, Serving};
use super::naming;
use super::retries::Attempts;
use super::serving::{End, text_of};
use super::slot::{Order, Slot};
use crate::node_state::memory::Charge;
use crate::telemetry::event::Interruption;
use crate::util::backoff::{doubled, jittered};
use crate::util::logging::unfiltered_span;
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};
use crate::wire::mailbox::Return;

/// The mean pause after a failed start. It doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// After so many failed starts in a row, which take about 3 s, the messages in the mailbox return to their senders.
const MAX_FAILURES: u32 = 6;

/// Further failures change nothing.
const MAX_COUNTED: u32 = MAX_FAILURES + 1;

/// A start that times out counts as so many failures. So one that hangs once loses no message, and the second says why.
const FAILURES_PER_TIMEOUT: u32 = MAX_FAILURES / 2;

/// The least time from the start of an instance that panics to that of the next, because it may send itself such messages.
const MIN_LIFE: Duration = Duration::from_millis(100);

/// The same if it has handled another message, so that further ones do not wait long.
const MIN_USEFUL_LIFE: Duration = Duration::from_millis(10);

/// Why an instance has taken no message.
struct NotStarted {
    error: String,
    /// It counts as so many failures.
    weight: u32,
}

impl NotStarted {
    fn failed(error: &str) -> Self {
        Self { error: escape_truncated(error, MAX_ERROR_BYTES), weight: 1 }
    }

    fn timed_out(limit: Duration) -> Self {
        let error = format!("it has taken longer than {limit:?}: raise `EntityKind::hook_timeout`");
        Self { error, weight: FAILURES_PER_TIMEOUT }
    }
}

struct Life<'a> {
    region: &'a Arc<Region>,
    kind: &'a Kind,
    slot: &'a Arc<Slot>,
    /// Whether an instance starts without a message.
    is_wanted: bool,
    /// The failed starts since an instance has last run.
    failures: u32,
    /// The starts since then that it has skipped, and that would have failed.
    skipped: u32,
    /// Set until an instance has started.
    attempts: Option<Attempts<'a>>,
}

/// The entity's `memory` is charged until its task ends.
pub(super) fn spawn(region: &Region, kind: Arc<Kind>, slot: Arc<Slot>, memory: Charge) {
    region.node.application.spawn(task(region.arc(), kind, slot, memory));
}

/// The size of an entity's task, without its instance and without what tokio adds.
pub(super) fn task_bytes() -> usize {
    fn size_of_result<A, B, C, D, R>(_: fn(A, B, C, D) -> R) -> usize {
        size_of::<R>()
    }
    size_of_result(task)
}

fn task(
    region: Arc<Region>,
    kind: Arc<Kind>,
    slot: Arc<Slot>,
    memory: Charge,
) -> impl Future<Output = ()> {
    let path = Arc::clone(&slot.path);
    let (name, key) = naming::split(&path).unwrap_or_default();
    let span = unfiltered_span!(parent: None, "entity", kind = name, key);
    let shared = Arc::clone(&region);
    let task = async move {
        let _memory = memory;
        let _is_actor = shared.node.actor_tasks.add_caller();
        let is_wanted = kind.singleton.is_some();
        let mut life = Life {
            region: &shared,
            kind: &kind,
            slot: &slot,
            is_wanted,
            failures: 0,
            skipped: 0,
            attempts: None,
        };
        while let Some(fence) = shared.host.admit(&slot, life.is_wanted).await {
            let began = Instant::now();
            if let Err(failure) = life.run_instance(fence, began).await {
                // Boxed, because few entities need the memory for these waits.
                Box::pin(life.back_off(failure, began.elapsed())).await;
            }
        }
    };
    Caller::scope(region, path, task).instrument(span)
}

impl Life<'_> {
    async fn run_instance(&mut self, fence: u64, began: Instant) -> Result<(), NotStarted> {
        let Self { region, slot, .. } = *self;
        let host = &region.host;
        let first_later_arrival = host.next_arrival();
        let started = self.start(fence, began).await;
        Caller::end_step();
        let end = match started {
            Ok(Some(serving)) => self.serve(serving).await,
            Ok(None) => End::Aborted,
            Err(failure) => {
                slot.counters.failed_starts.add(1);
                self.end_triggers();
                host.on_stopped(region, slot, true);
                return Err(failure);
            }
        };
        self.end_triggers();
        host.residents.on_stopped(slot, fence);
        let has_failed = matches!(end, End::Panicked { .. } | End::Quit);
        let order = host.on_stopped(region, slot, has_failed);
        self.is_wanted =
            self.kind.singleton.is_some() && (has_failed || order != Some(Order::Stop));
        // An instance may ask to be kept alive after it was told to stop. And one that panics may have stored just before that it must run.
        let has_panicked = matches!(end, End::Panicked { .. });
        if (slot.is_kept_alive() && (has_failed || order != Some(Order::Stop)))
            || (has_panicked && self.kind.lister.is_some())
        {
            slot.want();
        }
        match end {
            End::Quit => {
                return Err(NotStarted::failed("it has stopped itself before its first message"));
            }
            // The messages that were there before this instance come to an end.
            End::Panicked { has_served } if !slot.has_arrival_before(first_later_arrival) => {
                Box::pin(sleep_until(began + if has_served { MIN_USEFUL_LIFE } else { MIN_LIFE }))
                    .await;
            }
            _ => {}
        }
        self.failures = 0;
        self.skipped = 0;
        Ok(())
    }

    fn end_triggers(&self) {
        // A message's destructor may panic, which must not end the key's task.
        let _ = catch_unwind(AssertUnwindSafe(|| self.slot.triggers.close()));
    }

    /// `None` if the instance is aborted meanwhile.
    async fn start(&mut self, fence: u64, began: Instant) -> Result<Option<Serving>, NotStarted> {
        let Self { region, kind, slot, .. } = *self;
        let mut attempts = self.attempts.take().unwrap_or_else(|| kind.retries.begin());
        Caller::begin_start();
        // It owns the application's future, whose destructor may panic too.
        let attempt = async {
            let start = pin!((kind.start)(Arc::clone(region), Arc::clone(slot), fence));
            tokio::select! {
                biased;
                () = slot.aborted() => Ok(None),
                started = region.host.hook_timer.run(kind.hook_timeout, start) => match started {
                    Some(started) => started.map(Some).map_err(|error| NotStarted::failed(&error)),
                    None => {
                        region.host.interruptions.note(slot.kind_name(), Interruption::StartTimedOut);
                        Err(NotStarted::timed_out(kind.hook_timeout))
                    }
                },
            }
        };
        let failure = match AssertUnwindSafe(attempt).catch_unwind().await {
            Ok(Ok(None)) => return Ok(None),
            Ok(Ok(serving)) => {
                attempts.on_success(began.elapsed());
                return Ok(serving);
            }
            Ok(Err(failure)) => failure,
            Err(panic) => NotStarted::failed(&format!("it has panicked: {}", text_of(&*panic))),
        };
        attempts.on_failure(began.elapsed());
        self.attempts = Some(attempts);
        Err(failure)
    }

    async fn serve(&self, serving: Serving) -> End {
        let Self { region, slot, .. } = *self;
        let unfinished = &region.node.unfinished_entities;
        unfinished.fetch_add(1, Ordering::Relaxed);
        slot.counters.starts.add(1);
        slot.note_started();
        let aborted = async {
            slot.aborted().await;
            Caller::explain_stop("its member has lost its lease or has shut down");
        };
        let instance = async {
            tokio::select! {
                biased;
                () = aborted => End::Aborted,
                end = serving => end,
            }
        };
        let end = AssertUnwindSafe(instance).catch_unwind().await;
        let end = end.unwrap_or(End::Interrupted(Interruption::PostStopPanicked));
        Caller::end_step();
        if let End::Interrupted(cause) = end {
            region.host.interruptions.note(slot.kind_name(), cause);
        }
        let is_cut_short = matches!(end, End::Interrupted(_) | End::Aborted);
        if !is_cut_short || !region.host.is_ending(region) {
            unfinished.fetch_sub(1, Ordering::Relaxed);
        }
        end
    }

    /// Waits until the next attempt to start is due. The last one `took` this time.
    async fn back_off(&mut self, failure: NotStarted, took: Duration) {
        let Self { region, kind, slot, .. } = *self;
        let NotStarted { error, weight } = failure;
        if region.node.may_log(std::time::Instant::now()) {
            tracing::warn!(entity = ?slot.path, %error, "an entity cannot start");
        }
        let report_if_due = |failures: u32| {
            if failures >= MAX_FAILURES {
                send_back(region, &slot.path, slot.take_all(), Some(Return::StartFailed(&error)));
                // The key may be gone from the store, so only a new list keeps it starting.
                if let Some(lister) = kind.lister.as_ref().filter(|_| slot.unwant()) {
                    lister.failed.notify_one();
                }
            }
        };
        let pause_after = |failures: u32| {
            let mean = MAX_BACKOFF.min(doubled(MIN_BACKOFF, failures - 1));
            jittered(mean * 4 / 3, &mut region.node.random())
        };
        self.failures = MAX_COUNTED.min(self.failures + weight);
        report_if_due(self.failures + self.skipped);
        let _ = timeout(pause_after(self.failures), slot.drained()).await;
        let Self { failures, skipped, attempts: Some(attempts), .. } = self else { return };
        // While no key starts, this one's attempts would fail too. Its senders learn that as soon as without the wait for a turn.
        let skip_attempts = async {
            loop {
                let successes = kind.retries.successes();
                sleep(took).await;
                if kind.retries.successes() == successes {
                    *skipped = MAX_COUNTED.min(*skipped + weight);
                    report_if_due(*failures + *skipped);
                }
                sleep(pause_after(*failures + *skipped)).await;
            }
        };
        tokio::select! {
            biased;
            () = slot.needs_no_turn() => {}
            () = attempts.wait_for_turn() => {}
            () = skip_attempts => {}
        }
    }
}
