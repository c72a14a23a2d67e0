//! The policy, beside a flow with a given rate and loss.

use super::*;

const MS: Duration = Duration::from_millis(1);
const FAST: u64 = 100_000;

struct Flow(Policy, Instant);

impl Flow {
    fn new() -> Self {
        let mut policy = Policy::new(6500, 60e6);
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
                policy.on_loss(*now, lost).unwrap();
            }
            policy.on_ack(*now, Ack { bytes, newest: *now - rtt * MS, backlogged })
        })?;
        assert!(policy.begin_change(rtt * MS).is_some());
        Some(took)
    }

    fn finish(&mut self) {
        let size = &mut self.0.size.clone();
        assert!(self.0.on_mtu(size, 1200));
        self.0.on_mtu(size, if size.parts.is_some() { 15_194 } else { 1471 });
    }

    /// How often fillers follow so many acknowledgements, four in each round trip.
    fn fillers(&mut self, acks: u32) -> u32 {
        let Self(policy, now) = self;
        let ack = |_| {
            *now += MS / 4;
            let due = policy.on_ack(*now, Ack { bytes: 1, newest: *now - MS, backlogged: true });
            policy.take_extra_loss();
            u32::from(due)
        };
        (0..acks).map(ack).sum()
    }
}

#[test]
fn the_fillers_of_a_change_are_bounded() {
    let mut flow = Flow::new();
    for (lost, fillers) in [(0, [10, MAX_PINGS - 10]), (FAST, [EXTRA_LOSSES, 0])].repeat(2) {
        flow.begin(FAST, lost, 1, true).unwrap();
        assert_eq!([flow.fillers(40), flow.fillers(4000)], fillers);
        assert!(!flow.0.is_pinging(), "stream data must not wait for ever");
        flow.finish();
    }
}

#[test]
fn a_change_without_acknowledgements_pauses() {
    for (rtt, stall, fillers) in
        [(1, STALL, Fillers::Alternating), (400, 200 * MS, Fillers::Spaced)]
    {
        let mut flow = Flow::new();
        flow.carry(FAST, 0, 1, true);
        flow.begin(FAST, FAST, rtt, true).unwrap();
        let Flow(mut policy, begun) = flow;
        let mut discards = |at| {
            policy.on_sent(at, policy.size);
            policy.split().limit < 15_194
        };
        let paused = begun + stall + MS;
        assert_eq!([begun + stall, paused].map(&mut discards), [true, false]);
        let mut ack =
            |newest| policy.on_ack(paused + rtt * MS, Ack { bytes: 1, newest, backlogged: true });
        assert_eq!([begun, paused].map(&mut ack), [false, true]);
        assert_eq!(policy.begin_change(rtt * MS), Some(fillers));
    }
}

#[test]
fn the_acceptor_rises_later_and_falls_as_soon() {
    let mut flow = Flow::new();
    flow.0.on_offer(Token(1), Side::Server);
    assert_eq!([0, FAST].map(|lost| flow.carry(FAST, lost, 1, true)), [Some(120), Some(100)]);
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
        [(1250, 0, true, Some(100)), (FAST, FAST / 50, true, Some(100)), (1250, 0, false, None)]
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
    let Flow(mut policy, sent) = flow;
    policy.on_loss(sent, 15_000).unwrap();
    let newest = sent + AFTER_TROUBLE;
    assert!(policy.on_ack(newest + MS, Ack { bytes: 15_000, newest, backlogged: false }));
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
    assert_eq!(flow.0.split(), Split { limit: 6500, fits_any_path: true, ..Split::default() });
    flow.0.on_mtu(&mut Size::plain(1200), 1400);
    assert!(flow.carry(FAST, 0, 1, true) >= Some(1000));
}

#[test]
fn fragments_end_with_a_fall_only_if_packets_were_lost() {
    for (lost, falls) in [(0, false), (1471, true)] {
        let mut flow = Flow::new();
        assert_eq!(flow.begin(1000, 0, 1, true), None);
        let Flow(policy, now) = &mut flow;
        *now += 3 * STALL;
        policy.on_sent(*now, policy.size);
        let Split { parts, max_split, limit, .. } = policy.split();
        assert_eq!((parts.unwrap().datagram, max_split, limit), (1200, 1471, 6500));
        policy.on_loss(*now, lost).unwrap();
        // Two acknowledgements are enough.
        let mut ack = || {
            *now += AFTER_TROUBLE;
            policy.on_ack(*now, Ack { bytes: 1000, newest: *now - MS, backlogged: true })
        };
        assert_eq!((ack(), ack()), (false, falls));
        assert_eq!(policy.split().parts.is_some(), falls);
    }
}
