//! Decides when a connection sends large packets. Pure: time comes in as an argument.
//!
//! ```text
//!  plain ── fast and clean ──▶ rising ── the MTU changes ──▶ large ── slow or lossy ──▶ falling ── the MTU falls ──▶ plain
//! ```
//!
//! If the path's MTU shrinks under bulk in both directions, all acknowledgements are lost with the full packets that carry them, so quinn
//! finds no black hole. Therefore a backlogged connection that hears nothing *fragments*: its plain packets leave in parts that any path
//! carries. If packets then turn out to be lost, it falls, so that quinn searches for the MTU again.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use quinn::Side;

use crate::link::quic::socket::{Parts, Split};
use crate::stats::LargePackets;
use crate::wire::parts::Token;

/// The path is judged whenever packets have been in flight for so long.
const PERIOD: Duration = Duration::from_millis(100);
/// The acceptor's period before a rise, so that peers seldom rise together and hold up each other's acknowledgements.
const ACCEPTOR_PERIOD: Duration = Duration::from_millis(120);
/// Large packets are also judged so long after a loss, and fragments so long after they began, because few may be sent.
const AFTER_TROUBLE: Duration = Duration::from_millis(300);
/// One acknowledgement counts for at most this time, because a process may have been paused.
const MAX_WEIGHT: Duration = Duration::from_millis(40);

/// A change takes some twenty round trips with small packets, so only a LAN's are short enough.
const MAX_RTT: Duration = Duration::from_millis(5);

/// Large packets begin if less than the first part of the bytes is lost, and end above the second. Each lost datagram loses eleven.
const CLEAN: f64 = 0.0005;
const LOSSY: f64 = 0.01;

/// The wait before the next attempt. It doubles, unless the last one has lasted for the longest wait.
const WAITS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(32);

/// The connection has stalled if no acknowledgement has come for so long, or for half an RTT. A change then pauses, because both nodes
/// may be discarding each other's.
const STALL: Duration = Duration::from_millis(60);

/// A rise pings for at most so many round trips. Even on loopback they outlast quinn's least loss delay of 1 ms.
const MAX_PINGS: u32 = 128;
/// A fall adds a loss for so many acknowledgements, each of which shows room in the path's queue. A full queue drops the first burst.
const EXTRA_LOSSES: u32 = 6;

/// From this RTT on, large fillers are [spaced](Fillers::Spaced), because several would overflow the path's queue.
const SLOW_RTT: Duration = Duration::from_millis(40);

/// A packet with the longest DATAGRAM frame lacks at most so many bytes.
const FULL: u16 = 9;
/// quinn's least MTU. Only the loss of longer packets shows a black hole.
const MIN_MTU: u16 = 1200;

#[derive(Debug, Clone)]
pub(in crate::link::quic) struct Policy {
    /// The longest plain packet.
    max_plain: u16,
    /// Large packets begin at this rate in bytes per second, and end at half of it.
    min_rate: f64,
    token: Option<Token>,
    side: Side,
    size: Size,
    /// Whether the failure detector has probed since the last acknowledgement.
    silent: bool,
    /// See [`STALL`].
    stalls_at: Option<Instant>,
    /// Whether data was waiting at the last acknowledgement.
    backlogged: bool,
    can_fragment: bool,
    is_fragmenting: bool,
    /// From a stall with a backlog until a period without a loss.
    lossy: bool,
    change: Change,
    pings: Pings,
    /// What is left of [`EXTRA_LOSSES`].
    extra_losses: u32,
    /// When the packets of the last change were sent, and their length.
    discarded: Option<(RangeInclusive<Instant>, u16)>,
    period: Period,
    /// When the last change was decided, and how long after a fall the next has to wait.
    decided: Option<Instant>,
    wait: Duration,
}

/// It belongs to one of quinn's paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::link::quic) struct Size {
    mtu: u16,
    /// `Some` from the end of the rise to the end of the fall.
    parts: Option<Parts>,
}

