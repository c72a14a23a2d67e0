//! Decides which of a connection's packets leave, and in what form. Pure: time comes in as an argument.
//!
//! ```text
//!  plain ── fast and clean ──▶ rising ── the MTU changes ──▶ large ── slow or lossy ──▶ falling ── the MTU falls ──▶ plain
//! ```
//!
//! While stream data waits, quinn fills every packet with it, also one that carries an ACK. If the path drops full packets in both
//! directions, neither node learns of its losses. So a connection that gets no acknowledgements [*drains*](Gate::Drain) its backlog, and
//! so does one that falls.
//!
//! If the path's MTU shrinks, the connection falls back to 1200 bytes and searches again. On a slow or long path, the peer may briefly be
//! reported unreachable meanwhile. If the path drops even packets of 1200 bytes, the peer is reported unreachable within a few seconds,
//! with the cause `SmallMtu`. On a long path that drops such packets in both directions, the cause may be `Silent` instead, and the peer
//! may alternate between reachable and unreachable.

use std::mem::{replace, take};
use std::time::{Duration, Instant};

use quinn::Side;

use super::judge::{Ack, Judge};
use crate::backend::quic::socket::{Parts, Split};
use crate::telemetry::stats::LargePackets;
use crate::wire::parts::Token;

/// The most round trips for which a connection pings. Even on loopback they outlast quinn's least loss delay of 1 ms.
const MAX_PINGS: u32 = 128;

/// Losses within this time after the end of a [`Doubt`] confirm it.
const DOUBT: Duration = Duration::from_secs(3);

/// A packet with the longest DATAGRAM frame lacks at most so many bytes.
const FULL: u16 = 9;
/// quinn's least MTU. Every path carries such packets, and only the loss of longer ones shows a black hole.
pub(in crate::backend::quic) const MIN_MTU: u16 = 1200;

#[derive(Debug, Clone, Default)]
pub(in crate::backend::quic) struct Policy {
    /// The longest plain packet.
    max_plain: u16,
    /// Whether the carrier retransmits by itself, so that a silence says nothing of packet sizes.
    is_reliable: bool,
    /// The peer's offer to join parts, and this node's side.
    offer: Option<(Token, Side)>,
    size: Size,
    judge: Judge,
    change: Option<Change>,
    pings: Pings,
    silence: Silence,
    doubt: Option<Doubt>,
    /// As in [`Ack`], of all acknowledgements.
    newest_long: Option<Instant>,
}

/// It belongs to one of quinn's paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::backend::quic) struct Size {
    pub(in crate::backend::quic) mtu: u16,
    /// `Some` from the end of the rise to the end of the fall.
    parts: Option<Parts>,
}

impl Size {
    pub(in crate::backend::quic) fn plain(mtu: u16) -> Self {
        Self { mtu, parts: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::backend::quic) enum Change {
    /// `has_fillers`: whether enough are on their way, as far as this node knows.
    Rise {
        has_fillers: bool,
    },
    Fall,
}

/// What takes the place of the congestion window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::backend::quic) enum Gate {
    #[default]
    Window,
    /// Only [exempt](crate::backend::quic::path::Path::exempt) packets leave.
    Closed,
    /// quinn makes packets of all its data, and the socket discards all but a few small ones. Then ACKs leave in packets of their own.
    /// quinn repeats the data once it has declared it lost.
    Drain,
}

/// Small packets whose acknowledgements make quinn declare discarded ones lost. They ignore the congestion window, so each waits for a
/// round trip.
#[derive(Debug, Clone, Copy, Default)]
struct Pings {
    count: u32,
    last: Option<Instant>,
    is_due: bool,
}

/// The time since the last acknowledgement.
#[derive(Debug, Clone, Copy, Default)]
struct Silence {
    /// Those of the failure detector, and the pings between them. A few for each probe, because the peer may respond without an ACK.
    probes: u32,
    pings: u32,
    /// Whether packets have arrived since the first probe.
    is_heard: bool,
    /// Whether the backlog drains once, for the last probe, and whether it does all the time, for the ACKs that the peer is owed.
    drains_once: bool,
    drains: bool,
}

/// Long packets have not got through. If that happens again before any does, the MTU has probably shrunk.
#[derive(Debug, Clone, Copy)]
struct Doubt {
    at: Instant,
    /// When the first acknowledgement after it came.
    ended: Option<Instant>,
}

/// What quinn has made for one send.
#[derive(Debug, Clone, Copy)]
pub(in crate::backend::quic) struct Sent {
    pub(in crate::backend::quic) size: Size,
    pub(in crate::backend::quic) bytes: u64,
    /// Whether the path has had an acknowledgement.
    pub(in crate::backend::quic) is_validated: bool,
    /// Whether packets have arrived since the last send.
    pub(in crate::backend::quic) is_response: bool,
}

impl Policy {
    pub(in crate::backend::quic) fn new(max_plain: u16, min_rate: f64, is_reliable: bool) -> Self {
        let (size, judge) = (Size::plain(MIN_MTU), Judge::new(min_rate));
        Self { max_plain, is_reliable, size, judge, ..Self::default() }
    }

