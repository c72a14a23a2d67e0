//! When a node replaces its socket, and what that means for its port.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use cluster_quic::options::Congestion;
use kit::hosts::{Host, Lan, ipv4, ipv6};
use socket2::{Domain, Socket, Type};

use crate::dead_peers::resolve_for_ever;
use crate::node::{EchoNode, PORT, Probe, bind, config, tell};

fn sockets(host: &Host) -> usize {
    host.run(&format!("ss -Huan sport = :{PORT}")).lines().count()
}

/// Dials dead peers until the node has replaced its socket twice.
fn overflow(node: &EchoNode, host: &Host, ip: fn(u16) -> std::net::IpAddr) {
    resolve_for_ever(host);
    (1000..1100).for_each(|n| node.peer(ip(n)).tell(tell(b"lost")).unwrap());
    node.time("the socket", async {
        while sockets(host) < 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn the_port_stays_exclusive_and_is_freed_at_the_end() {
    let Some(lan) = Lan::or_skip() else { return };
    for (n, ip) in (1..).zip([ipv4, ipv6]) {
        let host = lan.host(n);
        let node = EchoNode::start(&host, ip(n));
        overflow(&node, &host, ip);
        assert!(bind(&host.runtime(), node.ip, config(node.ip)).is_err());
        let address = SocketAddr::new(node.ip, PORT);
        // On the node's only worker, and so not during a replacement.
        let share = node.runtime.spawn(async move {
            let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
            socket.set_reuse_address(true)?;
            socket.set_reuse_port(true)?;
            socket.bind(&address.into())
        });
        assert_eq!(node.runtime.block_on(share).unwrap().unwrap_err().kind(), ErrorKind::AddrInUse);
        node.runtime.block_on(node.transport.shutdown(Duration::from_millis(100)));
        // A child process of another test may hold the sockets until its `exec`.
        node.time("the port", async {
            while sockets(&host) > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
    }
}

#[test]
fn a_multi_homed_node_still_replies_from_the_address_that_was_dialled() {
    let Some(lan) = Lan::or_skip() else { return };
    let (host, second) = (lan.host(1), ipv4(11));
    host.add_addresses([second]);
    let any = config(second).bind((Ipv4Addr::UNSPECIFIED, PORT).into());
    let mut node = EchoNode::with_config(&host, second, any);
    overflow(&node, &host, ipv4);
    EchoNode::start(&lan.host(2), ipv4(2)).probe(Probe::Stream, &mut node);
}

/// Cubic fills any queue, so only the socket's buffer limits this one.
#[test]
fn a_slow_link_still_makes_senders_wait() {
    let Some(lan) = Lan::or_skip() else { return };
    let host = lan.host(1);
    host.limit_uplink(20, 2000);
    let wide = |ip| config(ip).congestion(Congestion::Cubic).stream_window(4 << 20);
    let node = EchoNode::with_config(&host, ipv4(1), wide(ipv4(1)));
    let receiver =
        EchoNode::with_config(&lan.host(2), ipv4(2), wide(ipv4(2)).socket_buffer(4 << 20));
    let peer = node.peer(receiver.ip);
    (0..100).for_each(|_| peer.tell(tell(&[0; 50_000])).unwrap());
    let mut queue = Vec::new();
    node.time("the flood", async {
        while peer.stats().tells().acknowledged_frames < 100 {
            let json = host.run("tc -json -statistics qdisc show dev eth0");
            let qdiscs: serde_json::Value = serde_json::from_str(&json).unwrap();
            queue.push(qdiscs[0]["backlog"].as_u64().unwrap());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    queue.sort_unstable();
    let (median, longest) = (queue[queue.len() / 2], queue[queue.len() - 1]);
    println!("bytes in the interface's queue: median {median}, at most {longest}");
    assert!(longest > 212_992, "the socket was never full");
    assert!(median < 2 * 212_992);
}

/// The socket fills while the peers still count as alive.
#[test]
fn a_burst_to_peers_that_just_died_does_not_block_the_socket() {
    let Some(lan) = Lan::or_skip() else { return };
    let (host, rack) = (lan.host(1), lan.host(9));
    resolve_for_ever(&host);
    let cubic = config(ipv4(1)).congestion(Congestion::Cubic);
    let node = EchoNode::with_config(&host, ipv4(1), cubic);
    let mut healthy = EchoNode::start(&lan.host(2), ipv4(2));
    node.probe(Probe::Gossip, &mut healthy);
    rack.add_addresses((10..20).map(ipv4));
    let mut dying: Vec<_> = (10..20).map(|n| EchoNode::start(&rack, ipv4(n))).collect();
    for peer in &mut dying {
        node.probe(Probe::Stream, peer);
    }
    for peer in &mut dying {
        node.probe(Probe::Call, peer);
    }
    lan.set_connected(9, false);
    host.run("ip neighbour flush dev eth0");
    for peer in &dying {
        (0..8).for_each(|_| node.peer(peer.ip).tell(tell(&[0; 50_000])).unwrap());
    }
    let longest = (0..200).map(|_| node.probe(Probe::Gossip, &mut healthy)).max().unwrap();
    println!("gossip took at most {longest:.1?}");
    assert!(sockets(&host) > 1, "the socket was never full");
}