impl Size {
    pub(in crate::link::quic) fn plain(mtu: u16) -> Self {
        Self { mtu, parts: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    None,
    /// A fall already discards full packets, which would take the fillers' room in the path's queue.
    Wanted,
    /// Full packets are discarded.
    Running,
    /// Since this time. The change begins again when a later packet is acknowledged.
    Paused(Instant),
}

/// How a change makes quinn count separate losses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::link::quic) enum Fillers {
    /// A filler that gets through follows each full one.
    Alternating,
    /// The full ones leave at intervals, so that quinn's timer declares them lost one by one. Only the last filler has to get through.
    /// The intervals must fit into a quarter of the RTT.
    Spaced,
}

/// Those of one rise.
#[derive(Debug, Clone, Default)]
struct Pings {
    count: u32,
    last: Option<Instant>,
}

impl Pings {
    /// Returns whether the next is due. They ignore the congestion window, so each waits for a round trip.
    fn on_ack(&mut self, now: Instant, newest: Instant) -> bool {
        let due = Some(newest) >= self.last;
        if due {
            *self = Self { count: self.count + 1, last: Some(now) };
        }
        due
    }
}

#[derive(Debug, Clone, Default)]
struct Period {
    last_ack: Option<Instant>,
    time: Duration,
    /// The part of `time` in which the path limited the sender.
    backlogged: Duration,
    acked: u64,
    lost: u64,
    /// When the first lost large packet was sent, or the first fragments were acknowledged.
    first_trouble: Option<Instant>,
    near: bool,
}

/// One acknowledgement: the bytes that it is for, and when the newest were sent.
#[derive(Debug, Clone, Copy)]
pub(in crate::link::quic) struct Ack {
    pub(in crate::link::quic) bytes: u64,
    pub(in crate::link::quic) newest: Instant,
    pub(in crate::link::quic) backlogged: bool,
}

impl Policy {
    pub(in crate::link::quic) fn new(max_plain: u16, min_rate: f64) -> Self {
        Self {
            max_plain,
            min_rate,
            token: None,
            side: Side::Client,
            size: Size::plain(MIN_MTU),
            silent: false,
            stalls_at: None,
            backlogged: false,
            can_fragment: true,
            is_fragmenting: false,
            lossy: false,
            change: Change::None,
            pings: Pings::default(),
            extra_losses: 0,
            discarded: None,
            period: Period::default(),
            decided: None,
            wait: Duration::ZERO,
        }
    }

    /// For a path whose MTU cannot shrink.
    pub(in crate::link::quic) fn without_fragments(self) -> Self {
        Self { can_fragment: false, ..self }
    }

    pub(in crate::link::quic) fn on_offer(&mut self, token: Token, side: Side) {
        (self.token, self.side) = (Some(token), side);
    }

    pub(in crate::link::quic) fn split(&self) -> Split {
        let (mtu, parts) = (self.size.mtu, self.parts());
        let limit = match self.size.parts {
            _ if self.is_discarding() => mtu - FULL - 1,
            Some(_) => u16::MAX,
            None => self.max_plain,
        };
        let fits_any_path = parts.is_some() || mtu <= MIN_MTU;
        let (silent, lossy) = (self.silent, self.lossy && fits_any_path);
        // quinn would pad a nearly full packet to the length of the one before it.
        let changing = self.change != Change::None;
        let batch = if changing { 1 } else { Split::batch_of(mtu, parts) };
        // quinn's probes of the MTU must find out what the path itself carries.
        let max_split = if self.is_fragmenting { mtu } else { u16::MAX };
        Split { limit, parts, max_split, fits_any_path, silent, lossy, changing, batch }
    }

    fn parts(&self) -> Option<Parts> {
        let token = self.token.filter(|_| self.is_fragmenting);
        token.map(|token| Parts { token, datagram: MIN_MTU }).or(self.size.parts)
    }

    fn can_change(&self) -> bool {
        self.token.is_some() && self.size.mtu > MIN_MTU + 4 * FULL
    }

