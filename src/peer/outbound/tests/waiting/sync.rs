//! The parts of `Mutex`, and of tokio's `Semaphore` and `Notify`, that lanes use, on top of shuttle's scheduler.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

pub(super) use shuttle::future::batch_semaphore::AcquireError;
use shuttle::future::batch_semaphore::{BatchSemaphore, Fairness, TryAcquireError};
pub(super) use shuttle::sync::MutexGuard;

#[derive(Debug)]
pub(super) struct Mutex<T>(shuttle::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(super) fn new(value: T) -> Self {
        Self(shuttle::sync::Mutex::new(value))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap()
    }
}

#[derive(Debug)]
pub(super) struct Semaphore(BatchSemaphore);

#[derive(Debug)]
pub(super) struct SemaphorePermit<'a>(&'a Semaphore, usize);

impl Semaphore {
    pub(super) const MAX_PERMITS: usize = tokio::sync::Semaphore::MAX_PERMITS;

    pub(super) fn new(permits: usize) -> Self {
        Self(BatchSemaphore::new(permits, Fairness::StrictlyFair))
    }

    pub(super) fn available_permits(&self) -> usize {
        self.0.available_permits()
    }

    pub(super) fn add_permits(&self, permits: usize) {
        self.0.release(permits);
    }

    pub(super) async fn acquire(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.acquire_many(1).await
    }

    pub(super) async fn acquire_many(&self, n: u32) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.0.acquire(n as usize).await?;
        Ok(SemaphorePermit(self, n as usize))
    }

    pub(super) fn try_acquire_many(&self, n: u32) -> Result<SemaphorePermit<'_>, TryAcquireError> {
        self.0.try_acquire(n as usize)?;
        Ok(SemaphorePermit(self, n as usize))
    }
}

impl SemaphorePermit<'_> {
    pub(super) fn forget(mut self) {
        self.1 = 0;
    }
}

impl Drop for SemaphorePermit<'_> {
    fn drop(&mut self) {
        self.0.add_permits(self.1);
    }
}

/// For any number of tasks that `notify_waiters` wakes, or for one that `notify_one` wakes.
#[derive(Debug)]
pub(super) struct Notify(Mutex<Notices>);

#[derive(Debug, Default)]
struct Notices {
    /// Calls of `notify_waiters`.
    calls: u64,
    /// `notify_one` was called, and nobody has seen it yet.
    one: bool,
    wakers: Vec<Waker>,
}

#[derive(Debug)]
pub(super) struct Notified<'a> {
    notify: &'a Notify,
    /// Earlier calls of `notify_waiters`, which do not wake it.
    calls: u64,
}

impl Notify {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Notices::default()))
    }

    pub(super) fn notified(&self) -> Notified<'_> {
        Notified { notify: self, calls: self.0.lock().calls }
    }

    pub(super) fn notify_waiters(&self) {
        self.notify(|notices| notices.calls += 1);
    }

    pub(super) fn notify_one(&self) {
        self.notify(|notices| notices.one = true);
    }

    fn notify(&self, note: impl FnOnce(&mut Notices)) {
        let mut notices = self.0.lock();
        note(&mut notices);
        let wakers = std::mem::take(&mut notices.wakers);
        drop(notices);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Future for Notified<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut notices = self.notify.0.lock();
        if notices.calls > self.calls || std::mem::take(&mut notices.one) {
            return Poll::Ready(());
        }
        notices.wakers.push(context.waker().clone());
        Poll::Pending
    }
}
