//! Judges whether a path suits large packets. Pure: time comes in as an argument.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use quinn::Side;

/// The path's rate is judged whenever packets have been in flight for so long.
const PERIOD: Duration = Duration::from_millis(100);
/// The acceptor's period before a rise, so that peers seldom rise together and hold up each other's acknowledgements.
const ACCEPTOR_PERIOD: Duration = Duration::from_millis(120);
/// One acknowledgement counts for at most this time, because a process may have been paused.
const MAX_WEIGHT: Duration = Duration::from_millis(40);

/// A change takes some twenty round trips with small packets, so only a LAN's are short enough.
const MAX_RTT: Duration = Duration::from_millis(5);

/// Large packets begin if less than the first part of the bytes is lost, and end above the second. Each lost datagram loses eleven.
const CLEAN: f64 = 0.0005;
const LOSSY: f64 = 0.01;

/// The wait before the next attempt. It doubles, unless the last one has lasted for the longest wait.
const WAITS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(32);

/// One acknowledgement: the bytes that it is for, and when the newest were sent.
#[derive(Debug, Clone, Copy)]
pub(in crate::backend::quic) struct Ack {
    pub(in crate::backend::quic) bytes: u64,
    pub(in crate::backend::quic) newest: Instant,
    /// The same for the packets that are longer than [`MIN_MTU`](super::MIN_MTU).
    pub(in crate::backend::quic) newest_long: Option<Instant>,
    pub(in crate::backend::quic) backlogged: bool,
    /// Whether quinn has yet to declare discarded packets lost.
    pub(in crate::backend::quic) has_discards: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Judge {
    /// Large packets begin at this rate in bytes per second, and end at half of it.
    min_rate: f64,
    period: Period,
    last_ack: Option<Instant>,
    /// The bytes that were acknowledged in the period before.
    acked_before: u64,
    /// When the last change began, and how long after a fall the next has to wait.
    changed: Option<Instant>,
    wait: Duration,
}

#[derive(Debug, Clone, Default)]
struct Period {
    time: Duration,
    /// The part of `time` in which the path limited the sender.
    backlogged: Duration,
    acked: u64,
    lost: u64,
    near: bool,
}

impl Judge {
    pub(super) fn new(min_rate: f64) -> Self {
        Self { min_rate, ..Self::default() }
    }

    /// Returns whether the size of packets is to change.
    pub(super) fn on_ack(&mut self, now: Instant, ack: Ack, side: Side, is_large: bool) -> bool {
        let period = &mut self.period;
        let since = self.last_ack.replace(now).map_or(ack.newest, |last| last.max(ack.newest));
        let weight = now.duration_since(since).min(MAX_WEIGHT);
        period.time += weight;
        period.backlogged += weight * u32::from(ack.backlogged);
        period.acked += ack.bytes;
        period.near |= now.duration_since(ack.newest) <= MAX_RTT;
        if period.time < if side.is_server() && !is_large { ACCEPTOR_PERIOD } else { PERIOD } {
            return false;
        }
        let Period { time, backlogged, acked, lost, near } = std::mem::take(period);
        self.acked_before = acked;
        let (rate, loss) = (acked as f64 / time.as_secs_f64(), lost as f64 / acked as f64);
        if is_large {
            return rate < self.min_rate / 2.0 && 2 * backlogged >= time;
        }
        let has_waited = self.changed.is_none_or(|at| now >= at + self.wait);
        near && rate >= self.min_rate && loss < CLEAN && has_waited
    }

    /// Returns whether the path loses too much for large packets. That cannot wait for the period's end, which needs acknowledgements.
    pub(super) fn on_loss(&mut self, bytes: u64) -> bool {
        self.period.lost += bytes;
        self.period.lost as f64 > LOSSY * self.period.acked.max(self.acked_before) as f64
    }

    /// A change begins. `is_large`: whether it ends large packets.
    pub(super) fn on_change(&mut self, is_large: bool) {
        let Some(now) = self.last_ack else { return };
        let lasted = now.duration_since(self.changed.replace(now).unwrap_or(now));
        if is_large {
            let doubled = if lasted < *WAITS.end() { 2 * self.wait } else { Duration::ZERO };
            self.wait = doubled.clamp(*WAITS.start(), *WAITS.end());
        }
    }

    /// Packets have another size from now on.
    pub(super) fn restart(&mut self) {
        self.period = Period::default();
    }
}
