//! The policy, beside a flow with a given rate and loss.

use std::time::Duration;

use super::*;

const MS: Duration = Duration::from_millis(1);
const FAST: u64 = 100_000;

fn ack(bytes: u64, newest: Instant) -> Ack {
    let newest_long = (bytes > 1200).then_some(newest);
    Ack { bytes, newest, newest_long, backlogged: true, has_discards: false }
}

struct Flow(Policy, Instant);

impl Flow {
    fn new() -> Self {
        let mut policy = Policy::new(6500, 60e6, false);
        policy.on_mtu(&mut Size::plain(1200), 1471);
        policy.on_offer(Token(1), Side::Client);
        Self(policy, Instant::now())
    }

    /// Carries `bytes` in each millisecond. Returns after how many the size has changed, if it does within a minute.
    fn carry(&mut self, bytes: u64, lost: u64, rtt: u32, backlogged: bool) -> Option<u32> {
        self.begin(bytes, lost, rtt, backlogged).inspect(|_| self.finish())
    }

    fn begin(&mut self, bytes: u64, lost: u64, rtt: u32, backlogged: bool) -> Option<u32> {
        let Self(policy, now) = self;
        let took = (1..60_000).find(|_| {
            *now += MS;
            if lost > 0 {
                policy.on_loss(*now, *now - 2 * rtt * MS, lost);
            }
            policy.on_ack(*now, Ack { backlogged, ..ack(bytes, *now - rtt * MS) });
            policy.take_ping()
        })?;
        Some(took)
    }

    fn finish(&mut self) {
        let size = &mut self.0.size.clone();
        self.0.on_mtu(size, 1200);
        self.0.on_mtu(size, if size.parts.is_some() { 15_194 } else { 1471 });
    }

    /// Returns whether a ping is due.
    fn ack(&mut self, bytes: u64, has_discards: bool) -> bool {
        self.1 += MS / 4;
        self.0.on_ack(self.1, Ack { has_discards, ..ack(bytes, self.1 - MS) });
        self.0.take_ping()
    }

    /// Returns whether the packet leaves.
    fn send(&mut self, bytes: u64, is_new: bool, is_response: bool) -> bool {
        let sent = Sent { size: self.0.size, bytes, is_validated: !is_new, is_response };
        !self.0.on_sent(self.1, sent, || is_response).is_some_and(Split::discards)
    }
}

#[test]
fn pings_wait_for_a_round_trip_and_are_bounded() {
    let mut flow = Flow::new();
    for lost in [0, FAST].repeat(2) {
        flow.begin(FAST, lost, 1, true).unwrap();
        let pings = [40, 4000].map(|acks| (0..acks).filter(|_| flow.ack(1, true)).count() as u32);
        // A loss begins a fall, so the acknowledgement after it has had the first ping.
        assert_eq!(pings, [10, MAX_PINGS - 10 - u32::from(lost > 0)]);
        assert_ne!(flow.0.gate(), Gate::Closed, "stream data must not wait for ever");
        flow.finish();
    }
}

#[test]
fn a_silent_connection_drains_ever_more_rarely_unless_it_hears_the_peer() {
    let mut flow = Flow::new();
    let mut probe = |is_response| {
        flow.0.on_probe();
        let drains = !flow.send(1471, false, is_response);
        flow.0.take_ping();
        [drains, flow.0.gate() == Gate::Drain].map(u8::from)
    };
    assert_eq!([false; 5].map(&mut probe), [[1, 0], [1, 0], [0, 0], [1, 0], [0, 0]]);
    assert_eq!([true, false].map(probe), [[0, 0], [1, 1]]);
    assert_eq!([true, false].map(|is_response| flow.send(50, false, is_response)), [true, false]);
    assert!(flow.send(1471, true, true), "this packet validates a new path");
}

