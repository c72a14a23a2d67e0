//! Nodes with a connection per pair, packet by packet, without QUIC and TLS: little work, so that
//! tests can run many links. What it takes over from quinn decides how a controller fares:
//!
//! * its pacer, for Cubic: bursts of ten packets or two milliseconds, at 5/4 of a window per round trip;
//! * an acknowledgement for every second packet, or 5 ms later, or at once if one is missing;
//! * **a node that has tells waiting and may not send them does not acknowledge either**, so what it
//!   receives is acknowledged late when its own direction is slow;
//! * timestamps with what is sent, each answered with the next packet;
//! * losses after 5/4 of a round trip, and probes when nothing is heard.

mod end;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use super::super::Mark;
use crate::simulation::unstable::{BBR_PACKET, Bbr, Pipe, Running};
use end::Sent;
pub(in crate::backend::congestion) use end::{Control, End, Pacer};

pub(in crate::backend::congestion) const MTU: u64 = 1452;

/// A packet that carries only an acknowledgement, and one that carries only gossip.
const ACK: u64 = 40;
const GOSSIP: u64 = 260;

/// How often each node gossips by default.
const GOSSIPS: Duration = Duration::from_millis(20);

const MAX_ACK_DELAY: Duration = Duration::from_millis(5);

/// A packet on its way.
#[derive(Default)]
struct Packet {
    sent: Duration,
    number: u64,
    size: u64,
    eliciting: bool,
    content: Option<u64>,
    gossip: Vec<Duration>,
    acks: Vec<u64>,
    /// The timestamp that the packet carries.
    timestamp: Option<Mark>,
    /// How long the other end's timestamps took.
    took: Vec<(Mark, Duration)>,
}

enum Event {
    /// Something may have to be sent.
    Poll(usize),
    Arrive(usize, Packet),
    Gossip(usize),
    Check(usize),
    Bbr,
}

type Change = Box<dyn Fn(&mut Pipe)>;

/// Connections, each of two ends that follow each other, through two pipes.
pub(in crate::backend::congestion) struct Model {
    pub(in crate::backend::congestion) ends: Vec<End>,
    pipes: [Running; 2],
    changes: Vec<(Duration, Change)>,
    queue: BinaryHeap<Reverse<(Duration, u64)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    count: u64,
    gossip_interval: Duration,
    bbr: Bbr,
    /// How many packets the BBR flow had delivered at the start of each second.
    bbr_delivered: Vec<u64>,
}

impl Model {
    pub(in crate::backend::congestion) fn new(pipes: [Pipe; 2], seed: u64) -> Self {
        let [there, back] = pipes;
        Self {
            ends: Vec::new(),
            pipes: [Running::new(there, seed), Running::new(back, !seed)],
            changes: Vec::new(),
            queue: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            count: 0,
            gossip_interval: GOSSIPS,
            bbr: Bbr::default(),
            bbr_delivered: Vec::new(),
        }
    }

    /// Adds a connection; the first end sends through the first pipe.
    pub(in crate::backend::congestion) fn connect(mut self, there: End, mut back: End) -> Self {
        back.way = 1;
        self.ends.extend([there, back]);
        self
    }

    pub(in crate::backend::congestion) fn gossip_every(self, gossip_interval: Duration) -> Self {
        Self { gossip_interval, ..self }
    }

    /// Adds a flow of the kernel's TCP through the first pipe, from this second on. It never stalls.
    pub(in crate::backend::congestion) fn with_bbr(mut self, from: u64) -> Self {
        self.at(Duration::from_secs(from), Event::Bbr);
        self
    }

    /// Its bytes per second between two seconds before the last.
    pub(in crate::backend::congestion) fn bbr_rate(&self, from: u64, to: u64) -> f64 {
        let packets = self.bbr_delivered[to as usize] - self.bbr_delivered[from as usize];
        (packets * BBR_PACKET as u64) as f64 / (to - from) as f64
    }

    /// Both pipes change at so many seconds.
    pub(in crate::backend::congestion) fn change(
        mut self,
        at: u64,
        change: impl Fn(&mut Pipe) + 'static,
    ) -> Self {
        self.changes.push((Duration::from_secs(at), Box::new(change)));
        self
    }

    /// Packets that found no room in a pipe.
    pub(in crate::backend::congestion) fn dropped(&self, pipe: usize) -> u64 {
        self.pipes[pipe].counts.overflowed
    }

