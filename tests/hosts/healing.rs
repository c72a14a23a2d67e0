//! Clusters behind a real name server form and heal by themselves.

use std::thread::sleep;
use std::time::Duration;

use crate::cluster::{Cluster, Log};
use crate::node::PORT;

const SECOND: Duration = Duration::from_secs(1);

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
    cluster.until(20 * SECOND, has_event("packet size (1228 bytes, 1248 for IPv6), set `tcp`"));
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
