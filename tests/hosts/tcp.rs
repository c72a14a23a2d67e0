//! Where UDP does not work: the fallback to TCP, the return, and a proxy.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster_quic::{Carrier, Tcp, Topic};
use kit::hosts::{Host, Lan, ipv4};
use tokio::net::{TcpListener, TcpStream};

use crate::node::{Node, PORT, Probe, config};

const SECOND: Duration = Duration::from_secs(1);
const NO_UDP: &str = "meta l4proto udp drop";

fn pair(lan: &Lan) -> ([Host; 2], [Node; 2]) {
    let hosts = [1, 2].map(|n| lan.host(n));
    let node = |n| {
        Node::with_config(&hosts[usize::from(n) - 1], ipv4(n), config(ipv4(n)).tcp(Tcp::Fallback))
    };
    let nodes = [1, 2].map(node);
    (hosts, nodes)
}

fn carrier(from: &Node, to: &Node) -> Option<Carrier> {
    Some(from.peer(to.ip).stats().link?.carrier)
}

#[test]
fn connects_without_udp() {
    for (host, rule) in [(0, NO_UDP), (1, NO_UDP), (1, "udp length > 1000 drop")] {
        let Some(lan) = Lan::or_skip() else { return };
        let (hosts, [a, mut b]) = pair(&lan);
        hosts[host].set_firewall(&[rule]);
        let took = a.probe(Probe::Stream, &mut b);
        assert!(
            took < 3 * SECOND && carrier(&a, &b) == Some(Carrier::Tcp),
            "{host}, {rule}: {took:?}"
        );
    }
}

#[test]
fn falls_back_and_returns_without_losing_a_tell() {
    const COUNT: Topic<u32> = Topic::new("count");
    let Some(lan) = Lan::or_skip() else { return };
    let (hosts, [a, mut b]) = pair(&lan);
    let handled = Arc::new(AtomicU32::new(0));
    let count =
        |handled: Arc<AtomicU32>, _, n| async move { assert_eq!(handled.fetch_add(1, SeqCst), n) };
    COUNT.serve_with(&b.transport, handled.clone(), count).unwrap();
    let (peer, mut sent) = (a.peer(b.ip), 0);
    // Returns how long it took, up to `limit`.
    let mut tell_until = |limit, done: &dyn Fn() -> bool| {
        let begin = Instant::now();
        while !done() && begin.elapsed() < limit {
            COUNT.tell(&a.transport, &peer, &sent).unwrap();
            sent += 1;
            sleep(SECOND / 200);
        }
        begin.elapsed()
    };
    a.probe(Probe::Call, &mut b);
    hosts[1].set_firewall(&[NO_UDP]);
    tell_until(3 * SECOND / 2, &|| false);
    hosts[1].set_firewall(&[]);
    tell_until(2 * SECOND, &|| false);
    assert_eq!(peer.stats().associations, 1, "a short outage has replaced the connection");

    hosts[1].set_firewall(&[NO_UDP]);
    let took = tell_until(20 * SECOND, &|| carrier(&a, &b) == Some(Carrier::Tcp));
    assert!(took < 5 * SECOND, "{took:?}");
    hosts[1].set_firewall(&[]);
    let took = tell_until(90 * SECOND, &|| carrier(&a, &b) == Some(Carrier::Udp));
    assert!((10 * SECOND..60 * SECOND).contains(&took), "{took:?}");
    a.time("flush", async { peer.flush().await.unwrap() });
    assert_eq!((handled.load(SeqCst), peer.stats().associations), (sent, 3));
}

#[test]
fn passes_a_plain_tcp_proxy() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [1, 2, 3].map(|n| lan.host(n));
    let a = Node::with_config(&hosts[0], ipv4(1), config(ipv4(1)).tcp(Tcp::Fallback));
    // Only the proxy at its advertised address reaches this one.
    let behind = SocketAddr::new(ipv4(3), PORT);
    let mut b =
        Node::with_config(&hosts[2], ipv4(2), config(ipv4(2)).bind(behind).tcp(Tcp::Fallback));
    hosts[2].set_firewall(&[&format!("ip saddr {} drop", ipv4(1))]);
    let proxy = hosts[1].runtime();
    let listener =
        proxy.block_on(proxy.spawn(TcpListener::bind((ipv4(2), PORT)))).unwrap().unwrap();
    proxy.spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut near, &mut TcpStream::connect(behind).await?)
                    .await
            });
        }
    });
    for probe in [Probe::Call, Probe::Gossip, Probe::Tell, Probe::Stream] {
        assert!(a.probe(probe, &mut b) < 3 * SECOND, "{probe:?}");
    }
    assert_eq!([carrier(&a, &b), carrier(&b, &a)], [Some(Carrier::Tcp); 2]);
}