    pub(in crate::backend::congestion) fn run(mut self, seconds: u64) -> Self {
        for n in 0..self.ends.len() {
            // They do not gossip in step.
            let begin = self.ends[n - n % 2].connects
                + self.gossip_interval * n as u32 / self.ends.len() as u32;
            self.at(begin, Event::Gossip(n));
            self.at(begin, Event::Check(n));
            for (from, _) in self.ends[n].tells.clone() {
                self.at(from, Event::Poll(n));
            }
        }
        self.changes.sort_by_key(|(at, _)| Reverse(*at));
        while let Some(Reverse((now, id))) = self.queue.pop() {
            if now.as_secs() >= seconds {
                break;
            }
            while let Some((_, change)) = self.changes.pop_if(|(at, _)| *at <= now) {
                self.pipes.iter_mut().for_each(|running| change(&mut running.pipe));
            }
            let slot = (id & 0xff_ffff) as usize;
            self.free.push(slot);
            let event = self.events[slot].take();
            if let Some(Event::Poll(n) | Event::Arrive(n, _) | Event::Check(n)) = event
                && let Some(until) = self.ends[n].stalls.and_then(|stalls| stalls.until(now))
            {
                self.at(until, event.expect("it has matched"));
                continue;
            }
            match event {
                Some(Event::Poll(n)) => self.poll(now, n),
                Some(Event::Arrive(n, packet)) => self.arrive(now, n, packet),
                Some(Event::Gossip(n)) => {
                    self.ends[n].gossip.push_back(now);
                    self.at(now + self.gossip_interval, Event::Gossip(n));
                    match self.ends[n].stalls.and_then(|stalls| stalls.until(now)) {
                        Some(until) => self.at(until, Event::Poll(n)),
                        None => self.poll(now, n),
                    }
                }
                Some(Event::Check(n)) => self.check(now, n),
                Some(Event::Bbr) => {
                    self.bbr_delivered.resize(now.as_secs() as usize + 1, self.bbr.delivered);
                    let [there, back] = &mut self.pipes;
                    self.bbr.step(now, || Some(there.pass(now, BBR_PACKET)?.at + back.pipe.delay));
                    self.at(now + Duration::from_millis(1), Event::Bbr);
                }
                None => {}
            }
        }
        self
    }

