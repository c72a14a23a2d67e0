//! Where UDP does not work: the fallback to TCP, the return, and a proxy.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster_quic::bench_support::large_packets_from;
use cluster_quic::observability::{Carrier, LargePackets};
use cluster_quic::options::Tcp;
use cluster_quic::{Event, Topic};
use futures_util::FutureExt;
use kit::hosts::{Host, Lan, ipv4};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};

use crate::node::{EchoNode, PORT, Probe, config};

const SECOND: Duration = Duration::from_secs(1);
const NO_UDP: &str = "meta l4proto udp drop";

fn pair(lan: &Lan) -> ([Host; 2], [EchoNode; 2]) {
    let hosts = [1, 2].map(|n| lan.host(n));
    let node = |n| {
        EchoNode::with_config(
            &hosts[usize::from(n) - 1],
            ipv4(n),
            config(ipv4(n)).tcp(Tcp::Fallback),
        )
    };
    let nodes = [1, 2].map(node);
    (hosts, nodes)
}

fn carrier(from: &EchoNode, to: &EchoNode) -> Option<Carrier> {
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

/// Makes calls of 2 kB until `done`, and returns how long that took.
fn call_until(
    from: &EchoNode,
    to: &EchoNode,
    limit: Duration,
    done: impl Fn() -> bool,
) -> Duration {
    let _ = to.transport.on_call("len", async |_, bytes: Vec<u8>| bytes.len());
    let (peer, begin) = (from.peer(to.ip), Instant::now());
    while !done() && begin.elapsed() < limit {
        from.runtime.spawn(peer.call::<usize>("len", &vec![7_u8; 2000]));
        sleep(SECOND / 20);
    }
    begin.elapsed()
}

#[test]
fn reaches_udp_although_the_flow_between_the_listening_ports_is_dropped() {
    let Some(lan) = Lan::or_skip() else { return };
    let (hosts, [a, mut b]) = pair(&lan);
    let rule = format!("udp sport {PORT} udp dport {PORT} drop");
    hosts[1].set_firewall(&[&rule]);
    a.probe(Probe::Call, &mut b);
    assert_eq!(carrier(&a, &b), Some(Carrier::Udp));

    hosts[1].set_firewall(&[NO_UDP]);
    call_until(&a, &b, 20 * SECOND, || carrier(&a, &b) == Some(Carrier::Tcp));
    hosts[1].set_firewall(&[&rule]);
    call_until(&a, &b, 25 * SECOND, || carrier(&a, &b) == Some(Carrier::Udp));
    assert_eq!((carrier(&a, &b), a.peer(b.ip).stats().associations), (Some(Carrier::Udp), 3));
}

/// A trial of UDP must collect its acknowledgements within that time.
#[test]
fn returns_to_udp_with_a_short_dial_timeout() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [1, 2].map(|n| lan.host(n));
    let config = |n| config(ipv4(n)).tcp(Tcp::Fallback).dial_timeout(SECOND * 2 / 5);
    let [a, b] =
        [1, 2].map(|n| EchoNode::with_config(&hosts[usize::from(n) - 1], ipv4(n), config(n)));
    for (rules, expected) in [(&[NO_UDP][..], Carrier::Tcp), (&[], Carrier::Udp)] {
        hosts[1].set_firewall(rules);
        call_until(&a, &b, 50 * SECOND, || carrier(&a, &b) == Some(expected));
        assert_eq!(carrier(&a, &b), Some(expected));
    }
}

#[test]
fn settles_on_tcp_if_each_udp_flow_ends_after_its_first_packets() {
    let Some(lan) = Lan::or_skip() else { return };
    let (hosts, [a, b]) = pair(&lan);
    hosts[1].set_firewall(&[
        "meter flows { udp sport limit rate 1/day burst 20 packets } accept",
        NO_UDP,
    ]);
    let took = call_until(&a, &b, 20 * SECOND, || carrier(&a, &b) == Some(Carrier::Tcp));
    assert!(took < 10 * SECOND, "{took:?}");
    // The first trial of UDP completes its handshake.
    let associations = a.peer(b.ip).stats().associations;
    call_until(&a, &b, 21 * SECOND, || false);
    assert_eq!(a.peer(b.ip).stats().associations, associations);
}

