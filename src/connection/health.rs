//! The failure detector: judges a connection's path by whether the peer's QUIC stack acknowledges packets.
//!
//! A backlog or a blocked handler does not delay those acknowledgements. While they are missing:
//!
//! | silence on a LAN | what follows |
//! |---|---|
//! | 125 ms | probes, because QUIC's own back off exponentially |
//! | 250 ms | every second probe tries another local port |
//! | 500 ms | the path is [silent](Verdict::Silent) |
//! | `idle_timeout` | it is [dead](Verdict::Dead) |
//!
//! Silence is counted in checks, not read from a clock. So a stall of this node, in which acknowledgements wait in its
//! socket, counts as one [`INTERVAL`]. Checks that come late also raise the limit, because this node is then overloaded.
//!
//! The dialling node cannot tell a paused peer from a dropped flow, so it also probes from a spare port during a pause. When
//! the peer resumes, the connection may therefore move to the spare port. The peer treats that port as a new path: it
//! repeats MTU discovery, but keeps its congestion controller's state.
//!
//! After an unusually slow round trip, which a pause can cause, the node is more patient for 3 s. Further silences can
//! extend that period. During the period the node probes as usual, but waits up to a second before it tries a spare port. It
//! also waits up to a second before it discards packets, unless full-size packets have just been lost. If a flow is dropped
//! during the period, the peer may be reported unreachable until the repair.

use std::time::{Duration, Instant};

use crate::backend::{Echo, Probe, Sizes};
use crate::error::AssociationError;

/// The time between two checks while packets are in flight.
pub(super) const INTERVAL: Duration = Duration::from_millis(125);

const MAX_PROBE_GAP: Duration = Duration::from_millis(500);

/// For so long after a long round trip, a silence is likely to be a queue or a bursty link, so the first probes are plain. The others
/// cost throughput: the backlog is discarded, and the peer follows to another port, where it may send little until it has validated that.
pub(super) const PEAK_MEMORY: Duration = Duration::from_secs(3);
const MAX_QUEUE: Duration = Duration::from_secs(1);

/// A probe and its acknowledgement wait so often for a task of this node to run.
const SCHEDULING_ROUNDS: u32 = 5;

/// So many probes get an RTT each for their response before the path is silent.
const PROBES: u32 = 3;

/// A silent connection is lost if the peer has responded on another one in so many checks. In that time the dialler tries
/// three ports. The acceptor also has to wait until the dialler has noticed the silence.
const OUTLIVED_AS_DIALLER: u8 = 6;
const OUTLIVED_AS_ACCEPTOR: u8 = 8;

/// A connection that somebody waits on is probed when it has been quiet for so long, and not only by keep-alives.
const QUIET: Duration = Duration::from_millis(250);

/// The path's MTU is too small if it has dropped so many bytes in each of so many checks in a run of [`Losses`]. A pause ends a run.
const MORE_THAN_PROBES: u64 = 512;
const LOSSY_CHECKS: u32 = 8;
const LOSSES_FORGOTTEN: Duration = Duration::from_secs(2);

/// A full buffer also has room only for small packets. So behind a queue of this length, it takes so many checks.
const LONG_QUEUE: Duration = Duration::from_millis(20);
const LOSSY_CHECKS_BEHIND_QUEUE: u32 = 64;

/// A peer whose packets arrived within this time is still heard.
const HEARD: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Healthy,
    /// The peer is unreachable, and has been silent for this long.
    Silent(Duration),
    /// The peer acknowledges small packets, but the larger ones are lost again and again.
    SmallMtu,
    /// The connection is to be closed.
    Dead(AssociationError),
}

/// One for each connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Health {
    idle_timeout: Duration,
    dialled: bool,
    last: Echo,
    checked: Option<Instant>,
    rtt: Rtt,
    /// `None` while nothing waits for an acknowledgement.
    silence: Option<Silence>,
    losses: Option<Losses>,
    /// When the peer last showed that it receives our packets.
    pub(super) alive: Option<Instant>,
}

#[derive(Debug, Clone, Default)]
struct Silence {
    length: Duration,
    /// The most that a check was late, up to an [`INTERVAL`].
    lag: Duration,
    /// Without the plain ones.
    probes: u32,
    /// The length at the first of those probes, and at the latest.
    first_probed: Duration,
    probed: Duration,
    /// The length when a packet of the peer last arrived.
    heard: Option<Duration>,
    /// The other connection's count of acknowledgements, and in how many checks it has changed. Each check without a change takes half
    /// of one back, because a few responses among many losses are chance.
    other: Option<u64>,
    outlived: f32,
    /// Whether a new connection may soon replace this one.
    is_contested: bool,
}

