//! A thread that runs the transport's vital tasks while their runtime is late.
//!
//! tokio interrupts no task, and an actor handles up to 128 messages in one poll. While handlers compute on all worker threads,
//! nothing reads the sockets or fires the timers, and peers would take the node for dead. Running the transport on a thread of its own
//! cures that, but each message then crosses threads twice.
//!
//! So the tasks that keep a connection and its gossip alive are [covered](cover): both their runtime and the standby thread may poll
//! them. The thread steps in for two reasons, and otherwise does nothing:
//!
//! * **A covered task has been woken, and nobody polls it.** It waits behind many ready tasks. Or it is in the LIFO slot of a worker that
//!   computes, from which tokio lets no other worker steal. The thread samples the woken tasks. If two samples find the same one, and its
//!   `patience` is over, it polls them all, and those that they wake.
//! * **tokio's drivers are late,** so that no timer or packet wakes a task. A task on the runtime beats regularly to show that. When a beat is
//!   overdue, the thread becomes *active* for a while, and takes the place of the drivers. For that, a covered task has to use the timers of
//!   [`time`], and to try its socket whenever [`should_try_socket`] says so.

mod patience;
mod task;
#[cfg(test)]
mod tests;
pub(crate) mod time;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tracing::dispatcher::{self, WeakDispatch};
use tracing::subscriber::NoSubscriber;

use super::lists::push_pruning;
use super::sync::Mutex;
use super::tasks::start_thread;
use patience::Patience;
use task::{Covered, Sample, Task};

const BEAT_INTERVAL: Duration = Duration::from_millis(50);

/// A beat is overdue after so much more time.
const TOLERANCE: Duration = Duration::from_millis(25);

/// How long the thread stays active after an overdue beat, because a runtime that was late is likely to be late again. Meanwhile it
/// competes with the runtime for tasks, which adds about a quarter to a call's round trip.
const ACTIVE_FOR: Duration = Duration::from_millis(250);

/// How often the active thread looks for packets and for tasks that are due. That is the resolution of tokio's timers.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The time between two samples while tasks wait. A task may wait for up to twice as long. Otherwise there is one sample for each beat.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

/// For how long the thread samples that often after a task has waited too long, because a backlog of ready tasks tends to recur.
const ALERT_FOR: Duration = Duration::from_secs(1);

/// Each runtime has at most one, which all its nodes share.
static STANDBYS: Mutex<Vec<Weak<Standby>>> = Mutex::new(Vec::new());

/// The covered tasks keep it alive.
pub(crate) struct Standby {
    runtime: Handle,
    is_active: AtomicBool,
    tasks: Mutex<Vec<Weak<Task>>>,
    /// The tasks that were woken since the last sample, or were still waiting then. The runtime may have polled them since.
    woken: Mutex<VecDeque<Weak<Task>>>,
    last_beat: Arc<Mutex<Beat>>,
    /// When each task has to be polled, while the thread is active. The second part of a key is the task's address.
    due: Mutex<BTreeMap<(Instant, usize), Weak<Task>>>,
    beating: AbortHandle,
    /// Dropping it ends the thread.
    _running: mpsc::Sender<()>,
}

/// The last sign of the runtime.
struct Beat {
    /// By the system's clock, because a test may pause the runtime's.
    at: std::time::Instant,
    /// It may be set for the runtime's threads only.
    subscriber: Option<WeakDispatch>,
}

/// Lets the standby of `runtime` poll `task` too, if there is one. Spawn the result on that runtime.
pub(crate) fn cover_on<F: Future<Output = ()> + Send + 'static>(
    runtime: &Handle,
    task: F,
) -> Covered {
    let standby = find(&STANDBYS.lock(), runtime);
    Covered::new(Box::pin(task), standby)
}

/// Like [`cover_on`], for the current runtime.
pub(crate) fn cover<F: Future<Output = ()> + Send + 'static>(task: F) -> Covered {
    cover_on(&Handle::current(), task)
}

/// For a covered task whose socket tokio does not report ready: whether it has to try the socket all the same. It is then polled again soon.
pub(crate) fn should_try_socket() -> bool {
    let is_late = task::is_late();
    if is_late {
        task::poll_again_by(Instant::now() + POLL_INTERVAL);
    }
    is_late
}

fn find(standbys: &[Weak<Standby>], runtime: &Handle) -> Option<Arc<Standby>> {
    standbys.iter().filter_map(Weak::upgrade).find(|standby| standby.runtime.id() == runtime.id())
}