    fn at(&mut self, time: Duration, event: Event) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.count += 1;
        self.queue.push(Reverse((time, self.count << 24 | slot as u64)));
    }

    /// Sends all that may be sent, as `quinn_proto::Connection::poll_transmit`.
    fn poll(&mut self, now: Duration, n: usize) {
        let end = &mut self.ends[n];
        end.must_ack |= end.since.is_some_and(|since| now - since >= MAX_ACK_DELAY);
        loop {
            let end = &mut self.ends[n];
            // As after a handshake, the round trip is known before the first tell.
            let telling =
                end.srtt.is_some() && end.tells.iter().any(|&(from, to)| from <= now && now < to);
            let waits = telling || !end.again.is_empty() || !end.gossip.is_empty();
            if !waits && end.probes == 0 {
                end.limited = true;
                if !end.must_ack {
                    return;
                }
                let acks = std::mem::take(&mut end.unacked);
                (end.must_ack, end.since) = (false, None);
                let took = std::mem::take(&mut end.took);
                let packet = Packet { sent: now, size: ACK, acks, took, ..Packet::default() };
                self.transmit(now, n, packet);
                continue;
            }
            end.limited = false;
            if end.probes == 0 {
                // As the send window.
                let window = end.control.window().min(32 << 20);
                if end.in_flight + MTU >= window {
                    return;
                }
                let srtt = end.rtt();
                if let Some(at) = end.control.wait(now, &mut end.pacer, srtt) {
                    // tokio's timers ring at whole milliseconds.
                    let at = Duration::from_millis(at.as_nanos().div_ceil(1_000_000) as u64);
                    if end.pacer.timer.is_none_or(|timer| timer <= now || timer > at) {
                        end.pacer.timer = Some(at);
                        self.at(at, Event::Poll(n));
                    }
                    return;
                }
            }
            end.probes = end.probes.saturating_sub(1);
            let content = end.again.pop_front().or_else(|| {
                telling.then(|| {
                    end.content += 1;
                    end.content
                })
            });
            let size = if content.is_some() { MTU } else { GOSSIP };
            end.pacer.tokens -= size as f64;
            let gossip: Vec<_> = end.gossip.drain(..).collect();
            let number = end.next;
            end.next += 1;
            end.in_flight += size;
            end.outstanding.push_back(Sent {
                number,
                at: now,
                size,
                content,
                gossip: gossip.clone(),
            });
            // A full packet has no room for an acknowledgement that can wait.
            let acks = match end.must_ack || size < MTU {
                true => {
                    (end.must_ack, end.since) = (false, None);
                    std::mem::take(&mut end.unacked)
                }
                false => Vec::new(),
            };
            let timestamp = end.control.sent(now, size);
            let took = std::mem::take(&mut end.took);
            self.transmit(
                now,
                n,
                Packet {
                    sent: now,
                    number,
                    size,
                    eliciting: true,
                    content,
                    gossip,
                    acks,
                    timestamp,
                    took,
                },
            );
        }
    }

    fn transmit(&mut self, now: Duration, n: usize, packet: Packet) {
        let way = self.ends[n].way;
        match self.pipes[way].pass(now, packet.size as usize) {
            Some(passage) => self.at(passage.at, Event::Arrive(n ^ 1, packet)),
            // The next acknowledgement says the same again.
            None => self.ends[n].unacked.extend(packet.acks),
        }
    }

    fn arrive(&mut self, now: Duration, n: usize, packet: Packet) {
        let end = &mut self.ends[n];
        for (timestamp, took) in packet.took {
            end.control.took(now, timestamp, took);
        }
        if let Some(timestamp) = packet.timestamp {
            end.took.push((timestamp, now - packet.sent));
            end.must_ack = true;
        }
        if packet.eliciting {
            end.unacked.push(packet.number);
            end.since.get_or_insert(now);
            let missing = packet.number != end.newest + 1 && end.newest > 0;
            end.newest = end.newest.max(packet.number);
            end.must_ack |= end.unacked.len() > 1 || missing;
            if end.unacked.len() == 1 {
                self.at(now + MAX_ACK_DELAY, Event::Poll(n));
            }
        }
        let end = &mut self.ends[n];
        let fresh = packet.content.is_some_and(|content| {
            let place = content as usize;
            end.arrived.resize(end.arrived.len().max(place + 1), false);
            !std::mem::replace(&mut end.arrived[place], true)
        });
        let sender = &mut self.ends[n ^ 1];
        if fresh {
            sender.ways.push((now, now - packet.sent));
            let second = now.as_secs() as usize;
            sender.goodput.resize(sender.goodput.len().max(second + 1), 0);
            sender.goodput[second] += MTU;
        }
        sender.delays.extend(packet.gossip.iter().map(|&at| (at, now - at)));
        if !packet.acks.is_empty() {
            self.ack(now, n, &packet.acks);
        }
        self.poll(now, n);
    }

    fn ack(&mut self, now: Duration, n: usize, acks: &[u64]) {
        let end = &mut self.ends[n];
        let srtt = end.rtt();
        let mut newest = None;
        let mut acks = acks.to_vec();
        acks.sort_unstable();
        for number in acks {
            let Ok(place) = end.outstanding.binary_search_by_key(&number, |sent| sent.number)
            else {
                continue;
            };
            let Some(sent) = end.outstanding.remove(place) else { continue };
            end.in_flight -= sent.size;
            end.control.acked(now, sent.at, sent.size, end.limited, srtt);
            if end.largest.is_none_or(|largest| number > largest) {
                end.largest = Some(number);
                newest = Some(sent.at);
            }
            end.heard = now;
        }
        if end.heard != now {
            return;
        }
        end.control.end_acks(now, end.in_flight, end.limited);
        end.expired = 0;
        if let Some(sent) = newest {
            let rtt = now - sent;
            end.latest = rtt;
            end.deviation = match end.srtt {
                Some(srtt) => (end.deviation * 3 + srtt.abs_diff(rtt)) / 4,
                None => rtt / 2,
            };
            end.srtt = Some(end.srtt.map_or(rtt, |srtt| (srtt * 7 + rtt) / 8));
        }
        self.lose(now, n);
    }

    /// Takes for lost what a later packet has overtaken by a quarter of a round trip.
    fn lose(&mut self, now: Duration, n: usize) {
        let end = &mut self.ends[n];
        let Some(largest) = end.largest else { return };
        let patience = end.rtt().max(end.latest).mul_f64(1.25).max(Duration::from_millis(1));
        let (mut bytes, mut first, mut last) = (0, None, Duration::ZERO);
        let mut place = 0;
        while let Some(sent) = end.outstanding.get(place)
            && sent.number < largest
        {
            if now - sent.at < patience {
                place += 1;
                continue;
            }
            let Some(sent) = end.outstanding.remove(place) else { break };
            bytes += sent.size;
            end.in_flight -= sent.size;
            first.get_or_insert(sent.at);
            last = sent.at;
            end.again.extend(sent.content);
            end.gossip.extend(sent.gossip);
        }
        if let Some(first) = first {
            let persistent = last - first > end.patience() * 3;
            end.control.lost(now, last, bytes, persistent);
        }
    }

    /// Acknowledges what waits for it, and probes when nothing is heard.
    fn check(&mut self, now: Duration, n: usize) {
        self.lose(now, n);
        let end = &mut self.ends[n];
        let last = end.outstanding.back().map(|sent| sent.at.max(end.heard));
        if last.is_some_and(|last| now - last > end.patience()) {
            end.expired += 1;
            end.probes = 2;
            self.poll(now, n);
        }
        self.at(now + Duration::from_millis(5), Event::Check(n));
    }
}
