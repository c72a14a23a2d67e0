//! Counts and checks what this node receives.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use anyhow::{Result, bail};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::network::MAX_HOSTS;

/// By sender. A process is one node, and only its worker writes.
static FLOWS: [Flow; MAX_HOSTS as usize] = [const { Flow::new() }; MAX_HOSTS as usize];
static FAILURE: OnceLock<String> = OnceLock::new();

struct Flow {
    tells: AtomicU64,
    bytes: AtomicU64,
    /// When each message was sent and received.
    gossip: Mutex<Vec<Range<Duration>>>,
}

impl Flow {
    const fn new() -> Self {
        Self { tells: AtomicU64::new(0), bytes: AtomicU64::new(0), gossip: Mutex::new(Vec::new()) }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) at: Duration,
    /// User and system time of all threads.
    pub(crate) cpu: Duration,
    /// Received payload, by sender.
    pub(crate) bytes: Vec<u64>,
}

/// Fails if anything has gone wrong on this node.
pub(crate) fn snapshot() -> Result<Snapshot> {
    if let Some(failure) = FAILURE.get() {
        bail!("{failure}");
    }
    let bytes = FLOWS.iter().map(|flow| flow.bytes.load(Relaxed)).collect();
    Ok(Snapshot { at: now(), cpu: clock_gettime(ClockId::ProcessCPUTime).try_into()?, bytes })
}

/// A clock that all processes share.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

pub(crate) fn fail(why: String) {
    let _ = FAILURE.set(why);
}

/// Spawns a task whose error fails the round.
pub(crate) fn spawn(task: impl Future<Output = Result<()>> + Send + 'static) {
    tokio::spawn(async { task.await.unwrap_or_else(|error| fail(format!("{error:#}"))) });
}

pub(crate) fn record_tell(payload: &[u8]) {
    let stamp = payload.first_chunk().map_or(u64::MAX, |stamp| u64::from_le_bytes(*stamp));
    record_message(stamp, payload.len());
}

pub(crate) fn record_message(stamp: u64, bytes: usize) {
    let (sender, sequence) = (stamp >> 56, stamp << 8 >> 8);
    match FLOWS.get(sender as usize) {
        Some(flow) if flow.tells.load(Relaxed) == sequence => {
            flow.tells.store(sequence + 1, Relaxed);
            flow.bytes.store(flow.bytes.load(Relaxed) + bytes as u64, Relaxed);
        }
        _ => fail(format!("tell {sequence} of sender {sender} is out of sequence")),
    }
}

pub(crate) fn record_stream(bytes: usize) {
    FLOWS[0].bytes.fetch_add(bytes as u64, Relaxed);
}

pub(crate) fn record_gossip(sender: u8, sent: Duration) {
    FLOWS[usize::from(sender)].gossip.lock().unwrap().push(sent..now());
}

/// In milliseconds. Waits for a later message of each sender, so that the slowest ones count too.
pub(crate) async fn gossip_delays(senders: usize, sent: Range<Duration>) -> Vec<f64> {
    let mut delays = Vec::new();
    for flow in &FLOWS[..senders] {
        while flow.gossip.lock().unwrap().last().is_none_or(|last| last.start < sent.end) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let gossip = flow.gossip.lock().unwrap();
        let trips = gossip.iter().filter(|trip| sent.contains(&trip.start));
        delays.extend(trips.map(|trip| (trip.end - trip.start).as_secs_f64() * 1e3));
    }
    delays
}