impl Standby {
    /// Starts the standby of `runtime`, unless it has one.
    pub(crate) fn of(runtime: &Handle) -> io::Result<Arc<Self>> {
        let mut standbys = STANDBYS.lock();
        if let Some(standby) = find(&standbys, runtime) {
            return Ok(standby);
        }
        let last_beat = Arc::new(Mutex::new(Beat::now()));
        let (running, ended) = mpsc::channel();
        let standby = Arc::new(Self {
            runtime: runtime.clone(),
            is_active: AtomicBool::new(false),
            tasks: Mutex::default(),
            woken: Mutex::default(),
            last_beat: Arc::clone(&last_beat),
            due: Mutex::default(),
            beating: runtime.spawn(beat(last_beat)).abort_handle(),
            _running: running,
        });
        let weak = Arc::downgrade(&standby);
        start_thread("cluster-quic-standby", move || stand_by(&weak, &ended))?;
        push_pruning(&mut standbys, Arc::downgrade(&standby), |other| other.strong_count() > 0);
        Ok(standby)
    }

    fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    fn set_active(&self, is_active: bool) {
        if self.is_active.swap(is_active, Ordering::SeqCst) == is_active {
            return;
        }
        let tasks = Vec::from_iter(self.tasks.lock().iter().filter_map(Weak::upgrade));
        // Only a poll shows which timers and sockets a task waits for.
        let due = is_active.then(Instant::now);
        tasks.iter().for_each(|task| task.set_due(due));
    }

    /// Returns the worst state that a woken task is in, and forgets the tasks that the runtime has polled.
    fn sample(&self) -> Sample {
        // Each wake-up takes this lock, so it is not held while the tasks are visited.
        let mut tasks = std::mem::take(&mut *self.woken.lock());
        let mut worst = Sample::Polled;
        tasks.retain(|task| {
            let sample = task.upgrade().map_or(Sample::Polled, |task| task.sample());
            worst = worst.max(sample);
            sample != Sample::Polled
        });
        self.woken.lock().append(&mut tasks);
        worst
    }

    /// Also polls the tasks that these wake, but stops after a while, so that the thread looks at the beat again.
    fn poll_woken_tasks(&self) {
        let end = std::time::Instant::now() + BEAT_INTERVAL;
        let mut locked = Vec::new();
        while std::time::Instant::now() < end
            && let Some(task) = self.next_woken()
        {
            if !task.poll_on_standby() {
                locked.push(task);
            }
        }
        locked.iter().for_each(Task::note_wake_up);
    }

    fn next_woken(&self) -> Option<Arc<Task>> {
        // Timers go first, because a flood of packets never lets the other queue run empty.
        while let Some(task) = self.next_due() {
            task.note_wake_up();
        }
        loop {
            let task = self.woken.lock().pop_front()?;
            if let Some(task) = task.upgrade()
                && task.dequeue()
            {
                return Some(task);
            }
        }
    }

    fn next_due(&self) -> Option<Arc<Task>> {
        let now = Instant::now();
        let mut due = self.due.lock();
        due.extract_if(..=(now, usize::MAX), |_, _| true).find_map(|(_, task)| task.upgrade())
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.beating.abort();
    }
}

impl Beat {
    fn now() -> Self {
        // Setting none would stop `tracing` from passing its events to `log`.
        let subscriber =
            dispatcher::get_default(|it| (!it.is::<NoSubscriber>()).then(|| it.downgrade()));
        Self { at: std::time::Instant::now(), subscriber }
    }
}

async fn beat(last: Arc<Mutex<Beat>>) {
    loop {
        *last.lock() = Beat::now();
        tokio::time::sleep(BEAT_INTERVAL).await;
    }
}

/// The thread.
fn stand_by(standby: &Weak<Standby>, ended: &mpsc::Receiver<()>) {
    let mut active_until = std::time::Instant::now();
    let mut alert_until = active_until;
    let mut pause = BEAT_INTERVAL;
    let mut patience = Patience::default();
    while ended.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout) {
        let Some(standby) = standby.upgrade().filter(|it| !it.beating.is_finished()) else {
            return;
        };
        let beat = standby.last_beat.lock();
        let overdue_at = beat.at + BEAT_INTERVAL + TOLERANCE;
        let subscriber = beat.subscriber.as_ref().and_then(WeakDispatch::upgrade);
        drop(beat);

        let now = std::time::Instant::now();
        if now >= overdue_at {
            active_until = now + ACTIVE_FOR;
        }
        let is_active = now < active_until;
        let _runtime = standby.runtime.enter();
        standby.set_active(is_active);

        let sample = patience.judge(standby.sample(), now);
        if sample == Sample::Overdue {
            alert_until = now + ALERT_FOR;
        }
        if is_active || sample == Sample::Overdue {
            let _subscriber = subscriber.as_ref().map(dispatcher::set_default);
            standby.poll_woken_tasks();
        }
        pause = if is_active {
            POLL_INTERVAL
        } else if sample == Sample::Waiting || now < alert_until {
            SAMPLE_INTERVAL
        } else {
            overdue_at - now
        };
    }
}
