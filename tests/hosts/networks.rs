//! Imperfect networks: missing routes, broken ECN, and link-local addresses.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

use cluster_quic::{AssociationError, ClusterTransport, Congestion, DevCa, Event, Peer};
use kit::Log;
use kit::hosts::{Host, Lan, ipv4};

use crate::node::{Node, PORT, Probe, bind, config, tell};

async fn dial_error(node: &ClusterTransport, peer: &Peer) -> AssociationError {
    let mut events = node.events();
    peer.tell(tell(b"lost")).unwrap();
    loop {
        match events.recv().await.unwrap() {
            Event::DialFailed { peer: to, error, .. } if to == *peer.address() => return error,
            _ => {}
        }
    }
}

fn no_route(node: &Node, peer: &Peer) -> String {
    match node.runtime.block_on(dial_error(&node.transport, peer)) {
        AssociationError::NoRoute(reason) => reason,
        other => panic!("{other}"),
    }
}

#[test]
fn a_blackhole_route_leaves_the_offload_on() {
    let Some(lan) = Lan::or_skip() else { return };
    let host = lan.host(1);
    let (node, mut healthy) = (Node::start(&host, ipv4(1)), Node::start(&lan.host(2), ipv4(2)));
    let mut doomed = Node::start(&lan.host(3), ipv4(3));
    node.probe(Probe::Stream, &mut doomed);
    for ip in [ipv4(3), ipv4(4)] {
        host.run(&format!("ip route add blackhole {ip}"));
    }
    node.peer(doomed.ip).tell(tell(&[0; 50_000])).unwrap();
    assert!(no_route(&node, &node.peer(ipv4(4))).contains("blackhole"));
    node.probe(Probe::Stream, &mut healthy);
    assert!(node.peer(healthy.ip).stats().link.unwrap().segmentation_offload);
}

#[test]
fn a_missing_route_is_named_in_one_warning() {
    let Some(lan) = Lan::or_skip() else { return };
    let log = lan.host(1).enter(|| {
        let (log, _guard) = Log::begin(tracing::Level::WARN);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let identity = DevCa::new("test").unwrap().identity(&[ipv4(1).to_string()]).unwrap();
            let node = ClusterTransport::bind(config(ipv4(1)).build().unwrap(), &identity).unwrap();
            for n in (1..=20).chain(1..=2) {
                let error =
                    dial_error(&node, &node.peer_at(&format!("10.78.0.{n}:1")).unwrap()).await;
                assert!(error.to_string().contains("Network is unreachable"), "{error}");
            }
        });
        log.text()
    });
    assert_eq!(log.lines().filter(|line| line.contains("dial failed")).count(), 1, "{log}");
}

#[test]
fn broken_ecn_costs_nothing() {
    for (rule, congestion) in [
        ("ip ecn != not-ect drop", Congestion::LowDelay),
        ("ip ecn set ce", Congestion::LowDelay),
        ("ip ecn set ce", Congestion::Cubic),
    ] {
        let Some(lan) = Lan::or_skip() else { return };
        let [node, mut other] = [1, 2].map(|n| {
            let host = lan.host(n);
            host.set_firewall(&[rule]);
            Node::with_config(&host, ipv4(n), config(ipv4(n)).congestion(congestion))
        });
        let (peer, mut widest) = (node.peer(other.ip), 0);
        for _ in 0..20 {
            peer.tell(tell(&[0; 100_000])).unwrap();
            node.probe(Probe::Tell, &mut other);
            widest = widest.max(peer.stats().link.unwrap().congestion_window);
        }
        assert!(widest > 80_000, "{rule}, {congestion:?}: a window of {widest}");
    }
}

fn link_local(host: &Host, n: u16) -> SocketAddrV6 {
    let ip = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, n);
    host.add_addresses([ip.into()]);
    let zone = host.run("ip -o link show eth0").split(':').next().unwrap().parse().unwrap();
    SocketAddrV6::new(ip, PORT, 0, zone)
}

#[test]
fn link_local_addresses_work_in_the_bound_zone() {
    let Some(lan) = Lan::or_skip() else { return };
    let [a, mut b] = [1, 2].map(|n| {
        let host = lan.host(n);
        let own = link_local(&host, n);
        let ip = IpAddr::from(*own.ip());
        let unscoped = bind(&host.runtime(), ip, config(ip)).unwrap_err().to_string();
        assert!(unscoped.contains("needs its zone"), "{unscoped}");
        Node::with_config(&host, ip, config(ip).bind(SocketAddr::V6(own)))
    });
    a.probe(Probe::Stream, &mut b);
    assert!(a.transport.peer_at("[fe80::2%eth0]:7000").unwrap().is_connected());

    let any = config(ipv4(3)).bind((Ipv6Addr::UNSPECIFIED, PORT).into());
    let node = Node::with_config(&lan.host(3), ipv4(3), any);
    assert!(no_route(&node, &node.peer(b.ip)).contains("link-local"));
}