#[test]
fn a_silent_connection_pings_after_each_short_response() {
    let mut flow = Flow::new();
    let pings = |flow: &mut Flow, bytes, is_response| {
        flow.send(bytes, false, is_response);
        flow.0.take_ping()
    };
    assert!(!pings(&mut flow, 50, true), "acknowledgements are not missing");
    flow.0.on_probe();
    flow.0.take_ping();
    assert!(!pings(&mut flow, 50, false) && !pings(&mut flow, 1471, true));
    assert_eq!((0..100).filter(|_| pings(&mut flow, 50, true)).count(), 8);
}

#[test]
fn the_acceptor_rises_later() {
    let mut flow = Flow::new();
    flow.0.on_offer(Token(1), Side::Server);
    assert_eq!([0, FAST].map(|lost| flow.carry(FAST, lost, 1, true)), [Some(120), Some(2)]);
}

#[test]
fn only_a_fast_clean_near_path_rises() {
    assert_eq!(Flow::new().carry(FAST, 0, 1, true), Some(100));
    assert_eq!(Flow::new().carry(FAST / 2, 0, 1, true), None);
    assert_eq!(Flow::new().carry(FAST, FAST / 1000, 1, true), None);
    assert_eq!(Flow::new().carry(FAST, 0, 20, true), None);
}

#[test]
fn a_slow_or_lossy_path_falls_but_not_a_quiet_sender() {
    for (bytes, lost, backlogged, falls) in
        [(1250, 0, true, Some(100)), (FAST, FAST / 50, true, Some(51)), (1250, 0, false, None)]
    {
        let mut flow = Flow::new();
        flow.carry(FAST, 0, 1, true);
        assert_eq!(flow.0.status(), (LargePackets::InUse, 1471));
        assert_eq!(flow.carry(bytes, lost, 1, backlogged), falls);
    }
}

#[test]
fn a_loss_among_few_packets_falls() {
    let mut flow = Flow::new();
    flow.carry(FAST, 0, 1, true);
    assert_eq!(flow.carry(1250, 0, 1, false), None);
    assert_eq!(flow.carry(1250, 15_000, 1, false), Some(1));
}

#[test]
fn failed_attempts_become_rare() {
    let mut flow = Flow::new();
    let waits = [(); 8].map(|()| {
        let wait = flow.carry(FAST, 0, 1, true).unwrap() / 1000;
        flow.carry(FAST, FAST, 1, true).unwrap();
        wait
    });
    assert_eq!(waits, [0, 1, 2, 4, 8, 16, 32, 32]);
}

#[test]
fn a_real_black_hole_ends_large_packets() {
    let mut flow = Flow::new();
    flow.carry(FAST, 0, 1, true);
    flow.0.on_mtu(&mut flow.0.size.clone(), 1200);
    assert_eq!(flow.0.split(), Split { limit: 6500, ..Split::default() });
    flow.0.on_mtu(&mut Size::plain(1200), 1400);
    assert!(flow.carry(FAST, 0, 1, true) >= Some(1000));
}

#[test]
fn a_second_silence_falls_unless_full_packets_were_acknowledged() {
    for (acked, change) in [(1200, Some(Change::Fall)), (1471, None)] {
        let mut flow = Flow::new();
        for _ in 0..2 {
            flow.0.on_probe();
            assert!(!flow.send(1471, false, false));
            flow.1 += 10 * MS;
            flow.ack(acked, false);
        }
        assert_eq!(flow.0.change, change);
    }
}

#[test]
fn one_outage_is_no_reason_to_fall() {
    let mut flow = Flow::new();
    flow.0.on_probe();
    flow.send(1471, false, false);
    let last_probe = flow.1 + 100 * MS;
    flow.1 = last_probe + 10 * MS;
    flow.ack(50, true);
    flow.0.on_loss(flow.1, last_probe, 20_000);
    assert_eq!(flow.0.change, None);
}

#[test]
fn a_fall_without_fillers_ends_with_the_backlog() {
    let mut flow = Flow::new();
    flow.0.offer = None;
    flow.0.begin(Change::Fall);
    let gates = [true, false].map(|has_discards| {
        flow.ack(50, has_discards);
        flow.0.gate()
    });
    assert_eq!(gates, [Gate::Drain, Gate::Window]);
}
