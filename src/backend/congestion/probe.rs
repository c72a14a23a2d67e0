//! Probes the bottleneck: how fast is it, and does a queue stand there?
//!
//! A probe halves the rate for a moment, and then sends about what it has saved as a packet train.
//!
//! ```text
//!  delay with a queue   ‾‾‾╲  │‾‾‾        without one        │╲
//!                           ╲_│                         _____│ ╲__
//! ```
//!
//! The train stays together in a shared queue, and leaves it at the link's full rate. The dip before it lowers the delay only if
//! that is a queue, and not a longer route or jitter.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::measurement::{Mark, Sample};

/// A train has what the flow sends in this time, but at least so many bytes.
const TRAIN_TIME: f64 = 0.004;
const MIN_TRAIN: f64 = 5_000.0;
/// Within a competing flow's queue, a train delays nobody. There it may have this time, so that it outlasts a busy peer's time slice.
const LONG_TRAIN_TIME: f64 = 0.012;

/// A slower flow does not probe, because its dip would last too long.
pub(super) const MIN_RATE: f64 = 50_000.0;

/// An estimate needs several probes, because a stall of either process spoils single ones.
const MIN_PROBES: usize = 4;
const SETTLED_PROBES: usize = 12;
const MAX_PROBES: usize = 24;
/// An estimate without a newer probe than this is forgotten.
const EXPIRY: Duration = Duration::from_secs(20);
/// Beyond those of a settled estimate, older probes are forgotten.
const MAX_AGE: Duration = Duration::from_secs(3);
/// Beyond half of those, so are trains that are this much shorter than the newest, and less precise.
const MUCH_SHORTER: f64 = 0.4;

/// A peer reads packets in batches, so a train that takes less than this time may seem to take none. The estimate of a faster link
/// grows with the flow's rate, which makes the trains longer.
const RESOLUTION: f64 = 0.00025;

/// A queue stands if dips take at least this part of what trains add. Jitter too falls a little with the rate.
const MIN_FALL: f64 = 0.33;

#[derive(Debug, Clone, Copy)]
pub(super) struct Bottleneck {
    /// In bytes per second. At most what the trains can [resolve](RESOLUTION).
    pub(super) capacity: f64,
    /// Noise hides the fall if the flow's share is small.
    pub(super) has_queue: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Prober {
    phase: Phase,
    /// Where the last train began, in bytes of the flow.
    last_train: u64,
    in_flight: VecDeque<Probe>,
    /// How many probes in a row have measured nothing.
    failures: usize,
    /// The newest is the first.
    responses: VecDeque<Response>,
    pub(super) bottleneck: Option<Bottleneck>,
}

/// A train has a timestamp at each end, in a packet that leaves alone. That is a later send than the one that makes it due.
#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    #[default]
    Idle,
    Dip {
        until: Instant,
        len: u64,
    },
    Head {
        due: Instant,
        len: u64,
    },
    Train {
        end: u64,
    },
    Tail {
        due: Instant,
    },
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    /// Where the dip and the train begin, in bytes of the flow.
    dip: u64,
    train: Option<u64>,
    delay_before: Option<f64>,
}

/// How the delay has changed, in seconds for each byte of the train.
#[derive(Debug, Clone, Copy)]
struct Response {
    fall: f64,
    rise: f64,
    at: Instant,
    bytes: f64,
}

impl Prober {
    /// Begins a probe if one is due. Returns until when to halve the `rate`. `queue` is that of a competing flow.
    pub(super) fn begin(
        &mut self,
        next: Mark,
        rate: f64,
        may_be_rare: bool,
        queue: f64,
    ) -> Option<Instant> {
        let short = (rate * TRAIN_TIME).max(MIN_TRAIN);
        // The long trains of many slow flows would keep a queue of their own.
        let is_fast = short > 2.0 * MIN_TRAIN;
        let len = if is_fast { rate * queue.clamp(TRAIN_TIME, LONG_TRAIN_TIME) } else { short };
        let distance = match (self.responses.len(), may_be_rare) {
            (..MIN_PROBES, _) if self.failures < MIN_PROBES => 3.0 * len,
            (SETTLED_PROBES.., true) => 500.0 * short,
            _ => (16.0 * short).max(8.0 * len),
        };
        let is_due = (next.bytes - self.last_train) as f64 >= distance;
        if !is_due || rate < MIN_RATE || !matches!(self.phase, Phase::Idle) {
            return None;
        }
        let until = next.at + Duration::from_secs_f64(2.0 * len / rate);
        self.phase = Phase::Dip { until, len: len as u64 };
        self.in_flight.push_back(Probe { dip: next.bytes, train: None, delay_before: None });
        Some(until)
    }

