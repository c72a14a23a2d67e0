//! The low-delay congestion controller: it fills the link, and keeps the queue in the network short.
//!
//! Gossip cannot overtake packets that are in flight, so it waits as long as the queue at the slowest link. Cubic
//! fills that queue until it overflows. This controller sends at an even rate ([`Pacer`]), and watches how long its
//! packets take to the peer ([`Delays`]). It repeats three steps:
//!
//! 1. The rate **grows** ([`Growth`]), slowly at first and then faster, until the delay has risen by a small tolerance.
//! 2. The rate **decreases** to a little less than what arrives at the peer ([`Decrease`]).
//! 3. The rate **stays** while the delay falls. The delay that remains is the new base for step 1.
//!
//! Alone on a link, the flow empties the queue each time. Beside a flow that keeps a queue ([`competition`]), it measures the link's
//! capacity, and takes almost half of that. Among many slow flows of this library, the rule of a [`crowd`] replaces the three steps.
//! Flows that do not know of each other rely on [`caution`]. When other transfers end, a [`search`] finds the free capacity.
//!
//! Like Vegas, the controller treats rising delay as congestion. Like LEDBAT, it measures one-way delay, so a queue on the
//! return path does not slow it. Vegas and LEDBAT yield to loss-based flows, but this controller detects such flows and
//! competes with them, as Copa does. Like BBR, it paces, uses the delivery rate and tolerates random loss, but it probes
//! until delay rises instead of cycling through fixed gains.
//!
//! To tolerate reordering, loss detection uses only a time threshold of 1.25 RTT.
//!
//! Pure: time comes in as an argument. Rates are bytes per second, and times in `f64` are seconds.
//!
//! # Limits
//!
//! `docs/congestion.md` has the limits that most users can meet. The modules `cap`, `competition` and `crowd` list their own.
//! Simulations have also found these:
//!
//! * Each connection claims its own share of a link, so several connections together can leave a single TCP flow less than its half.
//! * On links below 1 Mbit/s, gossip can wait for hundreds of milliseconds, or for seconds if both nodes send a backlog.
//! * Above 8 ms of RTT, a connection's first burst can take twice as long as with Cubic, and a connection needs a second or more
//!   to take the capacity that others leave.
//! * Gossip waits for up to 0.2 s after a sudden drop to a tenth of the link's rate.
//! * Startup builds a queue of about one RTT, or of some tens of milliseconds if that is more. It takes longest on a fast and long path.
//! * At 1 Mbit/s one packet takes 12 ms to transmit, and gossip waits behind several.
//! * Many slow, busy connections delay gossip more than one does: with eight of them on 10 Mbit/s, its p99 is 35 ms instead of 16 ms.
//!   If many busy connections share a bottleneck with jitter, gossip waits for tens of milliseconds.
//! * Frequent delay jumps of tens of milliseconds double gossip's latency under load. With a small buffer the effect is larger.
//! * On mobile networks, specialised controllers such as Sprout cause less delay (Winstein and others, NSDI 2013).
//! * With Cubic instead of this controller, two peers whose congestion windows are both full can wait for a probe timeout.
//!
//! # Further measurements
//!
//! `docs/congestion.md` has the method, and three other links.
//!
//! | link, RTT | controller | gossip p50, ms | gossip p99, ms | goodput |
//! |---|---|---|---|---|
//! | 100 Mbit/s, 10 ms | `LowDelay` | 6 | 8 | 95 % |
//! | | `Cubic` | 178 | 205 | 96 % |
//! | 100 Mbit/s, 20 ms, 2 ms jitter, reordering | `LowDelay` | 12 | 16 | 94 % |
//! | | `Cubic` | 83 | 110 | 88 % |
//! | 30 Mbit/s, 10 ms, delay jumps by up to 55 ms | `LowDelay` | 50 | 123 | 87 % |
//! | | `Cubic` | 164 | 245 | 95 % |
//!
//! `cargo run --release -p cluster-quic-hosts -- compete` measures a connection beside a kernel TCP flow on a busy host.

mod cap;
mod caution;
mod census;
mod competition;
mod crowd;
mod decrease;
mod delay;
mod growth;
mod jitter;
mod losses;
mod measurement;
mod pacer;
mod probe;
mod rates;
mod reading;
mod sampling;
mod search;
mod standing;
mod standstill;
mod startup;
#[cfg(test)]
mod tests;
mod thresholds;

