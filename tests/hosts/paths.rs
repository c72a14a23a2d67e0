//! Pauses and path changes between real hosts, with the socket buffers of stock Linux.

use std::future::pending;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster_quic::{ByteStream, CallError, Peer};
use kit::hosts::{Host, Lan, ipv4, ipv6};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::node::{EchoNode, PORT, config, tell};

const SECOND: Duration = Duration::from_secs(1);

async fn echo(stream: &mut ByteStream) {
    stream.write_all(&[7; 5000]).await.unwrap();
    let mut echoed = [0; 5000];
    stream.read_exact(&mut echoed).await.unwrap();
    assert_eq!(echoed, [7; 5000]);
}

fn open(node: &EchoNode, peer: &Peer) -> ByteStream {
    node.runtime.block_on(async {
        let mut stream = peer.open_stream("echo").await.unwrap();
        echo(&mut stream).await;
        stream
    })
}

/// Blocks the node's only thread.
fn pause(node: &EchoNode, length: Duration) {
    node.runtime.block_on(node.runtime.spawn(async move { sleep(length) })).unwrap();
}

/// Drops both directions of the flow on which `client` has dialled `server`.
fn drop_flow(hosts: &[Host; 2], client: &EchoNode, server: &EchoNode) {
    let port = server.peer(client.ip).connection().unwrap().remote.unwrap().port();
    hosts[0].set_firewall(&[&format!("udp sport {PORT} udp dport {port} drop")]);
    hosts[1].set_firewall(&[&format!("udp sport {port} udp dport {PORT} drop")]);
}

#[test]
fn pauses_break_and_replace_nothing() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts: Vec<_> = (1..=5).map(|n| lan.host(n)).collect();
    let nodes: Vec<_> = (1..).zip(&hosts).map(|(n, host)| EchoNode::start(host, ipv4(n))).collect();
    let (server, clients) = nodes.split_first().unwrap();
    let peers: Vec<_> = clients.iter().map(|client| client.peer(server.ip)).collect();
    // Three clients overflow the server's socket, and the last one is quiet.
    for (client, peer) in clients.iter().zip(peers.clone()).take(3) {
        client
            .runtime
            .spawn(async move { while peer.tell_when_ready(tell(&[0; 60_000])).await.is_ok() {} });
    }
    let mut streams = Vec::new();
    for tenths in [10, 10, 10, 10, 90] {
        streams.extend(clients.iter().zip(&peers).map(|(client, peer)| open(client, peer)));
        if tenths > 10 {
            // The quiet client was last heard nearly a keep-alive before the pause.
            sleep(17 * SECOND / 10);
        }
        pause(server, tenths * SECOND / 10);
    }
    for stream in &mut streams {
        server.time("a stream", echo(stream));
    }
    let connections: Vec<_> = peers.iter().map(|peer| peer.stats().associations).collect();
    assert_eq!(connections, [1; 4]);
}

#[test]
fn dropped_flows_break_nothing() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [lan.host(1), lan.host(2)];
    // quinn treats a new port as a new path over IPv6 only.
    for ip in [ipv4, ipv6] {
        let [client, server] = [0, 1].map(|n| EchoNode::start(&hosts[n], ip(n as u16 + 1)));
        let (there, back) = (client.peer(server.ip), server.peer(client.ip));
        let mut streams = Vec::new();
        for caller in [&there, &back, &there, &back] {
            streams.extend([open(&client, &there), open(&server, &back)]);
            drop_flow(&hosts, &client, &server);
            let call = async { assert_eq!(caller.call("echo", &7_u8).await, Ok(7_u8)) };
            let took = client.time("a call", call);
            assert!(took < 3 * SECOND, "{took:?}");
        }
        for stream in &mut streams {
            client.time("a stream", echo(stream));
        }
        assert_eq!([there.stats().associations, back.stats().associations], [1, 1]);
        hosts.iter().for_each(|host| host.set_firewall(&[]));
    }
}

#[test]
fn calls_fail_soon_after_the_acceptor_s_ip_changes() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [lan.host(1), lan.host(2)];
    let client = EchoNode::start(&hosts[0], ipv4(1));
    let any = config(ipv4(2)).bind(([0, 0, 0, 0], PORT).into());
    let server = EchoNode::with_config(&hosts[1], ipv4(2), any);
    server.transport.on_call("hang", |_, (): ()| pending::<()>()).unwrap();
    let peer = client.peer(server.ip);
    let call = client.runtime.spawn(peer.call::<()>("hang", &()));
    open(&client, &peer);
    hosts[1].run(&format!("ip address del {}/16 dev eth0", ipv4(2)));
    hosts[1].add_addresses([ipv4(3)]);
    let begin = Instant::now();
    server.peer(client.ip).tell(tell(b"moved")).unwrap();
    let result = client.runtime.block_on(call).unwrap();
    assert!(matches!(result, Err(CallError::ConnectionLost(_))), "{result:?}");
    assert!(begin.elapsed() < 3 * SECOND, "{:?}", begin.elapsed());
    assert_eq!(client.runtime.block_on(peer.call("echo", &7_u8)), Ok(7_u8));
}