    /// The bytes that may leave without regard to the pacer, beyond one packet.
    pub(super) fn allowance(&self, next: Mark) -> Option<u64> {
        match self.phase {
            Phase::Train { end } => Some(end.saturating_sub(next.bytes)),
            Phase::Head { due, .. } | Phase::Tail { due } if next.at > due => Some(0),
            _ => None,
        }
    }

    /// The flow has sent all before `next`. Returns whether a timestamp is due.
    pub(super) fn on_sent(&mut self, next: Mark) -> bool {
        self.phase = match self.phase {
            Phase::Dip { until, len } if next.at >= until => Phase::Head { due: next.at, len },
            Phase::Head { due, len } if next.at > due => {
                if let Some(probe) = self.in_flight.back_mut() {
                    probe.train = Some(next.bytes);
                }
                self.last_train = next.bytes;
                Phase::Train { end: next.bytes + len }
            }
            Phase::Train { end } if next.bytes >= end => Phase::Tail { due: next.at },
            Phase::Tail { due } if next.at > due => Phase::Idle,
            _ => return false,
        };
        matches!(self.phase, Phase::Head { .. } | Phase::Tail { .. })
    }

    /// Whether `sample` is the first since a train.
    pub(super) fn ends_train(&self, sample: Sample) -> bool {
        self.in_flight
            .front()
            .and_then(|probe| probe.train)
            .is_some_and(|at| at < sample.sent.bytes)
    }

    /// The packet `sample` has followed `last`, at `rate`.
    pub(super) fn on_sample(&mut self, last: Sample, sample: Sample, rate: f64) {
        if self.responses.front().is_some_and(|r| sample.sent.at.duration_since(r.at) > EXPIRY) {
            (self.responses, self.bottleneck) = Default::default();
        }
        while let Some(probe) = self.in_flight.front_mut().filter(|p| p.dip < sample.sent.bytes) {
            let before = *probe.delay_before.get_or_insert(last.delay);
            if !self.ends_train(sample) {
                return;
            }
            self.in_flight.pop_front();
            let bytes = sample.sent.bytes_since(last.sent);
            // What the flow sends at its usual rate adds nothing to the queue.
            let surplus = bytes - rate * sample.sent.seconds_since(last.sent);
            // There is little if the sender has stalled or run out of data, or if a timestamp is lost.
            self.failures = if surplus > bytes / 2.0 { 0 } else { self.failures.saturating_add(1) };
            if self.failures == 0 {
                let [fall, rise] =
                    [before, sample.delay].map(|delay| (delay - last.delay) / surplus);
                self.add(Response { fall, rise, bytes, at: sample.sent.at });
            }
        }
    }

    fn add(&mut self, response: Response) {
        self.responses.truncate(MAX_PROBES - 1);
        self.responses.push_front(response);
        while let Some(oldest) = self.responses.back() {
            let is_old = response.at.duration_since(oldest.at) > MAX_AGE;
            let is_short = oldest.bytes < MUCH_SHORTER * response.bytes;
            let count = self.responses.len();
            if !(is_old && count > SETTLED_PROBES || is_short && count > SETTLED_PROBES / 2) {
                break;
            }
            self.responses.pop_back();
        }
        if self.responses.len() >= MIN_PROBES {
            let [fall, rise] = [self.typical(|r| r.fall), self.typical(|r| r.rise)];
            let capacity = 1.0 / rise.max(RESOLUTION / self.typical(|r| r.bytes));
            self.bottleneck = Some(Bottleneck { capacity, has_queue: fall > MIN_FALL * rise });
        }
    }

    /// The interquartile mean. A median would be biased if the peer runs only at the scheduler's ticks.
    fn typical(&self, value: fn(&Response) -> f64) -> f64 {
        let mut values: Vec<_> = self.responses.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        let middle = &values[values.len() / 4..values.len() - values.len() / 4];
        middle.iter().sum::<f64>() / middle.len() as f64
    }
}