use std::time::{Duration, Instant};

use cap::Cap;
pub(crate) use census::{Census, Counted, Report};
use competition::Competition;
use crowd::Crowd;
use decrease::Decrease;
use delay::Delays;
use growth::Growth;
use losses::Losses;
pub(crate) use measurement::{Mark, Measured};
use pacer::Pacer;
use sampling::{INTERVALS_TO_FIRST_ECHO, MEASURE_EVERY};
use search::Search;
use standstill::{Standstill, longest_round_trip};
use startup::SlowStart;
use thresholds::{SPARE, TOLERANCE};

/// A new flow, and one that was idle, may send this many packets at once (RFC 9002).
const INITIAL_PACKETS: f64 = 10.0;

/// The least window. Within less than two packets quinn sends nothing that needs an acknowledgement, so even gossip
/// would stop.
const MIN_PACKETS: f64 = 4.0;

/// Beside a competing flow, a sender makes up for a stall of at most this time.
const LONGEST_STALL: f64 = 0.02;
/// A shorter delay that remains after a decrease may be a jump of the link's own.
const LONGEST_JUMP: f64 = 0.06;

/// tokio's timer may make so short a wait twice as long.
const GOSSIP_LEAD: Duration = Duration::from_millis(1);

/// What heavy loss leaves of the rate.
const AFTER_LOSS: f64 = 0.7;
/// Beside a competing flow, loss lowers the rate at most this often. BBR keeps a short buffer overflowing whatever this flow does.
const CONTESTED_LOSS_INTERVAL: Duration = Duration::from_millis(200);

/// The controller of one path; see the module's documentation.
#[derive(Debug, Clone)]
pub(crate) struct LowDelay {
    mtu: f64,
    pacer: Pacer,
    delays: Delays,
    growth: Growth,
    slow_start: SlowStart,
    search: Search,
    /// Whether a queue of this flow has shown what the link can carry. Losses alone do not show that.
    has_filled_link: bool,
    /// Since when the sender has had less to send than it may.
    app_limited_since: Option<Instant>,
    /// When the pacer last held a packet back.
    paced_at: Option<Instant>,
    /// The last decrease, until a packet has arrived that was sent after it.
    decrease: Option<Decrease>,
    losses: Losses,
    crowd: Crowd,
    /// When the last decrease began, and the rate before it.
    decrease_at: Instant,
    rate_before: f64,
    /// When losses last lowered the rate. Packets that were sent earlier cannot do that again.
    lowered: Instant,
    /// `None` before the first acknowledgement.
    smoothed_rtt: Option<f64>,
    least_rtt: f64,
    cap: Cap,
    standstill: Standstill,
    /// All bytes that were sent.
    sent: u64,
    /// When the last timestamp was due.
    stamped: Mark,
    /// How many more measuring intervals may be acknowledged without an echo of a timestamp, and the end of the last one.
    intervals_left: u32,
    counted: Mark,
}

/// One acknowledgement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ack {
    /// The size of the packets that it is for, and when the newest of them was sent.
    pub(crate) bytes: u64,
    pub(crate) newest: Instant,
    /// Bytes that are still in flight.
    pub(crate) in_flight: u64,
    /// Whether the sender has nothing more to send.
    pub(crate) app_limited: bool,
}

impl LowDelay {
    pub(crate) fn new(now: Instant, mtu: u16) -> Self {
        let mtu = f64::from(mtu);
        let begin = Mark { at: now, bytes: 0 };
        Self {
            mtu,
            pacer: Pacer::new(now, INITIAL_PACKETS * mtu / SPARE, INITIAL_PACKETS * mtu),
            delays: Delays::default(),
            growth: Growth::Startup,
            slow_start: SlowStart::Possible,
            search: Search::new(),
            has_filled_link: false,
            app_limited_since: None,
            paced_at: None,
            decrease: None,
            crowd: Crowd::default(),
            losses: Losses::default(),
            decrease_at: now,
            rate_before: 0.0,
            lowered: now,
            smoothed_rtt: None,
            least_rtt: f64::INFINITY,
            cap: Cap::new(now),
            standstill: Standstill::new(now),
            sent: 0,
            stamped: begin,
            intervals_left: INTERVALS_TO_FIRST_ECHO,
            counted: begin,
        }
    }