    pub(in crate::backend::quic) fn on_offer(&mut self, token: Token, side: Side) {
        self.offer = Some((token, side));
    }

    /// How packets leave as a rule.
    pub(in crate::backend::quic) fn split(&self) -> Split {
        let Size { mtu, parts } = self.size;
        let limit = if parts.is_some() { u16::MAX } else { self.max_plain };
        // Only a whole send can be discarded. quinn would also pad a nearly full packet to the length of the one before it.
        let is_alone = self.change.is_some() || self.gate() == Gate::Drain;
        let batch = if is_alone { 1 } else { Split::batch_of(mtu, parts) };
        Split { limit, parts, batch }
    }

    pub(in crate::backend::quic) fn gate(&self) -> Gate {
        match self.change {
            _ if self.silence.drains_once || self.silence.drains => Gate::Drain,
            Some(Change::Fall) => Gate::Drain,
            Some(Change::Rise { .. }) if self.pings.count < MAX_PINGS => Gate::Closed,
            _ => Gate::Window,
        }
    }

    /// What is in use, and the longest datagram.
    pub(in crate::backend::quic) fn status(&self) -> (LargePackets, u16) {
        match (self.offer, self.size.parts) {
            (_, Some(parts)) if self.size.mtu > parts.datagram => {
                (LargePackets::InUse, parts.datagram)
            }
            (Some(_), _) => (LargePackets::Available, self.size.mtu),
            (None, _) => (LargePackets::Off, self.size.mtu),
        }
    }

    pub(in crate::backend::quic) fn is_silent(&self) -> bool {
        self.silence.probes > 0
    }

    pub(in crate::backend::quic) fn has_doubt(&self) -> bool {
        self.doubt.is_some() && self.size.mtu > MIN_MTU
    }

    /// The failure detector probes, because packets are unacknowledged.
    pub(in crate::backend::quic) fn on_probe(&mut self) {
        let silence = &mut self.silence;
        silence.probes += 1;
        silence.drains = silence.is_heard && !self.is_reliable;
        // Ever more rarely, because a long pause inflates the RTT, and so delays the repeat of what was discarded just before its end.
        silence.drains_once = silence.probes.is_power_of_two() && !self.is_reliable;
    }

    /// No backlog is in the way of small packets. Returns whether any are due.
    pub(in crate::backend::quic) fn take_ping(&mut self) -> bool {
        self.silence.drains_once = false;
        take(&mut self.pings.is_due)
    }

    /// Whether those are the fillers of a change. A fall without them takes a round trip for each loss.
    pub(in crate::backend::quic) fn wants_fillers(&self) -> bool {
        self.change.is_some() && self.offer.is_some() && !self.is_silent()
    }

    /// The fillers for this change are about to be sent.
    pub(in crate::backend::quic) fn take_change(&mut self) -> Option<Change> {
        let change = self.change;
        if let Some(Change::Rise { has_fillers }) = &mut self.change {
            *has_fillers = true;
        }
        change
    }

