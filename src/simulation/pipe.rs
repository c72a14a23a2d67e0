//! One direction of a link. Pure: time comes in as an argument, counted from the network's beginning.

use std::sync::Arc;
use std::time::Duration;

use crate::util::random::SplitMix64;

/// The part of a packet beside the UDP payload that a link's rate pays for: IPv4 and UDP headers.
const HEADERS: u64 = 28;

/// What one direction of a link does to packets.
#[derive(Debug, Clone)]
pub struct Pipe {
    /// Bytes per second; `None` is without limit.
    pub rate: Option<f64>,
    /// A measured capacity that takes the place of `rate`.
    pub trace: Option<Trace>,
    /// How long the first bit takes.
    pub delay: Duration,
    /// Bytes that wait for the rate; what comes beyond is dropped.
    pub queue: u64,
    /// The largest UDP payload; larger ones vanish.
    pub mtu: usize,
    /// Chances, from 0 to 1, of each packet to vanish, to arrive twice, to be overtaken (it comes up
    /// to `late` later) and to have a bit flipped.
    pub loss: f64,
    pub duplicate: f64,
    pub reorder: f64,
    pub late: Duration,
    pub corrupt: f64,
    /// How much longer than `delay` each packet takes.
    pub jitter: Jitter,
    /// Whether a packet that jitter delays also delays those behind it.
    pub in_order: bool,
    /// Packets leave together, at moments that are between the two times apart.
    pub bursts: Option<[Duration; 2]>,
    /// The chance of each packet to overtake others, by so much at most.
    pub overtakes: f64,
    pub early: Duration,
    /// A policer drops what is beyond so many bytes per second, and so many bytes at once.
    pub policer: Option<(f64, f64)>,
    /// Nothing passes.
    pub cut: bool,
    /// Bit n: the packet with number n, counted from 0, vanishes.
    pub lose: u64,
    /// Packets that pass before the pipe is cut by itself; `None` is without limit.
    pub carries: Option<u64>,
}

impl Default for Pipe {
    fn default() -> Self {
        Self {
            rate: None,
            trace: None,
            delay: Duration::from_millis(1),
            queue: 4 << 20,
            mtu: 1472,
            loss: 0.0,
            duplicate: 0.0,
            reorder: 0.0,
            late: Duration::from_millis(10),
            corrupt: 0.0,
            jitter: Jitter::None,
            in_order: true,
            bursts: None,
            overtakes: 0.0,
            early: Duration::from_millis(5),
            policer: None,
            cut: false,
            lose: 0,
            carries: None,
        }
    }
}

/// How much longer a packet takes than the propagation delay.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Jitter {
    None,
    /// Up to so much, each packet for itself.
    Uniform(Duration),
    /// Rarely much: a Pareto distribution with this median, cut off at fifty times the median.
    Heavy(Duration),
    /// Up to so much, the same for all packets until it changes, which it does this often.
    Steps(Duration, Duration),
}

impl Jitter {
    /// The longest that a packet is delayed.
    pub fn most(self) -> Duration {
        match self {
            Self::None => Duration::ZERO,
            Self::Uniform(most) | Self::Steps(most, _) => most,
            Self::Heavy(median) => median * 50,
        }
    }
}

/// When a process on a busy host runs: in each time slice by chance.
#[derive(Debug, Clone, Copy)]
pub struct Stalls {
    pub slice: Duration,
    /// Above 0.
    pub runs: f64,
    pub seed: u64,
}

impl Stalls {
    /// When the process runs again, unless it does now.
    pub fn until(self, now: Duration) -> Option<Duration> {
        let first = (now.as_nanos() / self.slice.as_nanos()) as u32;
        let runs = |n: &u32| Random::new(self.seed << 32 | u64::from(*n)).chance() < self.runs;
        (first..).find(runs).filter(|n| *n > first).map(|n| self.slice * n)
    }
}

/// A link's capacity as it was measured: moments at which it carries 1500 bytes, over and over.
#[derive(Debug, Clone)]
pub struct Trace(Arc<[Duration]>);

const OPPORTUNITY: f64 = 1500.0;

impl Trace {
    /// Reads mahimahi's format: a time in milliseconds per line.
    pub fn parse(text: &str) -> Option<Self> {
        let times = text.split_whitespace().map(|line| line.parse().ok());
        let times: Option<Vec<_>> = times.map(|ms| ms.map(Duration::from_millis)).collect();
        times
            .filter(|times| times.last().is_some_and(|last| !last.is_zero()))
            .map(|t| Self(t.into()))
    }

    fn period(&self) -> Duration {
        self.0[self.0.len() - 1]
    }

    /// Bytes that the link can have carried by a time.
    pub fn capacity(&self, time: Duration) -> f64 {
        let period = self.period().as_nanos();
        let within = Duration::from_nanos((time.as_nanos() % period) as u64);
        let moments = self.0.partition_point(|moment| *moment <= within);
        (time.as_nanos() / period * self.0.len() as u128 + moments as u128) as f64 * OPPORTUNITY
    }

    /// When it has carried so many bytes.
    fn carried(&self, bytes: f64) -> Duration {
        let moment = (bytes / OPPORTUNITY).ceil().max(1.0) as usize - 1;
        self.period() * (moment / self.0.len()) as u32 + self.0[moment % self.0.len()]
    }
}

/// What has become of a pipe's packets.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub packets: u64,
    pub bytes: u64,
    /// Beyond the queue.
    pub overflowed: u64,
    /// By chance, by size, or because the pipe was cut.
    pub vanished: u64,
}