    /// Bytes that may be in flight. The pacer keeps a flow below this, unless the link stops or suddenly becomes slower.
    pub(crate) fn window(&self) -> u64 {
        self.window_within(self.cap.bytes())
    }

    /// The same for a packet with gossip, which would otherwise wait for an acknowledgement from a busy peer.
    pub(crate) fn gossip_window(&self) -> u64 {
        self.window_within(self.cap.bytes() + MIN_PACKETS * self.mtu)
    }

    /// How far a packet with gossip may be ahead of the pacer. That is worth an uneven rate only on a LAN, and in a
    /// crowd, where packets are far apart.
    pub(crate) fn gossip_lead(&self) -> Duration {
        if self.crowd.is_member() {
            return Duration::from_secs_f64(self.mtu / self.pacer.rate());
        }
        if self.delays.wired { GOSSIP_LEAD } else { Duration::ZERO }
    }

    /// What to tell the [`Census`] of both nodes with each timestamp.
    pub(crate) fn report(&self) -> Option<Report> {
        self.crowd.report
    }

    /// One of them has found a crowd.
    pub(crate) fn on_crowd(&mut self) {
        self.crowd.confirm();
    }

    fn window_within(&self, cap: f64) -> u64 {
        (self.pacer.rate() * self.window_time() + MIN_PACKETS * self.mtu).min(cap) as u64
    }

    pub(crate) fn initial_window(&self) -> u64 {
        (INITIAL_PACKETS * self.mtu) as u64
    }

    /// How many bytes may leave now, or else when the next packet may.
    pub(crate) fn allowance(&self, now: Instant) -> Result<u64, Instant> {
        match self.slow_start {
            SlowStart::Running => Ok(self.window()),
            _ => self.train(now).map_or_else(|| self.pacer.allowance(now), Ok),
        }
    }

    /// The allowance while a probe's packets leave, which the pacer does not count.
    fn train(&self, now: Instant) -> Option<u64> {
        self.delays.competition.prober.allowance(Mark { at: now, bytes: self.sent })
    }

    pub(crate) fn set_mtu(&mut self, mtu: u16) {
        self.mtu = f64::from(mtu);
        self.pacer.burst = INITIAL_PACKETS * self.mtu;
    }

    /// Packets leave that the peer has to acknowledge. Returns their position in the flow.
    pub(crate) fn sent(&mut self, now: Instant, bytes: u64) -> Mark {
        let mark = Mark { at: now, bytes: self.sent };
        self.sent += bytes;
        self.resume_startup(now);
        if self.slow_start != SlowStart::Running && self.train(now).is_none() {
            self.pacer.sent(now, bytes);
            if self.growth == Growth::Startup && self.pacer.allowance(now).is_err() {
                self.paced_at = Some(now);
            }
        }
        mark
    }

