//! Starts threads and runs tasks so that a refused thread or a panic becomes an error. Also computes
//! deadlines, and notices when the process stood still.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop;
use tokio::time::{Instant, sleep, sleep_until};

use crate::util::sync::Mutex;

/// Starts a thread for work that may block. tokio's `spawn_blocking` does not suit: it panics if the system
/// refuses a thread, and user code may occupy all of tokio's blocking threads.
pub(crate) fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    #[cfg(test)]
    tests::refuse()?;
    thread::Builder::new().name(name.into()).spawn(work).map(drop)
}

/// Returns an error if the system refuses so many new threads at a time. The threads have ended when this returns.
pub(crate) fn check_threads(number: usize) -> io::Result<()> {
    let gate = Mutex::new(());
    thread::scope(|scope| {
        let closed = gate.lock();
        let start = |_| {
            #[cfg(test)]
            tests::refuse()?;
            thread::Builder::new().spawn_scoped(scope, || drop(gate.lock()))
        };
        let started: io::Result<Vec<_>> = (0..number).map(start).collect();
        drop(closed);
        started?.into_iter().for_each(|thread| drop(thread.join()));
        Ok(())
    })
}

/// Runs `work` on a thread of its own, and returns its result. Cancel-safe: the thread goes on by itself.
pub(crate) async fn on_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    start_thread(name, move || drop(done.send(work())))?;
    result.await.map_err(|_| io::Error::other("the thread panicked"))
}

/// Runs the application's `work` soon, for a caller that may hold a lock of ours or of quinn. The work may take a lock of the
/// application, whose holder may be waiting for ours.
pub(crate) fn run_unlocked(runtime: &Handle, work: impl FnOnce() + Send + 'static) {
    // A runtime that has shut down drops a new task in place.
    let unstarted = DropGuard::new(work, |work| drop(start_thread("cluster-quic-release", work)));
    runtime.spawn(async move { DropGuard::dismiss(unstarted)() });
}

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Runs the future that `start` makes. Returns `None` if either panics.
pub(crate) async fn catch_panic<F: Future>(start: impl FnOnce() -> F) -> Option<F::Output> {
    let mut work = pin!(catch_unwind(AssertUnwindSafe(start)).ok()?);
    poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx)));
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    })
    .await
}

/// Returns the moment `time` from now, or one in 30 years if an `Instant` cannot hold it.
pub(crate) fn after(time: Duration) -> Instant {
    const FAR: Duration = Duration::from_hours(30 * 365 * 24);
    let now = Instant::now();
    now.checked_add(time).unwrap_or(now + FAR)
}

pub(crate) fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}

/// Runs `work`, but not beyond the deadline if there is one. Work that is done at once needs no timer.
///
/// It takes a reference, because an `async fn` holds a future that it is given twice.
pub(crate) async fn until<F: Future>(
    deadline: Option<Instant>,
    mut work: Pin<&mut F>,
) -> Option<F::Output> {
    let mut timer = pin!(None);
    poll_fn(|cx| {
        if let Poll::Ready(done) = work.as_mut().poll(cx) {
            return Poll::Ready(Some(done));
        }
        if timer.is_none() {
            // The work may use up the task's budget each time.
            timer.set(deadline.map(|deadline| coop::unconstrained(sleep_until(deadline))));
        }
        timer.as_mut().as_pin_mut().map_or(Poll::Pending, |timer| timer.poll(cx).map(|()| None))
    })
    .await
}

/// Notices that this process stood still, because it was stopped or its machine was. What peers did not do meanwhile says
/// nothing about them.
#[derive(Debug)]
pub(crate) struct Pulse(Instant);

/// A shorter delay is one that a busy machine causes.
const STANDSTILL: Duration = Duration::from_secs(1);

impl Pulse {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// Call this every `period`. Returns how long the process stood still since the last call.
    pub(crate) fn beat(&mut self, period: Duration) -> Duration {
        let now = Instant::now();
        let late = now.duration_since(std::mem::replace(&mut self.0, now)).saturating_sub(period);
        if late > STANDSTILL { late } else { Duration::ZERO }
    }
}

/// Waits until `progress` has stayed the same for a whole `period`.
pub(crate) async fn standstill<T: PartialEq>(period: Duration, progress: impl Fn() -> T) {
    loop {
        let before = progress();
        sleep(period).await;
        if progress() == before {
            return;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::errors::BindError;
    use crate::{ClusterTransport, Config, DevCa, Runtime};

    thread_local! {
        /// How many more times the current thread is refused a new thread.
        pub(crate) static REFUSED: Cell<u32> = const { Cell::new(0) };
    }

    pub(super) fn refuse() -> io::Result<()> {
        match REFUSED.get().checked_sub(1) {
            Some(left) => {
                REFUSED.set(left);
                Err(io::ErrorKind::WouldBlock.into())
            }
            None => Ok(()),
        }
    }

    #[test]
    fn a_runtime_whose_thread_is_refused_is_not_started() {
        let config = Config::builder("sys").runtime(Runtime::Dedicated { threads: 2 });
        let identity = DevCa::new("refused").unwrap().identity(&["127.0.0.1"]).unwrap();
        let bind = || ClusterTransport::bind(config.clone().build().unwrap(), &identity);
        REFUSED.set(1);
        assert!(matches!(bind(), Err(BindError::Runtime(_))));
        assert!(bind().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pulse_notices_when_the_process_stood_still() {
        let (mut pulse, second) = (Pulse::new(), Duration::from_secs(1));
        let mut after = async |time| {
            tokio::time::advance(time).await;
            pulse.beat(second)
        };
        assert_eq!(after(second).await, Duration::ZERO);
        assert_eq!(after(second * 2).await, Duration::ZERO, "a busy machine");
        assert_eq!(after(second * 60).await, second * 59);
        assert_eq!(after(second).await, Duration::ZERO);
    }

    #[tokio::test]
    async fn a_refused_thread_and_a_panic_are_reported() {
        REFUSED.set(1);
        assert_eq!(on_thread("a", || 1).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(on_thread("b", || 1).await.unwrap(), 1);
        assert!(on_thread("c", || panic!("on purpose")).await.is_err());
        assert_eq!(catch_panic(|| async { 1 }).await, Some(1));
        assert!(catch_panic(|| async { panic!("on purpose") }).await.is_none());
    }
}
