use std::pin::pin;

use futures_util::FutureExt;
use proptest::prelude::*;

use super::*;
use crate::config::Config;
use crate::wire::address::Address;

const MIB: u64 = 1 << 20;

fn account(total: u64) -> Arc<Account> {
    let config = Config::builder("sys").total_memory(total).build().unwrap();
    Account::of(&config)
}

fn peers(account: &Arc<Account>, count: usize) -> Vec<Arc<PeerMemory>> {
    (0..count).map(|_| PeerMemory::new(account, &Address::any())).collect()
}

/// The peers take turns, until none has room for another tell.
fn stall(peers: &[Arc<PeerMemory>]) -> Vec<Charge> {
    peers.iter().cycle().map_while(|peer| peer.tells.try_charge(64 << 10)).collect()
}

proptest! {
    #[test]
    fn no_message_waits_below_a_third(sizes in prop::collection::vec((0..5_usize, 1..16 * MIB), 1..60)) {
        let account = account(256 * MIB);
        let peers = peers(&account, 5);
        let mut charges = Vec::new();
        for (peer, bytes) in sizes {
            let must_fit = !account.is_under_pressure();
            let charge = peers[peer].tells.try_charge(bytes);
            prop_assert!(charge.is_some() || !must_fit);
            charges.extend(charge);
        }
        prop_assert_eq!(account.used(), charges.iter().map(Charge::bytes).sum::<u64>());
        drop(charges);
        prop_assert_eq!(account.used(), 0);
    }
}

#[test]
fn stalled_holders_leave_room_for_a_newcomer() {
    for (count, part) in [(1, 0.38), (50, 0.45), (1000, 0.51)] {
        let account = account(1024 * MIB);
        let _stalled = stall(&peers(&account, count));
        let used = account.used() as f64 / account.total() as f64;
        assert!((used - part).abs() < 0.01, "{count} holders fill {used}");
        assert!(peers(&account, 1)[0].tells.has_room(MIB / 4));
    }
}

#[test]
fn a_largest_message_passes_ten_stalled_holders() {
    let account = account(256 * MIB);
    let _stalled = stall(&peers(&account, 10));
    assert!(peers(&account, 1)[0].tells.has_room(MAX_FRAME as u64));
}

#[test]
fn a_shared_buffer_is_charged_once() {
    let account = account(256 * MIB);
    let buffers = [[0; 100], [1; 100]];
    let peers = peers(&account, 5);
    let charge = |n: usize| peers[n].tells.charge_shared(&buffers[n % 2]);
    let charges = Vec::from_iter((0..5).map(charge));
    assert_eq!(account.used(), 200);
    drop(charges);
    assert_eq!(account.used(), 0);
}

#[test]
fn a_waiter_goes_on_when_another_holder_releases() {
    let account = account(256 * MIB);
    let peers = peers(&account, 2);
    let mut full = peers[0].tells.charge(250 * MIB);
    let mut large = pin!(peers[1].tells.charge_when_free(16 * MIB));
    let mut small = pin!(peers[1].requests.charge_when_free(MIB));
    assert!(large.as_mut().now_or_never().is_none() && small.as_mut().now_or_never().is_none());
    full.set(145 * MIB);
    assert!(large.as_mut().now_or_never().is_none() && small.now_or_never().is_some());
    full.set(100 * MIB);
    assert!(large.now_or_never().is_some());
}

#[test]
fn a_full_account_passes_one_largest_message_of_each_class() {
    let account = account(256 * MIB);
    let peer = &peers(&account, 1)[0];
    let _full = peer.tells.charge(256 * MIB);
    let first = peer.requests.try_reserve(Class::Request(Tier::OUTERMOST), MAX_FRAME).unwrap();
    let mut second = pin!(peer.requests.reserve(Class::Request(Tier::OUTERMOST), MAX_FRAME));
    assert!(second.as_mut().now_or_never().is_none());
    assert!(peer.requests.try_reserve(Class::Request(Tier::Depth(1)), MAX_FRAME).is_some());
    drop(first);
    assert!(second.now_or_never().is_some());
}
