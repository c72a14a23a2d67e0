//! A bulk flow under BBR version 1, as Linux's TCP has it. It keeps a short queue and ignores loss. Pure: time comes in as an argument.

use std::collections::VecDeque;
use std::time::Duration;

pub const PACKET: usize = 1452;
const STARTUP_GAIN: f64 = 2.89;
const GAINS: [f64; 8] = [1.25, 0.75, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0];
const BANDWIDTH_ROUNDS: usize = 10;
const MIN_RTT_LASTS: Duration = Duration::from_secs(10);
const PROBE_RTT: Duration = Duration::from_millis(200);

/// Rates are in packets per second.
#[derive(Default)]
pub struct Bbr {
    /// Packets that have arrived.
    pub delivered: u64,
    delivered_at: Duration,
    in_flight: VecDeque<Sent>,
    /// The highest delivery rate in each of the last rounds, and the value of `delivered` that ends the present one.
    rates: VecDeque<f64>,
    round_ends: u64,
    /// With the time of its measurement.
    min_rtt: Option<(Duration, Duration)>,
    phase: Phase,
    /// How many packets the pacer permits, and since when.
    tokens: (f64, Duration),
}

struct Sent {
    at: Duration,
    /// `None` if it is lost.
    acked_at: Option<Duration>,
    delivered: (u64, Duration),
}

#[derive(Default, Clone, Copy)]
enum Phase {
    #[default]
    Startup,
    Drain,
    ProbeBandwidth {
        cycle: usize,
        since: Duration,
    },
    ProbeRtt {
        until: Duration,
    },
}

impl Bbr {
    /// Call it every millisecond. `send` takes a packet, and returns when its acknowledgement arrives.
    pub fn step(&mut self, now: Duration, mut send: impl FnMut() -> Option<Duration>) {
        while self.in_flight.iter().find_map(|sent| sent.acked_at).is_some_and(|at| at <= now) {
            let sent = self.in_flight.pop_front().expect("one was found");
            sent.acked_at.inspect(|at| self.acked(&sent, *at));
        }
        // A retransmission timeout.
        if self.in_flight.back().is_some_and(|sent| now > sent.at + Duration::from_secs(1)) {
            self.in_flight.retain(|sent| sent.acked_at.is_some());
        }
        self.advance(now);
        let (gain, window_gain) = match self.phase {
            Phase::Startup => (STARTUP_GAIN, STARTUP_GAIN),
            Phase::Drain => (1.0 / STARTUP_GAIN, STARTUP_GAIN),
            Phase::ProbeBandwidth { cycle, .. } => (GAINS[cycle % GAINS.len()], 2.0),
            Phase::ProbeRtt { .. } => (1.0, 0.0),
        };
        let rate = gain * self.bandwidth();
        // Linux sends a millisecond at a time, and allows for three such batches and for bunched acknowledgements.
        let batch = (rate / 1000.0).clamp(2.0, 45.0);
        let window = if window_gain > 0.0 { window_gain * self.bdp() + 5.0 * batch } else { 4.0 };
        let filled = self.tokens.0 + rate * (now - self.tokens.1).as_secs_f64();
        self.tokens = (filled.min(batch + rate / 1000.0), now);
        while self.tokens.0 >= 1.0 && (self.in_flight.len() as f64) < window {
            self.tokens.0 -= 1.0;
            let delivered =
                (self.delivered, if self.delivered > 0 { self.delivered_at } else { now });
            self.in_flight.push_back(Sent { at: now, acked_at: send(), delivered });
        }
    }

    fn acked(&mut self, sent: &Sent, now: Duration) {
        (self.delivered, self.delivered_at) = (self.delivered + 1, now);
        if sent.delivered.0 >= self.round_ends {
            self.round_ends = self.delivered;
            self.rates.push_front(0.0);
            self.rates.truncate(BANDWIDTH_ROUNDS);
        }
        let time = now.saturating_sub(sent.delivered.1).max(now - sent.at);
        let rate = (self.delivered - sent.delivered.0) as f64 / time.as_secs_f64();
        self.rates[0] = self.rates[0].max(rate);
        let rtt = now - sent.at;
        let expired = self.min_rtt.is_some_and(|(_, at)| now > at + MIN_RTT_LASTS);
        if expired || self.min_rtt.is_none_or(|(least, _)| rtt < least) {
            self.min_rtt = Some((rtt, now));
        }
        if expired {
            self.phase = Phase::ProbeRtt { until: now + rtt + PROBE_RTT };
        }
    }

    fn advance(&mut self, now: Duration) {
        let rtt = self.min_rtt.map_or(Duration::MAX, |(rtt, _)| rtt);
        let cruise = Phase::ProbeBandwidth { cycle: 2, since: now };
        self.phase = match self.phase {
            Phase::Startup if self.rates.get(4).is_some_and(|old| self.rates[1] < 1.25 * old) => {
                Phase::Drain
            }
            Phase::Drain if self.in_flight.len() as f64 <= self.bdp() + 4.0 => cruise,
            Phase::ProbeRtt { until } if now >= until => cruise,
            Phase::ProbeBandwidth { cycle, since } if now - since >= rtt => {
                Phase::ProbeBandwidth { cycle: cycle + 1, since: now }
            }
            phase => phase,
        };
    }

    fn bandwidth(&self) -> f64 {
        self.rates.iter().copied().reduce(f64::max).unwrap_or(1000.0)
    }

    fn bdp(&self) -> f64 {
        self.min_rtt.map_or(0.0, |(rtt, _)| self.bandwidth() * rtt.as_secs_f64())
    }
}