/// A pipe of a network; several pairs of sockets may share one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PipeId(pub(super) usize);

pub struct Running {
    pub pipe: Pipe,
    pub counts: Counts,
    busy_until: Duration,
    /// The trace's capacity that is given away, in bytes.
    allotted: f64,
    random: Random,
    /// What came later draws for itself, so that a seed still means what it did.
    shape: Random,
    /// When the last packet in order arrives.
    last: Duration,
    /// When packets leave together next.
    release: Duration,
    /// The jitter of now, and until when.
    step: (Duration, Duration),
    /// What the policer lets pass, and since when.
    tokens: (f64, Duration),
}

/// When a packet arrives, and how.
pub struct Passage {
    pub at: Duration,
    /// The byte in which a bit is flipped.
    pub flipped: Option<usize>,
    pub twice: bool,
}

pub struct Random(SplitMix64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    /// A number from 0 up to 1.
    pub fn chance(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

impl Running {
    pub fn new(pipe: Pipe, seed: u64) -> Self {
        Self {
            pipe,
            counts: Counts::default(),
            busy_until: Duration::ZERO,
            allotted: 0.0,
            random: Random::new(seed),
            shape: Random::new(!seed),
            last: Duration::ZERO,
            release: Duration::ZERO,
            step: (Duration::ZERO, Duration::ZERO),
            tokens: (f64::MAX, Duration::ZERO),
        }
    }

    /// Takes a packet; `None` if it does not arrive.
    pub fn pass(&mut self, now: Duration, len: usize) -> Option<Passage> {
        // As many whatever comes of them, so that one packet's fate does not change the next one's.
        let draws = [(); 6].map(|()| self.random.chance());
        let size = len as u64 + HEADERS;
        let number = self.counts.packets;
        self.counts.packets += 1;
        let pipe = &mut self.pipe;
        let chosen = number < 64 && pipe.lose >> number & 1 == 1;
        let exhausted = pipe.carries == Some(0);
        if pipe.cut || chosen || exhausted || len > pipe.mtu || draws[0] < pipe.loss {
            self.counts.vanished += 1;
            return None;
        }
        if let Some(left) = &mut pipe.carries {
            *left -= 1;
        }
        let Some(through) = self.carry(now, size as f64) else {
            self.counts.overflowed += 1;
            return None;
        };
        self.counts.bytes += size;
        let mut at = self.travel(through);
        let pipe = &self.pipe;
        if draws[1] < pipe.reorder {
            at += pipe.late.mul_f64(draws[2]);
        }
        let flipped = (draws[3] < pipe.corrupt).then_some((draws[4] * size as f64) as usize);
        Some(Passage { at, flipped, twice: draws[5] < pipe.duplicate })
    }

    /// Takes a packet as if the pipe were cut.
    pub(super) fn discard(&mut self, now: Duration, len: usize) {
        let cut = std::mem::replace(&mut self.pipe.cut, true);
        self.pass(now, len);
        self.pipe.cut = cut;
    }

    /// When the last bit has left; `None` if there is no room.
    fn carry(&mut self, now: Duration, size: f64) -> Option<Duration> {
        let pipe = &self.pipe;
        if let Some((rate, burst)) = pipe.policer {
            let (tokens, since) = self.tokens;
            let tokens = (tokens + rate * (now - since).as_secs_f64()).min(burst);
            self.tokens = (tokens, now);
            if tokens < size {
                return None;
            }
            self.tokens.0 -= size;
        }
        if let Some(trace) = &pipe.trace {
            let passed = trace.capacity(now);
            let waiting = (self.allotted - passed).max(0.0);
            if waiting + size > pipe.queue as f64 {
                return None;
            }
            self.allotted = passed + waiting + size;
            return Some(trace.carried(self.allotted).max(now));
        }
        let Some(rate) = pipe.rate else { return Some(now) };
        let waiting = self.busy_until.saturating_sub(now).as_secs_f64() * rate;
        if waiting + size > pipe.queue as f64 {
            return None;
        }
        self.busy_until = self.busy_until.max(now) + Duration::from_secs_f64(size / rate);
        Some(self.busy_until)
    }

    /// When a packet arrives that leaves now.
    fn travel(&mut self, leaves: Duration) -> Duration {
        let pipe = &self.pipe;
        let draws = [(); 3].map(|()| self.shape.chance());
        let mut at = leaves + pipe.delay;
        at += match pipe.jitter {
            Jitter::None => Duration::ZERO,
            Jitter::Uniform(most) => most.mul_f64(draws[0]),
            Jitter::Heavy(median) => median.mul_f64((0.5 / (1.0 - draws[0])).min(50.0)),
            Jitter::Steps(most, every) => {
                if leaves >= self.step.1 {
                    self.step = (most.mul_f64(draws[0]), leaves + every);
                }
                self.step.0
            }
        };
        if let Some([least, most]) = pipe.bursts {
            while self.release < at {
                self.release += least + (most - least).mul_f64(self.shape.chance());
            }
            at = self.release;
        }
        if draws[1] < pipe.overtakes {
            return at.saturating_sub(pipe.early.min(pipe.delay).mul_f64(draws[2])).max(leaves);
        }
        if pipe.in_order && (pipe.jitter != Jitter::None || pipe.bursts.is_some()) {
            at = at.max(self.last);
            self.last = at;
        }
        at
    }
}
