//! A thread that competes with a test for one CPU.

use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::thread;

use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;

const THIS_THREAD: Pid = Pid::from_raw(0);

/// Until it is dropped, the current thread shares its CPU with a busy thread. So [`thread::yield_now`] loses a time slice.
pub struct BusyThread {
    former_cpus: CpuSet,
    _stops_on_drop: Sender<()>,
}

impl BusyThread {
    pub fn start() -> Self {
        let former_cpus = sched_getaffinity(THIS_THREAD).unwrap();
        let mut one_cpu = CpuSet::new();
        one_cpu.set(sched_getcpu().unwrap()).unwrap();
        sched_setaffinity(THIS_THREAD, &one_cpu).unwrap();
        let (stop, stopped) = channel();
        // A new thread inherits the affinity.
        thread::spawn(move || while stopped.try_recv() == Err(TryRecvError::Empty) {});
        Self { former_cpus, _stops_on_drop: stop }
    }
}

impl Drop for BusyThread {
    fn drop(&mut self) {
        sched_setaffinity(THIS_THREAD, &self.former_cpus).unwrap();
    }
}