/// A run of losses in which no packet of the lost ones' size was acknowledged.
#[derive(Debug, Clone)]
struct Losses {
    before: Sizes,
    /// How many checks count, and when the last one found new losses.
    checks: u32,
    latest: Instant,
}

impl Losses {
    fn update(losses: Option<Self>, now: Instant, last: Sizes, sizes: Sizes) -> Option<Self> {
        let mut losses = losses.filter(|losses| now < losses.latest + LOSSES_FORGOTTEN);
        if sizes.lost_packets > last.lost_packets {
            let losses = losses.get_or_insert(Self { before: last, checks: 0, latest: now });
            let counts = sizes.dropped_bytes >= last.dropped_bytes + MORE_THAN_PROBES;
            (losses.checks, losses.latest) = (losses.checks + u32::from(counts), now);
        }
        losses.filter(|Self { before, .. }| {
            let bytes = sizes.lost_bytes - before.lost_bytes;
            let class = Sizes::class(bytes / (sizes.lost_packets - before.lost_packets));
            sizes.acked[class..] == before.acked[class..]
        })
    }
}

impl Silence {
    /// Probes thin out, because a node may have hundreds of dead peers. They do not while the connection is about to end.
    fn is_due(&self, idle_timeout: Duration) -> bool {
        let gap = (INTERVAL * self.probes.div_ceil(8).max(1)).min(MAX_PROBE_GAP);
        let is_ending = self.outlived > 0.0 || self.length + 2 * gap >= idle_timeout;
        is_ending || self.length >= self.probed + gap
    }
}

impl Health {
    /// `dialled`: whether this node has dialled the connection.
    pub(super) fn new(idle_timeout: Duration, dialled: bool) -> Self {
        Self { idle_timeout, dialled, ..Self::default() }
    }

    /// Takes the connection's present counters, and returns the probe to send. Call it every [`INTERVAL`] while
    /// [`is_busy`](Self::is_busy), and never more often. `awaited`: whether a response is expected on the connection.
    pub(super) fn check(&mut self, now: Instant, echo: Echo, awaited: bool) -> Option<Probe> {
        let last = std::mem::replace(&mut self.last, echo);
        let passed = now.saturating_duration_since(self.checked.replace(now).unwrap_or(now));
        let (acked, heard) = (echo.acks != last.acks, echo.heard != last.heard);
        // The in-process backend counts nothing. Its connections always break in both directions at once.
        if acked || (heard && !echo.outstanding) || echo == Echo::default() {
            self.alive = Some(now);
        }
        self.losses = Losses::update(self.losses.take(), now, last.sizes, echo.sizes);
        if let Some(sample) = echo.latest_rtt.filter(|_| acked) {
            // The newest packet of a burst has a short RTT, but the silence before the burst shows the delay.
            let waited = self.silence.as_ref().filter(|s| s.probes == 0 && !s.length.is_zero());
            let wait = waited.map_or(sample, |silence| sample.max(silence.length + INTERVAL));
            self.rtt.update(now, sample, wait);
        }
        // The acceptor cannot migrate. If it runs into a silence, the dialler sees only its new handshake.
        let knocked = !acked && echo.handshakes != last.handshakes;
        match &mut self.silence {
            Some(silence) if !acked => {
                silence.length += INTERVAL;
                silence.lag = passed.saturating_sub(INTERVAL).clamp(silence.lag, INTERVAL);
                silence.heard = if heard { Some(silence.length) } else { silence.heard };
                silence.is_contested |= knocked || silence.outlived > 0.0;
                // A queue would hold up a new connection too, and would deliver packets of all sizes.
                let peak = self.rtt.peak.filter(|&(at, _)| now < at + PEAK_MEMORY + silence.length);
                let peak = peak.filter(|_| self.losses.is_none()).map(|(_, peak)| 2 * peak);
                let queue = MAX_QUEUE.min(self.idle_timeout / 4).min(peak.unwrap_or_default());
                if silence.length < queue.max(2 * self.rtt.prevailing) && !silence.is_contested {
                    return (silence.length >= 2 * self.rtt.prevailing).then_some(Probe::Plain);
                } else if !silence.is_due(self.idle_timeout) {
                    return None;
                }
                if silence.probes == 0 {
                    silence.first_probed = silence.length;
                }
                (silence.probes, silence.probed) = (silence.probes + 1, silence.length);
                Some(if silence.probes % 2 == 0 { Probe::OtherPort } else { Probe::SamePort })
            }
            silence => {
                let quiet = self.alive.is_none_or(|at| now.saturating_duration_since(at) >= QUIET);
                let suspect = !echo.outstanding && (knocked || (awaited && quiet));
                let begun = Silence { is_contested: knocked, ..Silence::default() };
                *silence = (echo.outstanding || suspect).then_some(begun);
                suspect.then_some(Probe::SamePort)
            }
        }
    }

