//! tokio's timers, for tasks that the standby covers. These also fire while the runtime is late.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep};

use super::task::{is_late, poll_again_by};
use crate::util::tasks::after;

/// A tick that is later than this delays the following ones, as in tokio.
const MISSED_TICK: Duration = Duration::from_millis(5);

#[inline]
pub(crate) fn poll_sleep(sleep: Pin<&mut Sleep>, cx: &mut Context<'_>) -> Poll<()> {
    if is_late() {
        if Instant::now() >= sleep.deadline() {
            return Poll::Ready(());
        }
        poll_again_by(sleep.deadline());
    }
    sleep.poll(cx)
}

pub(crate) async fn sleep_until(deadline: Instant) {
    let mut sleep = pin!(tokio::time::sleep_until(deadline));
    poll_fn(|cx| poll_sleep(sleep.as_mut(), cx)).await;
}

pub(crate) fn sleep(time: Duration) -> impl Future<Output = ()> {
    sleep_until(after(time))
}

/// Waits until `moment`, or for ever if there is none.
pub(crate) async fn wait_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

#[derive(Debug)]
pub(crate) struct Elapsed;

pub(crate) fn timeout_at<F: Future>(
    deadline: Instant,
    work: F,
) -> impl Future<Output = Result<F::Output, Elapsed>> {
    // An async block holds several copies of a future that it is given, so nested timeouts would overflow the stack.
    let work = Box::pin(work);
    async move {
        tokio::select! {
            biased;
            output = work => Ok(output),
            // The work may use up the task's budget each time.
            () = unconstrained(sleep_until(deadline)) => Err(Elapsed),
        }
    }
}

pub(crate) fn timeout<F: Future>(
    limit: Duration,
    work: F,
) -> impl Future<Output = Result<F::Output, Elapsed>> {
    timeout_at(after(limit), work)
}

/// Ticks at once, and then once in each period. It does not make up for missed ticks.
pub(crate) struct Interval {
    next: Pin<Box<Sleep>>,
    period: Duration,
}

impl Interval {
    pub(crate) fn new(period: Duration) -> Self {
        Self { next: Box::pin(tokio::time::sleep_until(Instant::now())), period }
    }

    /// Cancel-safe.
    pub(crate) async fn tick(&mut self) {
        poll_fn(|cx| poll_sleep(self.next.as_mut(), cx)).await;
        let (due, now) = (self.next.deadline(), Instant::now());
        let from = if now > due + MISSED_TICK { now } else { due };
        self.next.as_mut().reset(from + self.period);
    }

    /// The next tick is a whole period from now.
    pub(crate) fn reset(&mut self) {
        self.next.as_mut().reset(Instant::now() + self.period);
    }
}
