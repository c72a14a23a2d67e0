//! Clusters behind a real name server form and heal by themselves.

use std::thread::sleep;
use std::time::Duration;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use crate::cluster::{Cluster, Log};
use crate::node::PORT;

const SECOND: Duration = Duration::from_secs(1);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn has_event(text: &str) -> impl Fn(&Log) -> bool {
    move |log| log.events.iter().any(|event| event.contains(text))
}

/// Both directions between the listening ports of members `a` and `b`.
fn drop_flow(cluster: &Cluster, a: usize, b: usize) {
    for (at, from) in [(a, b), (b, a)] {
        let rule =
            format!("ip saddr {} udp sport {PORT} udp dport {PORT} drop", cluster.hosts[from].0);
        cluster.hosts[at].1.set_firewall(&[&rule]);
    }
}

#[test]
fn one_name_is_the_seed_of_all_behind_firewalls_that_permit_only_the_listening_port() {
    let Some(mut cluster) = Cluster::new(3, true) else { return };
    for (_, host) in &cluster.hosts {
        host.set_firewall(&[&format!("udp sport != {{ 53, {PORT} }} drop")]);
    }
    cluster.start_all();
    cluster.converges(10 * SECOND);
    cluster.lan.set_connected(1, false);
    cluster.until(3 * SECOND, has_event("PeerUnreachable"));
    sleep(SECOND);
    cluster.lan.set_connected(1, true);
    cluster.converges(10 * SECOND);
    assert_eq!(cluster.check_ledger(), 0);
}

#[test]
fn a_dropped_flow_is_replaced_and_no_tell_is_lost() {
    for connected_first in [true, false] {
        let Some(mut cluster) = Cluster::new(2, false) else { return };
        if connected_first {
            cluster.start_all();
            cluster.converges(10 * SECOND);
            drop_flow(&cluster, 0, 1);
        } else {
            drop_flow(&cluster, 0, 1);
            cluster.start_all();
        }
        // The tells that have passed the firewall are printed first.
        sleep(SECOND / 10);
        let took = cluster.converges(3 * SECOND);
        println!("connected first: {connected_first}, traffic after {took:.2?}");
        assert_eq!(cluster.check_ledger(), 0);
    }
}

#[test]
fn records_that_lead_to_siblings_are_passed_over() {
    let Some(mut cluster) = Cluster::new(4, false) else { return };
    cluster.publish(|_, _| true);
    cluster.start_all();
    cluster.converges(4 * SECOND);
    assert!(has_event("IncomingRefused")(&cluster.log.lock().unwrap()));
}

#[test]
fn the_last_working_address_is_tried_while_dns_is_down() {
    for hangs in [false, true] {
        let Some(mut cluster) = Cluster::new(2, false) else { return };
        cluster.start_all();
        cluster.converges(10 * SECOND);
        if hangs {
            cluster.dns.set_firewall(&["udp dport 53 drop"]);
        } else {
            cluster.stop_dns();
        }
        cluster.stop(1, true);
        cluster.start(1);
        cluster.converges(10 * SECOND);
        cluster.check_ledger();
    }
}

#[test]
fn the_error_names_the_packet_size_if_the_mtu_is_too_small() {
    let Some(mut cluster) = Cluster::new(2, false) else { return };
    cluster.hosts[0].1.set_mtu(1200);
    cluster.start_all();
    cluster.until(20 * SECOND, has_event("packet size"));
}

#[test]
#[ignore = "takes ten minutes; keep all cores busy meanwhile"]
fn a_busy_machine_raises_no_alarm() {
    let Some(mut cluster) = Cluster::new(3, true) else { return };
    cluster.start_all();
    cluster.converges(30 * SECOND);
    sleep(600 * SECOND);
    let events = cluster.log.lock().unwrap().events.clone();
    assert!(!events.iter().any(|event| event.contains("PeerUnreachable")), "{events:#?}");
    assert_eq!(cluster.check_ledger(), 0);
}

/// `CLUSTER_QUIC_SEED` chooses the schedule, and `CLUSTER_QUIC_FAULTS` its length.
#[test]
fn five_members_heal_after_each_fault_of_a_schedule() {
    let (seed, faults) = (setting("CLUSTER_QUIC_SEED", 1), setting("CLUSTER_QUIC_FAULTS", 4));
    println!("seed {seed}");
    let mut random = SplitMix64::seed_from_u64(seed);
    let mut below = |limit: usize| (random.next_u64() % limit as u64) as usize;
    let Some(mut cluster) = Cluster::new(5, true) else { return };
    cluster.start_all();
    cluster.converges(10 * SECOND);
    let mut kinds = Vec::new();
    for _ in 0..faults {
        // Each kind comes once in four faults.
        if kinds.is_empty() {
            kinds = vec!["rolling restart", "partition", "dropped flow", "DNS outage"];
        }
        let kind = kinds.swap_remove(below(kinds.len()));
        let (a, lasts) = (below(5), Duration::from_millis(1000 + below(14_000) as u64));
        let b = (a + 1 + below(4)) % 5;
        println!("{kind}: n{a}, n{b}, {lasts:.1?}");
        match kind {
            "rolling restart" => {
                for n in (a..a + 5).map(|n| n % 5) {
                    cluster.converges(10 * SECOND);
                    cluster.stop(n, n == b);
                    cluster.relocate(n);
                    cluster.start(n);
                }
            }
            "partition" => {
                for (n, (_, host)) in cluster.hosts.iter().enumerate() {
                    let side = |n| n == a || n == b;
                    let others = (0..5).filter(|other| side(*other) != side(n));
                    let rules: Vec<_> =
                        others.map(|n| format!("ip saddr {} drop", cluster.hosts[n].0)).collect();
                    host.set_firewall(&[&rules.join("\n")]);
                }
                sleep(lasts);
            }
            "dropped flow" => {
                drop_flow(&cluster, a, b);
                sleep(lasts / 3);
            }
            _ => {
                cluster.dns.set_firewall(&["udp dport 53 drop"]);
                cluster.stop(a, true);
                cluster.start(a);
                sleep(lasts);
            }
        }
        cluster.dns.set_firewall(&[]);
        cluster.hosts.iter().for_each(|(_, host)| host.set_firewall(&[]));
        println!("one cluster after {:.1?}", cluster.converges(10 * SECOND));
    }
    cluster.check_ledger();
}
