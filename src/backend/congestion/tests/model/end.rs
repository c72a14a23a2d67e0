//! One end of a connection of the model: what it sends, what it receives, what it found.

use std::collections::VecDeque;
use std::time::Duration;

use kit::percentile;

use super::super::controllers::Ours;
use super::{MAX_ACK_DELAY, MTU, Mark};
use crate::simulation::unstable::Stalls;

/// A congestion controller: it decides how much may be in flight.
pub(in crate::backend::congestion) trait Control {
    fn acked(&mut self, now: Duration, sent: Duration, bytes: u64, limited: bool, srtt: Duration);
    fn end_acks(&mut self, now: Duration, in_flight: u64, limited: bool);
    fn lost(&mut self, now: Duration, sent: Duration, bytes: u64, persistent: bool);
    fn window(&self) -> u64;
    /// A timestamp took so long to the other end.
    fn took(&mut self, _now: Duration, _timestamp: Mark, _took: Duration) {}
    /// A packet leaves. Returns its timestamp, if it has one.
    fn sent(&mut self, _now: Duration, _bytes: u64) -> Option<Mark> {
        None
    }
    /// Until when the next packet has to wait.
    fn wait(&self, now: Duration, quinn: &mut Pacer, srtt: Duration) -> Option<Duration> {
        quinn.delay(now, srtt, self.window())
    }
}

impl Default for Box<dyn Control> {
    fn default() -> Self {
        Box::new(Ours::new())
    }
}

/// One end of a connection, which tells from time to time.
#[derive(Default)]
pub(in crate::backend::congestion) struct End {
    /// When the connection begins.
    pub(in crate::backend::congestion) connects: Duration,
    pub(in crate::backend::congestion) control: Box<dyn Control>,
    /// From when to when there are tells to send.
    pub(in crate::backend::congestion) tells: Vec<(Duration, Duration)>,
    /// When its process does not run.
    pub(in crate::backend::congestion) stalls: Option<Stalls>,
    /// Of the two pipes, the one through which it sends.
    pub(super) way: usize,
    // The fields from here on describe the packets that this end sends.
    pub(super) next: u64,
    pub(super) in_flight: u64,
    /// In order of their numbers, without those of which is known what became.
    pub(super) outstanding: VecDeque<Sent>,
    pub(super) largest: Option<u64>,
    pub(super) srtt: Option<Duration>,
    pub(super) latest: Duration,
    pub(super) deviation: Duration,
    pub(super) pacer: Pacer,
    pub(super) limited: bool,
    pub(super) probes: u32,
    pub(super) expired: u32,
    pub(super) heard: Duration,
    pub(super) gossip: VecDeque<Duration>,
    pub(super) again: VecDeque<u64>,
    pub(super) content: u64,
    // What it receives.
    pub(super) arrived: Vec<bool>,
    pub(super) unacked: Vec<u64>,
    pub(super) since: Option<Duration>,
    pub(super) newest: u64,
    pub(super) must_ack: bool,
    /// How long the other end's timestamps took, until it is told.
    pub(super) took: Vec<(Mark, Duration)>,
    // What it found.
    /// Bytes of tells that arrived at the other end, per second.
    pub(in crate::backend::congestion) goodput: Vec<u64>,
    /// When packets of tells arrived, and how long they were on their way.
    pub(super) ways: Vec<(Duration, Duration)>,
    /// When gossip was handed over, and how long it took.
    pub(in crate::backend::congestion) delays: Vec<(Duration, Duration)>,
}

pub(super) struct Sent {
    pub(super) number: u64,
    pub(super) at: Duration,
    pub(super) size: u64,
    pub(super) content: Option<u64>,
    pub(super) gossip: Vec<Duration>,
}

#[derive(Default)]
pub(in crate::backend::congestion) struct Pacer {
    pub(super) window: u64,
    pub(super) capacity: f64,
    pub(super) tokens: f64,
    pub(super) since: Duration,
    pub(super) timer: Option<Duration>,
}

impl Pacer {
    /// When to try again; `None` is now. As `quinn_proto::connection::pacing`.
    pub(super) fn delay(&mut self, now: Duration, srtt: Duration, window: u64) -> Option<Duration> {
        let (mtu, rtt) = (MTU as f64, srtt.as_secs_f64().max(1e-6));
        if window != self.window {
            self.capacity = (window as f64 * 0.002 / rtt).clamp(10.0 * mtu, 256.0 * mtu);
            self.tokens = self.tokens.min(self.capacity);
            self.window = window;
        }
        if self.tokens >= mtu {
            return None;
        }
        let filled = window as f64 * 1.25 * (now - self.since).as_secs_f64() / rtt;
        self.tokens = (self.tokens + filled).min(self.capacity);
        self.since = now;
        if self.tokens >= mtu {
            return None;
        }
        let wait = rtt * (self.capacity - self.tokens) / window as f64 * 0.8;
        Some(now + Duration::from_secs_f64(wait))
    }
}

impl End {
    pub(in crate::backend::congestion) fn new(
        control: Box<dyn Control>,
        tells: Vec<(Duration, Duration)>,
    ) -> Self {
        Self {
            control,
            tells,
            latest: Duration::from_millis(50),
            deviation: Duration::from_millis(25),
            pacer: Pacer { tokens: 1e9, ..Pacer::default() },
            ..Self::default()
        }
    }

    pub(super) fn rtt(&self) -> Duration {
        self.srtt.unwrap_or(Duration::from_millis(50))
    }

    pub(super) fn patience(&self) -> Duration {
        let probe = self.rtt() + (self.deviation * 4).max(Duration::from_millis(1)) + MAX_ACK_DELAY;
        probe * 2_u32.pow(self.expired.min(6))
    }

    /// Bytes per second that the other end got between two seconds.
    pub(in crate::backend::congestion) fn rate(&self, from: u64, to: u64) -> f64 {
        let within = self.goodput.iter().take(to as usize).skip(from as usize);
        within.sum::<u64>() as f64 / (to - from) as f64
    }

    /// The part `p` of the gossip between two seconds took no longer than this.
    pub(in crate::backend::congestion) fn delay(&self, p: f64, from: u64, to: u64) -> Duration {
        percentile_within(&self.delays, p, from, to)
    }

    /// The same of the packets that carry tells, without the time for which they wait to be sent.
    pub(in crate::backend::congestion) fn way(&self, p: f64, from: u64, to: u64) -> Duration {
        percentile_within(&self.ways, p, from, to)
    }
}

fn percentile_within(samples: &[(Duration, Duration)], p: f64, from: u64, to: u64) -> Duration {
    let within = samples.iter().filter(|(at, _)| (from..to).contains(&at.as_secs()));
    percentile(within.map(|&(_, took)| took), 100.0 * p)
}