    /// Returns how these packets leave, unless they follow the [rule](Self::split). While the backlog drains, a small one is discarded
    /// too, unless it `may_leave`.
    pub(in crate::backend::quic) fn on_sent(
        &mut self,
        now: Instant,
        Sent { size, bytes, is_validated, is_response }: Sent,
        may_leave: impl FnOnce() -> bool,
    ) -> Option<Split> {
        // quinn does not say when it begins a path, or returns to the last one.
        if replace(&mut self.size, size) != size {
            self.change = None;
            self.judge.restart();
        }
        self.silence.is_heard |= is_response && self.is_silent();
        // quinn may send little before the peer has validated the path (RFC 9000, section 8), and each packet asks for that.
        if !is_validated && is_response {
            return None;
        }
        let (is_long, drains) = (bytes > u64::from(MIN_MTU), self.gate() == Gate::Drain);
        // A peer that is heard probably hears too, and only the probes were lost. A short response shows that no backlog is in the way.
        if is_response && !is_long && self.silence.pings < 8 * self.silence.probes {
            (self.silence.pings, self.pings.is_due) = (self.silence.pings + 1, true);
        }
        if is_long && drains && self.is_silent() {
            self.doubt(now, now);
        }
        let discards = match self.change {
            _ if drains => is_long || !may_leave(),
            change => change.is_some() && bytes >= u64::from(size.mtu - FULL),
        };
        // The probe itself was in one of these packets.
        self.pings.is_due |= discards && self.silence.drains_once;
        discards.then(|| Split { limit: 0, ..self.split() })
    }

    pub(in crate::backend::quic) fn on_ack(&mut self, now: Instant, ack: Ack) {
        if take(&mut self.silence).probes > 0 {
            self.pings = Pings::default();
        }
        self.newest_long = self.newest_long.max(ack.newest_long);
        self.doubt.take_if(|doubt| {
            doubt.ended.get_or_insert(now);
            ack.newest_long > Some(doubt.at)
        });
        // Without fillers, only data can make quinn find a black hole.
        self.change.take_if(|_| self.offer.is_none() && !ack.has_discards);
        let Pings { count, last, .. } = self.pings;
        if (self.change.is_some() || ack.has_discards) && Some(ack.newest) >= last {
            self.pings = Pings { count: count + 1, last: Some(now), is_due: count < MAX_PINGS };
        }
        let is_large = self.size.parts.is_some();
        if let (None, Some((_, side))) = (self.change, self.offer)
            && self.judge.on_ack(now, ack, side, is_large)
        {
            self.begin(if is_large { Change::Fall } else { Change::Rise { has_fillers: false } });
        }
    }

    /// The path has lost packets, the last of which left at `sent`. Returns the bytes of the datagrams that it has dropped.
    pub(in crate::backend::quic) fn on_loss(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
    ) -> u64 {
        if Some(sent) > self.newest_long && bytes >= 2 * u64::from(self.size.mtu) {
            self.doubt(now, sent);
        }
        if self.judge.on_loss(bytes) && self.size.parts.is_some() {
            self.begin(Change::Fall);
        } else if self.change.is_some() {
            self.begin(Change::Rise { has_fillers: false });
        }
        let parts = self.size.parts.map_or(1, |parts| self.size.mtu.div_ceil(parts.datagram));
        bytes.div_ceil(parts.into())
    }

    /// quinn has found a larger MTU for the path that had `size`, or a black hole.
    pub(in crate::backend::quic) fn on_mtu(&mut self, size: &mut Size, mtu: u16) {
        if mtu < size.mtu {
            let change = self.change.take();
            if change.is_none() && size.parts.is_some() {
                // The black hole is a real one: the datagrams are too long by now.
                self.judge.on_change(true);
            }
            size.parts =
                self.parts(size.mtu).filter(|_| matches!(change, Some(Change::Rise { .. })));
        }
        size.mtu = mtu;
        self.size = *size;
        self.judge.restart();
    }

    /// `sent`: when the packets left that give reason for it.
    fn doubt(&mut self, now: Instant, sent: Instant) {
        match self.doubt.and_then(|last| last.ended) {
            Some(ended) if sent < ended => return,
            Some(ended) if sent < ended + DOUBT => self.begin(Change::Fall),
            _ => {}
        }
        self.doubt = Some(Doubt { at: now, ended: None });
    }

    /// Starts a change. It restarts or replaces a rise in progress, but never interrupts a fall.
    fn begin(&mut self, change: Change) {
        if self.size.mtu > MIN_MTU + 4 * FULL && self.change != Some(Change::Fall) {
            if self.change.replace(change).is_none() {
                self.judge.on_change(self.size.parts.is_some());
            }
            self.pings = Pings { is_due: true, ..Pings::default() };
        }
    }

    fn parts(&self, datagram: u16) -> Option<Parts> {
        self.offer.map(|(token, _)| Parts { token, datagram })
    }
}

#[cfg(test)]
mod tests;