    /// Takes the counters of a newer connection to the peer, after a check that found this one silent. Returns whether the
    /// peer has responded on it since the last time, to a packet that left during the silence. Older ones are ahead in a shared queue.
    pub(super) fn compare(&mut self, other: Echo, is_idle: bool) -> bool {
        let Some(silence) = &mut self.silence else { return false };
        let responded = silence.other.replace(other.acks).is_some_and(|n| n != other.acks)
            && other.latest_rtt.is_none_or(|rtt| rtt <= silence.length);
        // Until then the probes may still be in that queue, and a full one may have dropped what left before them.
        let probes_are_due = other
            .latest_rtt
            .is_none_or(|rtt| silence.first_probed + rtt <= silence.length + INTERVAL);
        let works = responded && probes_are_due && !other.is_lossy(is_idle);
        silence.outlived = (silence.outlived + if works { 1.0 } else { -0.5 }).max(0.0);
        responded
    }

    /// Whether the peer runs and responds, but not on this connection. A paused peer responds on none.
    pub(super) fn is_outlived(&self) -> bool {
        let limit = if self.dialled { OUTLIVED_AS_DIALLER } else { OUTLIVED_AS_ACCEPTOR };
        self.silence.as_ref().is_some_and(|silence| silence.outlived >= limit.into())
    }

    pub(super) fn is_busy(&self) -> bool {
        self.silence.is_some()
    }

    pub(super) fn verdict(&self) -> Verdict {
        let rtt = self.rtt.prevailing;
        // Half a check of slack, so that the RTT of a LAN does not cost a whole one.
        let limit = INTERVAL.max(2 * rtt) + PROBES * INTERVAL + rtt - INTERVAL / 2;
        let lag = self.silence.as_ref().map_or(Duration::ZERO, |silence| silence.lag);
        let limit = limit + SCHEDULING_ROUNDS * lag;
        let is_queued = self.rtt.least.is_some_and(|least| rtt > least + LONG_QUEUE);
        let lossy_checks = if is_queued { LOSSY_CHECKS_BEHIND_QUEUE } else { LOSSY_CHECKS };
        match &self.silence {
            Some(Silence { length, heard, .. }) if *length >= limit.max(self.idle_timeout) => {
                let recent = HEARD.min(*length / 2);
                Verdict::Dead(match heard {
                    Some(at) if *length - *at < recent => AssociationError::Unheard,
                    _ => AssociationError::TimedOut,
                })
            }
            Some(Silence { length, .. }) if *length >= limit => Verdict::Silent(*length),
            _ if self.losses.as_ref().is_some_and(|run| run.checks >= lossy_checks) => {
                Verdict::SmallMtu
            }
            _ => Verdict::Healthy,
        }
    }
}

/// The RTT of the path, without the peer's pauses.
///
/// A pause lengthens the samples of all packets that were sent during it. So a sample counts only if its packet left after
/// the last sample was taken, and only as far as that one agrees.
#[derive(Debug, Clone, Default)]
struct Rtt {
    prevailing: Duration,
    least: Option<Duration>,
    last: Option<(Instant, Duration)>,
    /// The longest recent wait for an acknowledgement, which may be a pause.
    peak: Option<(Instant, Duration)>,
    /// The longest since then, which takes its place when it is forgotten.
    next_peak: Option<(Instant, Duration)>,
}

impl Rtt {
    fn update(&mut self, now: Instant, sample: Duration, wait: Duration) {
        self.least = Some(self.least.map_or(sample, |least| least.min(sample)));
        let is_longer = |&(at, peak): &(Instant, Duration)| peak > wait && now < at + PEAK_MEMORY;
        self.next_peak = self.next_peak.filter(is_longer).or(Some((now, wait)));
        self.peak = self.peak.filter(is_longer).or_else(|| self.next_peak.take());
        let confirmed = match self.last {
            Some((taken, _)) if now.saturating_duration_since(taken) < sample => return,
            Some((_, last)) => last.min(sample),
            None => sample,
        };
        self.prevailing = confirmed.max(self.prevailing / 2);
        self.last = Some((now, sample));
    }
}

#[cfg(test)]
mod tests;