    fn is_discarding(&self) -> bool {
        match self.change {
            Change::Wanted => self.parts().is_some(),
            change => change == Change::Running,
        }
    }

    fn check_stall(&mut self, now: Instant) {
        let is_stalled = Some(now) > self.stalls_at;
        self.lossy |= is_stalled && self.backlogged && self.token.is_some();
        if is_stalled && self.is_discarding() {
            self.change = Change::Paused(now);
        }
    }

    /// Whether a rise sends pings instead of stream data.
    pub(in crate::link::quic) fn is_pinging(&self) -> bool {
        self.is_discarding() && self.parts().is_none() && self.pings.count < MAX_PINGS
    }

    fn wants_extra_loss(&self) -> bool {
        self.is_discarding() && self.extra_losses > 0
    }

    pub(in crate::link::quic) fn take_extra_loss(&mut self) -> bool {
        let wanted = self.wants_extra_loss();
        self.extra_losses -= u32::from(wanted);
        wanted
    }

    pub(in crate::link::quic) fn is_silent(&self) -> bool {
        self.silent
    }

    /// The failure detector sends a probe.
    pub(in crate::link::quic) fn on_probe(&mut self) {
        self.silent = true;
    }

    /// What is in use, and the longest datagram.
    pub(in crate::link::quic) fn status(&self) -> (LargePackets, u16) {
        match (self.token, self.size.parts) {
            (_, Some(parts)) if self.size.mtu > parts.datagram => {
                (LargePackets::InUse, parts.datagram)
            }
            (Some(_), _) => (LargePackets::Available, self.size.mtu),
            (None, _) => (LargePackets::Off, self.size.mtu),
        }
    }

    /// quinn does not say when it begins a path, or returns to the last one. So each send names its `size`.
    pub(in crate::link::quic) fn on_sent(&mut self, now: Instant, size: Size) {
        if std::mem::replace(&mut self.size, size) != size {
            (self.change, self.period) = (Change::None, Period::default());
            self.is_fragmenting = false;
        }
        self.check_stall(now);
        // A busy host often stalls briefly.
        let is_unheard = self.backlogged && self.stalls_at.is_some_and(|at| now > at + STALL);
        let is_plain = self.parts().is_none() && self.change == Change::None;
        if is_unheard && is_plain && self.can_fragment && self.can_change() {
            (self.is_fragmenting, self.period) = (true, Period::default());
        }
        if self.is_discarding() {
            let first = self.discarded.take().map_or(now, |(sent, _)| *sent.start());
            self.discarded = Some((first..=now, self.size.mtu));
        }
    }

    /// Returns whether a change is to begin, or needs more fillers.
    pub(in crate::link::quic) fn on_ack(&mut self, now: Instant, ack: Ack) -> bool {
        self.check_stall(now);
        (self.backlogged, self.silent) = (ack.backlogged, false);
        let rtt = now.duration_since(ack.newest);
        self.stalls_at = Some(now + STALL.max(rtt / 2));
        if matches!(self.change, Change::Paused(since) if ack.newest >= since) {
            // A full packet may have got through, which resets quinn's count.
            (self.change, self.discarded) = (Change::Wanted, None);
            return true;
        }
        if self.is_pinging() {
            return self.pings.on_ack(now, ack.newest);
        }
        if self.token.is_none() || self.change != Change::None {
            return self.wants_extra_loss();
        }
        let period = &mut self.period;
        let since = period.last_ack.replace(now).map_or(ack.newest, |last| last.max(ack.newest));
        let weight = now.duration_since(since).min(MAX_WEIGHT);
        period.time += weight;
        period.backlogged += weight * u32::from(ack.backlogged);
        period.acked += ack.bytes;
        period.near |= rtt <= MAX_RTT;
        period.first_trouble = period.first_trouble.or(self.is_fragmenting.then_some(now));
        let since_trouble = period.first_trouble.map(|sent| now.duration_since(sent));
        let length = match (self.side, self.size.parts) {
            (Side::Server, None) => ACCEPTOR_PERIOD,
            _ => PERIOD,
        };
        if period.time < length && since_trouble < Some(AFTER_TROUBLE) {
            return false;
        }
        let next = Period { last_ack: Some(now), ..Period::default() };
        let Period { time, backlogged, acked, lost, near, .. } = std::mem::replace(period, next);
        let (rate, loss) = (acked as f64 / time.as_secs_f64(), lost as f64 / acked as f64);
        self.lossy &= lost > 0;
        let lasted = self.decided.map_or(Duration::MAX, |at| now.duration_since(at));
        let wanted = match self.size.parts {
            _ if self.is_fragmenting => {
                self.is_fragmenting = lost > 0;
                self.is_fragmenting
            }
            None => near && rate >= self.min_rate && loss < CLEAN && lasted >= self.wait,
            Some(_) => loss > LOSSY || (rate < self.min_rate / 2.0 && 2 * backlogged >= time),
        };
        if !wanted || !self.can_change() {
            return false;
        }
        self.decide(now);
        (self.change, self.discarded, self.pings) = (Change::Wanted, None, Pings::default());
        true
    }

