//! Imperfect networks: missing routes, broken ECN, and link-local addresses.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::options::{Congestion, Tcp};
use cluster_quic::{Address, ClusterTransport, Event, Peer};
use kit::hosts::{Host, Lan, ipv4};
use kit::{Log, until};

use crate::node::{EchoNode, PORT, Probe, bind, config, identity, tell};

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

fn no_route(node: &EchoNode, peer: &Peer) -> String {
    match node.runtime.block_on(dial_error(&node.transport, peer)) {
        AssociationError::NoRoute(reason) => reason,
        other => panic!("{other}"),
    }
}

#[test]
fn a_blackhole_route_leaves_the_offload_on() {
    let Some(lan) = Lan::or_skip() else { return };
    let host = lan.host(1);
    let (node, mut healthy) =
        (EchoNode::start(&host, ipv4(1)), EchoNode::start(&lan.host(2), ipv4(2)));
    let mut doomed = EchoNode::start(&lan.host(3), ipv4(3));
    node.probe(Probe::Stream, &mut doomed);
    for ip in [ipv4(3), ipv4(4)] {
        host.run(&format!("ip route add blackhole {ip}"));
    }
    node.peer(doomed.ip).tell(tell(&[0; 50_000])).unwrap();
    assert!(no_route(&node, &node.peer(ipv4(4))).contains("blackhole"));
    node.probe(Probe::Stream, &mut healthy);
    assert!(node.peer(healthy.ip).stats().link.unwrap().segmentation_offload);
}

/// Runs `work` with a node on the first host, and checks that one warning names the missing route.
fn assert_one_warning(
    lan: &Lan,
    tcp: Tcp,
    work: impl AsyncFnOnce(&ClusterTransport, &Host, &Log) + Send,
) {
    let host = lan.host(1);
    let log = host.enter(|| {
        let (log, _guard) = Log::begin(tracing::Level::WARN);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let config = config(ipv4(1)).tcp(tcp).build().unwrap();
            let node = ClusterTransport::bind(config, &identity(ipv4(1))).unwrap();
            work(&node, &host, &log).await;
        });
        log.text()
    });
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("dial failed")).collect();
    assert!(matches!(warnings[..], [one] if one.contains("Network is unreachable")), "{log}");
}

#[test]
fn peers_without_a_route_cause_one_warning() {
    for tcp in [Tcp::Off, Tcp::Fallback, Tcp::Only] {
        let Some(lan) = Lan::or_skip() else { return };
        assert_one_warning(&lan, tcp, async |node, _, _| {
            for n in (1..=20).chain(1..=2) {
                let error =
                    dial_error(node, &node.peer_at(&format!("10.78.0.{n}:1")).unwrap()).await;
                assert_eq!(error.kind(), "no_route", "{error}");
            }
        });
    }
}

#[test]
fn seeds_without_a_route_cause_one_warning() {
    let Some(lan) = Lan::or_skip() else { return };
    assert_one_warning(&lan, Tcp::Off, async |node, _, _| {
        let addresses = (1..=20).map(|n| Address::new("test", format!("10.78.0.{n}"), 1).unwrap());
        let addresses: Vec<_> = addresses.collect();
        let (mut events, mut seeds) = (node.events(), node.seeds(&addresses).unwrap());
        let all_fail = async {
            for _ in &addresses {
                while !matches!(events.recv().await.unwrap(), Event::DialFailed { .. }) {}
            }
        };
        tokio::select! {
            found = seeds.absent(|_| false) => panic!("{found:?}"),
            () = all_fail => {}
        }
    });
}

#[test]
fn a_route_that_vanishes_is_named_before_the_connection_ends() {
    let Some(lan) = Lan::or_skip() else { return };
    let other = EchoNode::start(&lan.host(2), ipv4(2));
    assert_one_warning(&lan, Tcp::Off, async |node, host, log| {
        let peer = node.peer(other.transport.address()).unwrap();
        peer.connect().await.unwrap();
        host.run("ip route flush dev eth0");
        peer.tell(tell(b"waits")).unwrap();
        until("a warning", || log.text().contains("dial failed")).await;
        assert!(peer.is_connected());
    });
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
            EchoNode::with_config(&host, ipv4(n), config(ipv4(n)).congestion(congestion))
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
        EchoNode::with_config(&host, ip, config(ip).bind(SocketAddr::V6(own)))
    });
    a.probe(Probe::Stream, &mut b);
    assert!(a.transport.peer_at("[fe80::2%eth0]:7000").unwrap().is_connected());

    let any = config(ipv4(3)).bind((Ipv6Addr::UNSPECIFIED, PORT).into());
    let node = EchoNode::with_config(&lan.host(3), ipv4(3), any);
    assert!(no_route(&node, &node.peer(b.ip)).contains("link-local"));
}

#[test]
fn a_link_local_node_that_refuses_is_not_dialled_again_at_once() {
    let Some(lan) = Lan::or_skip() else { return };
    let [a, b] = [1, 2].map(|n| {
        let host = lan.host(n);
        let own = link_local(&host, n);
        let ip = IpAddr::from(*own.ip());
        let config = config(ip).bind(own.into()).cluster(format!("cluster-{n}"));
        EchoNode::with_config(&host, ip, config.dial_timeout(Duration::from_secs(25)))
    });
    a.time("the refusal", async {
        assert_eq!(dial_error(&a.transport, &a.peer(b.ip)).await.kind(), "cluster");
    });
}

/// Docker's proxy for a published port responds from the address of the bridge, whichever address was dialled.
#[test]
fn relay_that_responds_from_another_address_is_followed_or_named() {
    for responds_from_same_port in [true, false] {
        let Some(lan) = Lan::or_skip() else { return };
        let hosts = [1, 2, 3].map(|n| lan.host(n));
        hosts[1].add_addresses([ipv4(9)]);
        let (a, behind) =
            (EchoNode::start(&hosts[0], ipv4(1)), std::net::SocketAddr::new(ipv4(3), PORT));
        let mut b = EchoNode::with_config(&hosts[2], ipv4(9), config(ipv4(9)).bind(behind));
        let relay = hosts[1].runtime();
        let [near, far] = [PORT, 0].map(|port| {
            let bind = tokio::net::UdpSocket::bind(("0.0.0.0", port));
            relay.block_on(relay.spawn(bind)).unwrap().unwrap()
        });
        relay.spawn(async move {
            let (mut request, mut response, mut client) = ([0; 9000], [0; 9000], behind);
            let back = if responds_from_same_port { &near } else { &far };
            loop {
                let _ = tokio::select! {
                    Ok((len, from)) = near.recv_from(&mut request) => {
                        client = from;
                        far.send_to(&request[..len], behind).await
                    }
                    Ok(len) = far.recv(&mut response) => back.send_to(&response[..len], client).await,
                };
            }
        });
        if responds_from_same_port {
            a.probe(Probe::Stream, &mut b);
            continue;
        }
        a.time("the error", async {
            let error = a.peer(b.ip).call::<u8>("echo", &7_u8).fail_fast().await.unwrap_err();
            assert!(error.to_string().contains(&format!("came from {}:", ipv4(2))), "{error}");
        });
    }
}