    pub(crate) fn acked(&mut self, now: Instant, ack: Ack) {
        self.app_limited_since = ack.app_limited.then(|| self.app_limited_since.unwrap_or(now));
        self.losses.add_acked(ack.bytes as f64 / self.mtu);
        self.crowd.on_ack(ack.bytes as f64 / self.mtu, !ack.app_limited);
        if self.standstill.delayed(now, ack.newest, self.smoothed_rtt) {
            return;
        }
        let latest = now.duration_since(ack.newest).as_secs_f64();
        let initial_rate = self.initial_rate(latest);
        if self.smoothed_rtt.is_none() {
            self.pacer.set_rate(now, initial_rate);
        } else if self.growth == Growth::Startup && latest < self.least_rtt / 2.0 {
            // The handshake has waited for the peer's CPU, and says nothing of the path.
            self.pacer.set_rate(now, initial_rate.max(self.pacer.rate()));
            self.smoothed_rtt = None;
        }
        self.least_rtt = self.least_rtt.min(latest);
        // Under load, one lucky packet does not show that the timestamps have found the link empty too.
        self.delays.wired |= ack.app_limited && latest < TOLERANCE;
        let rtt = self.smoothed_rtt.map_or(latest, |smoothed| (smoothed * 7.0 + latest) / 8.0);
        self.smoothed_rtt = Some(rtt);
        if let Some(cap) = self.cap.acked(now, latest, (ack.in_flight + ack.bytes) as f64) {
            // The cap has limited the flow, so the path has never carried the pacer's rate.
            // Only a longer route needs a startup. That would flood a busy receiver, whose stalls hide the rise.
            let growth =
                if self.delays.is_lasting() { Growth::Startup } else { Growth::Steps(1.0) };
            self.lower(now, cap / rtt, growth);
        }
        self.delays.capped =
            (ack.in_flight + ack.bytes) as f64 + 2.0 * self.mtu >= self.cap.bytes();
        self.measure_round_trip(now, ack);
        self.advance_slow_start(now, ack, latest);

        let rate = self.pacer.rate();
        // A burst that is shorter than a round trip has left before its first acknowledgement comes.
        if ack.app_limited && self.was_paced(ack) && !self.shows_queue(latest) {
            self.grow(now, ack.bytes as f64, rtt);
        } else if ack.app_limited {
            // A flow with so little in flight causes no queue, and does not show what the link can carry.
            if ack.in_flight as f64 <= rate * self.round_trip() / 4.0 {
                self.delays.on_idle(now);
            }
        } else if (ack.in_flight + ack.bytes) as f64 >= rate * rtt / 2.0
            && self.decrease.is_none()
            && !self.crowd.is_member()
            && ack.newest >= self.lowered
        {
            self.grow(now, ack.bytes as f64, rtt);
        }
    }

    /// Packets were lost, the last of which was sent at `sent`. `persistent`: nothing has arrived for several round trips.
    pub(crate) fn lost(&mut self, now: Instant, sent: Instant, bytes: u64, persistent: bool) {
        if persistent {
            return self.lower(now, 0.0, Growth::Startup);
        }
        self.delays.on_loss(bytes, sent >= self.decrease_at);
        let rtt = self.smoothed_rtt.unwrap_or_default();
        let is_overcrowded = self.crowd.on_loss(bytes as f64 / self.mtu, rtt);
        if sent < self.lowered {
            return;
        }
        if is_overcrowded {
            let sending = self.pacer.rate().min(self.delays.competition.rate);
            if !self.crowd.is_member() {
                self.delays.on_caution();
            }
            return self.lower(now, AFTER_LOSS * sending, Growth::Steps(1.0));
        }
        if self.delays.competition.is_present && now < self.lowered + CONTESTED_LOSS_INTERVAL {
            self.losses = Losses::default();
            return;
        }
        self.losses.lost += bytes as f64 / self.mtu;
        if self.losses.are_many() {
            self.lower(now, AFTER_LOSS * self.rate_at(sent), Growth::Steps(1.0));
        }
    }

    fn grow(&mut self, now: Instant, acked: f64, rtt: f64) {
        let rate = self.pacer.rate();
        if self.crowd.caution.is_active() {
            self.growth = Growth::Steps(1.0);
            return self.pacer.set_rate(now, rate + growth::cautious(acked, rtt));
        }
        let max = self.delays.competition.max_rate().max(self.least_rate());
        if rate >= max {
            self.growth = Growth::Steps(1.0);
        }
        let least_step = match (self.delays.competition.is_present, self.delays.near) {
            (true, _) => 0.0,
            (false, true) => self.search.least_step(rate),
            // On a longer path, each large step would build a long queue before the flow learns of it.
            (false, false) => self.search.step_after_early_end(rate),
        };
        if let Some(more) = self.growth.on_ack(acked, rate, rtt, &self.delays, least_step) {
            self.pacer.set_rate(now, (rate + more.min(rate)).min(max));
        }
    }