    fn decide(&mut self, now: Instant) {
        let lasted = now.duration_since(self.decided.replace(now).unwrap_or(now));
        if self.size.parts.is_some() {
            let doubled = if lasted < *WAITS.end() { 2 * self.wait } else { Duration::ZERO };
            self.wait = doubled.clamp(*WAITS.start(), *WAITS.end());
        }
    }

    /// Returns `None` if no change is wanted any more. From then on full packets are discarded. `rtt` is the smoothed one.
    pub(in crate::link::quic) fn begin_change(&mut self, rtt: Duration) -> Option<Fillers> {
        if self.change != Change::Wanted {
            return None;
        }
        let (fillers, extra_losses) = match self.parts() {
            None => (Fillers::Alternating, 0),
            Some(_) if self.size.parts.is_some() && rtt >= SLOW_RTT => (Fillers::Spaced, 0),
            Some(_) => (Fillers::Alternating, EXTRA_LOSSES),
        };
        (self.change, self.extra_losses) = (Change::Running, extra_losses);
        Some(fillers)
    }

    /// Packets are lost, the last of which left at `sent`. Returns the bytes that the path has dropped, or else as an error how many
    /// packets this node has discarded.
    pub(in crate::link::quic) fn on_loss(&mut self, sent: Instant, bytes: u64) -> Result<u64, u64> {
        if let Some((_, len)) = self.discarded.as_ref().filter(|(times, _)| times.contains(&sent)) {
            return Err(bytes.div_ceil((*len).into()));
        }
        self.period.lost += bytes;
        self.period.first_trouble = self.period.first_trouble.or(self.size.parts.and(Some(sent)));
        let parts = self.size.parts.map_or(1, |parts| self.size.mtu.div_ceil(parts.datagram));
        Ok(bytes.div_ceil(parts.into()))
    }

    /// quinn has found a larger MTU for the path that had `size`, or a black hole. Returns whether that has ended a change.
    pub(in crate::link::quic) fn on_mtu(&mut self, size: &mut Size, mtu: u16) -> bool {
        let Size { mtu: before, parts } = *size;
        let running = self.is_discarding() || matches!(self.change, Change::Paused(_));
        let parts = match parts {
            _ if mtu >= before => parts,
            None if running && !self.is_fragmenting => {
                self.token.map(|token| Parts { token, datagram: before })
            }
            _ => None,
        };
        if mtu < before {
            // Otherwise the black hole is a real one: the datagrams are too long by now.
            if let (Change::None, Some(_), Some(at)) =
                (self.change, size.parts, self.period.last_ack)
            {
                self.decide(at);
            }
            (self.change, self.is_fragmenting) = (Change::None, false);
        }
        *size = Size { mtu, parts };
        (self.size, self.period) =
            (*size, Period { last_ack: self.period.last_ack, ..Period::default() });
        running && mtu < before
    }
}

#[cfg(test)]
mod tests;