/// The dialler tries other ports during a pause. If packets are lost too, that looks like a dropped flow.
#[test]
fn repeated_pauses_break_no_stream() {
    std::thread::scope(|threads| {
        for (pause, gap, loss) in [(1400, 600, 0), (1200, 300, 0), (1200, 300, 2)] {
            threads.spawn(move || {
                let Some(lan) = Lan::or_skip() else { return };
                let (hosts, [a, mut b]) = pair(&lan);
                lan.limit_downlink(2, 10, 100);
                hosts[1].set_firewall(&[&format!(
                    "meta l4proto udp numgen random mod 100 < {loss} drop"
                )]);
                a.probe(Probe::Call, &mut b);
                let peer = a.peer(b.ip);
                let stream = a.runtime.block_on(peer.open_stream("echo")).unwrap();
                let (mut reader, mut writer) = stream.into_split();
                a.runtime.spawn(async move { copy(&mut reader, &mut sink()).await });
                let bulk = a
                    .runtime
                    .spawn(async move { while writer.write_all(&[7; 16_384]).await.is_ok() {} });
                for _ in 0..8 {
                    sleep(Duration::from_millis(gap));
                    // The node has one thread.
                    let block = b.runtime.spawn(async move { sleep(Duration::from_millis(pause)) });
                    b.runtime.block_on(block).unwrap();
                }
                sleep(SECOND);
                let case = format!("{pause} ms every {gap} ms, {loss} % loss");
                assert!(!bulk.is_finished(), "{case}");
                assert!(loss > 0 || peer.stats().associations == 1, "{case}");
            });
        }
    });
}

#[test]
fn falls_back_if_a_live_path_begins_to_drop_large_packets() {
    let Some(lan) = Lan::or_skip() else { return };
    let (hosts, [a, mut b]) = pair(&lan);
    b.transport.on_call("len", async |_, bytes: Vec<u8>| bytes.len()).unwrap();
    a.probe(Probe::Stream, &mut b);
    hosts[1].set_firewall(&["udp length > 1100 drop"]);
    // With one call, the probes of the failure detector stay small, so the connection is never silent.
    let (call, begin) = (a.peer(b.ip).call::<usize>("len", &vec![7_u8; 2000]), Instant::now());
    a.runtime.spawn(call);
    while carrier(&a, &b) != Some(Carrier::Tcp) {
        assert!(begin.elapsed() < 5 * SECOND);
        sleep(SECOND / 20);
    }
    a.probe(Probe::Stream, &mut b);
}

#[test]
fn connection_over_tcp_outlasts_an_outage_of_up_to_three_seconds() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [1, 2].map(|n| lan.host(n));
    let [a, mut b] = [1, 2].map(|n| {
        EchoNode::with_config(&hosts[usize::from(n) - 1], ipv4(n), config(ipv4(n)).tcp(Tcp::Only))
    });
    a.probe(Probe::Call, &mut b);
    // Just after a retransmission, the next is furthest away.
    for millis in [800, 1600, 2900] {
        call_until(&a, &b, SECOND / 2, || false);
        hosts.iter().for_each(|host| host.set_firewall(&["meta l4proto tcp drop"]));
        call_until(&a, &b, Duration::from_millis(millis), || false);
        hosts.iter().for_each(|host| host.set_firewall(&[]));
        a.probe(Probe::Call, &mut b);
        assert_eq!(a.peer(b.ip).stats().associations, 1, "{millis} ms");
    }
}

#[test]
fn packets_over_tcp_suit_the_rate() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [1, 2].map(|n| lan.host(n));
    let [a, mut b] = [1, 2].map(|n| {
        let config = large_packets_from(config(ipv4(n)).tcp(Tcp::Only), 1e6);
        EchoNode::with_config(&hosts[usize::from(n) - 1], ipv4(n), config)
    });
    lan.limit_downlink(2, 1, 2000);
    let read = async |mut stream| copy(&mut stream, &mut sink()).await.map(drop);
    b.transport.on_stream("bulk", read).unwrap();
    let (peer, mut events) = (a.peer(b.ip), a.transport.events());
    a.runtime.spawn(async move {
        let mut stream = peer.open_stream("bulk").await.unwrap();
        while stream.write_all(&[7; 65_536]).await.is_ok() {}
    });
    sleep(4 * SECOND);
    let mut delays = [(); 15].map(|()| a.probe(Probe::Gossip, &mut b));
    delays.sort();
    // A packet of 15 kB alone would take 120 ms.
    assert!(delays[7] < SECOND / 10, "{delays:?}");
    while let Some(Some(event)) = events.recv().now_or_never() {
        assert!(!matches!(event, Event::PeerUnreachable { .. }), "{event:?}");
    }

    lan.limit_downlink(2, 100, 50);
    let begin = Instant::now();
    while a.peer(b.ip).stats().link.unwrap().large_packets != LargePackets::InUse {
        assert!(begin.elapsed() < 30 * SECOND);
        sleep(SECOND / 20);
    }
    a.probe(Probe::Stream, &mut b);
    assert_eq!(a.peer(b.ip).stats().associations, 1);
}

#[test]
fn passes_a_plain_tcp_proxy() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [1, 2, 3].map(|n| lan.host(n));
    let a = EchoNode::with_config(&hosts[0], ipv4(1), config(ipv4(1)).tcp(Tcp::Fallback));
    // Only the proxy at its advertised address reaches this one.
    let behind = SocketAddr::new(ipv4(3), PORT);
    let mut b =
        EchoNode::with_config(&hosts[2], ipv4(2), config(ipv4(2)).bind(behind).tcp(Tcp::Fallback));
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