    fn measured(&mut self, now: Instant, measured: Measured) {
        let rate = self.rate_at(measured.sent.at);
        let pacing_rate = self.pacer.rate();
        let sample = self.delays.add(measured, rate);
        let rtt = self.smoothed_rtt.unwrap_or_default();
        let reading = self.delays.competition.reading();
        match self.growth {
            Growth::Startup => self.search = Search::new(),
            Growth::Steps(_) => self.search.on_sample(reading.visible, reading.passed),
        }
        if self.search.has_crowd_dispersed() {
            self.crowd.leave();
        }
        if let Some(next) = self.crowd.on_reading(reading, pacing_rate, rtt, self.mtu) {
            self.pacer.set_rate(now, next);
            (self.growth, self.decrease) = (Growth::Steps(1.0), None);
            self.delays.competition.stand_down(self.crowd.wants_probes);
            return self.delays.interrupt(now);
        }
        let is_contested = self.delays.competition.is_present;
        if self.delays.competition.yields() {
            // Half of a rate that the window cap does not allow would be no less.
            let allowed = self.cap.bytes() / rtt;
            self.pacer.set_rate(now, pacing_rate.min(allowed));
            let next_sample = MEASURE_EVERY.max(Duration::from_secs_f64(self.mtu / rate));
            self.pacer.slow_down(now, now + 2 * next_sample);
        }
        if self.decrease.is_none()
            && let Some(rise) = self.delays.rise()
        {
            // Another flow's queue does not end the startup of a quiet one, whose own queue would grow gradually.
            let is_quiet = self.app_limited_since.is_some()
                && self.sent <= rise.first.sent.bytes + self.initial_window();
            if rise.sudden && is_quiet && self.growth == Growth::Startup && !self.has_filled_link {
                return self.delays.interrupt(now);
            }
            self.decrease = Some(Decrease::new(rise, rate, rtt, self.least_rtt));
            (self.decrease_at, self.rate_before) = (now, rate);
        }
        // Steps that go on doubling would let the flow that notices a rise last take the link.
        if let Growth::Steps(factor) = &mut self.growth
            && self.delays.show_full_link()
        {
            *factor = 1.0;
        }
        // A competing flow takes what a stalled sender leaves, so that may catch up at once, as TCP does.
        self.pacer.catch_up =
            if is_contested { LONGEST_STALL.min(self.round_trip() + SPARE) } else { 0.0 };
        let least = self.least_rate().min(self.rate_before);
        let Some(decrease) = &mut self.decrease else { return };
        if sample.sent.at < self.decrease_at {
            decrease.add(sample);
            if decrease.shows_slower_link() {
                self.delays.competition = Competition::default();
            }
            self.pacer.set_rate(now, decrease.rate().max(least));
            self.pacer.hold_back(now, decrease.queue(Mark { at: now, bytes: self.sent }));
            return;
        }
        if decrease.was_needed(self.growth == Growth::Startup) {
            self.has_filled_link = true;
            self.search.on_decrease();
            if self.growth == Growth::Startup {
                self.search.on_startup_ended(decrease.arriving());
            }
            self.growth = Growth::from_step(decrease.recovery_step(), pacing_rate, &self.delays);
        } else {
            self.pacer.set_rate(now, decrease.arriving().max(least));
        }
        if let Some(queue) = self.delays.own_remainder(decrease.peak, sample.delay)
            && (is_contested || queue > LONGEST_JUMP)
        {
            self.pacer.set_rate(now, decrease.delivery_rate().min(self.pacer.rate()).max(least));
            self.pacer.hold_back(now, queue);
        }
        self.decrease = None;
        self.delays.set_base(sample);
    }

    fn lower(&mut self, now: Instant, rate: f64, growth: Growth) {
        let lower = rate.max(self.least_rate());
        self.pacer.set_rate(now, lower.min(self.pacer.rate()));
        (self.growth, self.decrease, self.lowered) = (growth, None, now);
        self.slow_start = SlowStart::Over;
        self.search.on_decrease();
        self.delays.interrupt(now);
        self.losses = Losses::default();
    }

    fn window_time(&self) -> f64 {
        self.round_trip() + self.delays.tolerance() + SPARE
    }

    /// How long an acknowledgement may take if this flow has no queue.
    fn round_trip(&self) -> f64 {
        let smoothed = self.smoothed_rtt.unwrap_or_default();
        self.delays.round_trip().unwrap_or(smoothed).min(longest_round_trip(smoothed))
    }

    /// The rate at which a packet was sent, roughly.
    fn rate_at(&self, sent: Instant) -> f64 {
        if sent < self.decrease_at { self.rate_before } else { self.pacer.rate() }
    }

    fn least_rate(&self) -> f64 {
        self.mtu * self.crowd.least_packet_rate(self.smoothed_rtt.unwrap_or_default())
    }
}
