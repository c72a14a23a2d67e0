//! The TCP carrier on loopback: its listener, and connections that end or stall.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_quic::errors::{AssociationError, BindError};
use cluster_quic::observability::Carrier;
use cluster_quic::options::Tcp;
use cluster_quic::{ClusterTransport, Config, Event, Identity, Method};
use kit::{HOST, LIMIT, Log, event, new_identity, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const LEN: Method<String, usize> = Method::new("len");
const PREFACE: &[u8] = b"\0cquic/1";

fn node(identity: &Identity, config: cluster_quic::ConfigBuilder) -> ClusterTransport {
    let node = ClusterTransport::bind(config.build().unwrap(), identity).unwrap();
    LEN.serve(&node, |_, text| async move { Ok(text.len()) }).unwrap();
    node
}

fn with(tcp: Tcp) -> cluster_quic::ConfigBuilder {
    Config::builder("tcp").tcp(tcp)
}

fn socket_of(node: &ClusterTransport) -> SocketAddr {
    ([127, 0, 0, 1], node.address().port()).into()
}

async fn carrier(from: &ClusterTransport, to: &ClusterTransport) -> Carrier {
    assert_eq!(LEN.call(from, to.address(), &"abc".into()).await, Ok(3));
    from.peer_stats(to.address()).unwrap().link.unwrap().carrier
}

async fn closed(stream: &mut TcpStream) {
    let _ = timeout(LIMIT, stream.read_to_end(&mut Vec::new())).await.expect("closed");
}

#[tokio::test]
async fn settings_mix_in_one_cluster() {
    let identity = new_identity();
    let [off, fallback, only] =
        [Tcp::Off, Tcp::Fallback, Tcp::Only].map(|tcp| node(&identity, with(tcp)));
    let mut events = fallback.events();
    assert_eq!(carrier(&only, &fallback).await, Carrier::Tcp);
    assert_eq!(carrier(&fallback, &off).await, Carrier::Udp);
    assert_eq!(carrier(&off, &only).await, Carrier::Udp);
    let changed = |event: &Event| match event {
        Event::CarrierChanged { peer, carrier, .. } => Some((peer.clone(), *carrier)),
        _ => None,
    };
    assert_eq!(event(&mut events, changed).await, (only.address().clone(), Carrier::Tcp));
}

#[tokio::test]
async fn port_is_taken_only_if_set_and_freed_by_shutdown() {
    // Another test could get an ephemeral port while it is free.
    let taken = TcpListener::bind((HOST, kit::free_port())).await.unwrap();
    let identity = new_identity();
    let address = taken.local_addr().unwrap();
    let error =
        ClusterTransport::bind(with(Tcp::Fallback).bind(address).build().unwrap(), &identity);
    assert!(
        matches!(&error, Err(error @ BindError::Socket { .. }) if error.to_string().contains("TCP")),
        "{error:?}"
    );
    node(&identity, with(Tcp::Off).bind(address)).shutdown(LIMIT).await;
    drop(taken);
    let client = node(&identity, with(Tcp::Only));
    for _ in 0..2 {
        let server = node(&identity, with(Tcp::Only).bind(address));
        carrier(&client, &server).await;
        assert!(server.shutdown(LIMIT).await.is_clean());
        until("goodbye", || !client.peer(server.address()).unwrap().is_connected()).await;
    }
}

#[tokio::test]
async fn foreign_certificate_is_named() {
    let (a, b) = (node(&new_identity(), with(Tcp::Only)), node(&new_identity(), with(Tcp::Only)));
    let mut events = a.events();
    a.send_gossip(b.address(), &()).unwrap();
    let failed = |event: &Event| {
        if let Event::DialFailed { error, .. } = event { Some(error.clone()) } else { None }
    };
    assert!(matches!(event(&mut events, failed).await, AssociationError::Certificate(_)));
}

#[tokio::test]
async fn strangers_are_closed_and_not_logged() {
    let (log, _guard) = Log::begin(tracing::Level::WARN);
    let server = node(&new_identity(), with(Tcp::Fallback).dial_timeout(Duration::from_secs(2)));
    let (begin, connect) =
        (Instant::now(), async || TcpStream::connect(socket_of(&server)).await.unwrap());
    for bytes in
        [&b"GET /health HTTP/1.1\r\n\r\n"[..], b"\x16\x03\x01", &[PREFACE, b"\xff\xff"].concat()]
    {
        let mut stream = connect().await;
        stream.write_all(bytes).await.unwrap();
        closed(&mut stream).await;
    }
    assert!(begin.elapsed() < Duration::from_secs(2), "they have waited for the time limit");
    drop(connect().await);
    let (mut silent, mut garbage, mut slow) = (connect().await, connect().await, connect().await);
    let first = [PREFACE, b"\x04\xb0", &[0x40; 1200]].concat();
    garbage.write_all(&first).await.unwrap();
    let mut bytes = first.iter();
    while slow.write_u8(*bytes.next().expect("closed")).await.is_ok() {
        sleep(Duration::from_millis(50)).await;
    }
    closed(&mut silent).await;
    closed(&mut garbage).await;
    assert_eq!(log.text(), "");
}

#[tokio::test]
async fn idle_sockets_keep_no_peer_out() {
    let identity = new_identity();
    let server = node(&identity, with(Tcp::Only).dial_timeout(2 * LIMIT));
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(TcpStream::connect(socket_of(&server)).await.unwrap());
    }
    assert_eq!(carrier(&node(&identity, with(Tcp::Only)), &server).await, Carrier::Tcp);
    for oldest in &mut idle[..44] {
        closed(oldest).await;
    }
}

#[tokio::test]
async fn stalled_or_broken_connection_concerns_one_peer() {
    let (identity, proxy) = (new_identity(), TcpListener::bind((HOST, 0)).await.unwrap());
    let (hub, healthy) = (node(&identity, with(Tcp::Only)), node(&identity, with(Tcp::Only)));
    let bind = std::net::SocketAddr::from(([127, 0, 0, 1], kit::free_port()));
    let far = node(
        &identity,
        with(Tcp::Only).bind(bind).advertise_port(proxy.local_addr().unwrap().port()),
    );
    let (forwards, state) = watch::channel(true);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = proxy.accept().await {
            let mut state = state.clone();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(bind).await.unwrap();
                tokio::select! {
                    _ = copy_bidirectional(&mut near, &mut far) => return,
                    _ = state.wait_for(|forwards| !forwards) => {}
                }
                let _ = state.wait_for(|forwards| *forwards).await;
            });
        }
    });
    let large = "x".repeat(8_000_000);
    assert_eq!(LEN.call(&hub, far.address(), &large).within(LIMIT).await, Ok(large.len()));
    forwards.send_replace(false);
    let stalled = tokio::spawn(LEN.call(&hub, far.address(), &large).within(LIMIT));
    assert_eq!(LEN.call(&hub, healthy.address(), &large).within(LIMIT).await, Ok(large.len()));
    // The proxy closes what it has stalled, and forwards new connections.
    forwards.send_replace(true);
    let error = stalled.await.unwrap().unwrap_err();
    // The reason is the end of the TCP connection, or on a busy host the silence before it.
    assert!(error.to_string().contains("connection lost before"), "{error}");
    assert_eq!(carrier(&hub, &far).await, Carrier::Tcp);
}

#[tokio::test]
async fn reset_token_of_a_udp_connection_stays_secret() {
    let server = node(&new_identity(), with(Tcp::Only).dial_timeout(Duration::from_secs(1)));
    let (udp, mut reset) = (UdpSocket::bind((HOST, 0)).await.unwrap(), [0; 1500]);
    let packet = [0x40; 1200];
    udp.send_to(&packet, socket_of(&server)).await.unwrap();
    let len = timeout(LIMIT, udp.recv(&mut reset)).await.unwrap().unwrap();
    let (mut stream, mut response) =
        (TcpStream::connect(socket_of(&server)).await.unwrap(), vec![]);
    stream.write_all(&[PREFACE, b"\x04\xb0", &packet].concat()).await.unwrap();
    let _ = stream.read_to_end(&mut response).await;
    assert!(!response.ends_with(&reset[len - 16..len]));
}

#[tokio::test]
async fn first_datagram_is_small_and_closed_port_is_named() {
    let (client, listener) =
        (node(&new_identity(), with(Tcp::Only)), TcpListener::bind((HOST, 0)).await.unwrap());
    let to =
        cluster_quic::Address::new("tcp", HOST, listener.local_addr().unwrap().port()).unwrap();
    let mut events = client.events();
    client.tell(&to, cluster_quic::RemoteTell::new("/a", "", vec![])).unwrap();
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
    let len = stream.read_u16().await.unwrap();
    assert!(len < 4000, "{len} bytes take too long on a slow link");
    drop((stream, listener));
    let refused = |event: &Event| {
        matches!(event, Event::DialFailed { error: AssociationError::TcpConnect(_), .. })
            .then_some(())
    };
    event(&mut events, refused).await;
}

#[tokio::test]
async fn silent_tcp_port_is_no_answer() {
    let client = node(&new_identity(), with(Tcp::Only).dial_timeout(Duration::from_millis(200)));
    let silent = TcpListener::bind((HOST, 0)).await.unwrap();
    let to = cluster_quic::Address::new("tcp", HOST, silent.local_addr().unwrap().port()).unwrap();
    let mut events = client.events();
    client.tell(&to, cluster_quic::RemoteTell::new("/a", "", vec![])).unwrap();
    let failed = |event: &Event| match event {
        Event::DialFailed { error, .. } => Some(error.clone()),
        _ => None,
    };
    let error = event(&mut events, failed).await;
    assert_eq!(error.kind(), "no_answer");
    let text = error.to_string();
    assert!(text.starts_with("no response within 200ms"), "{text}");
}

#[tokio::test]
async fn end_of_tcp_connection_fails_calls_with_its_reason() {
    const HANG: Method<(), ()> = Method::new("hang");
    let (identity, proxy) = (new_identity(), TcpListener::bind((HOST, 0)).await.unwrap());
    let bind = SocketAddr::from(([127, 0, 0, 1], kit::free_port()));
    let far = node(
        &identity,
        with(Tcp::Only).bind(bind).advertise_port(proxy.local_addr().unwrap().port()),
    );
    let forwarding = tokio::spawn(async move {
        let (mut near, _) = proxy.accept().await?;
        copy_bidirectional(&mut near, &mut TcpStream::connect(bind).await?).await
    });
    let hang = HANG.serve(&far, move |_, ()| {
        forwarding.abort();
        std::future::pending()
    });
    hang.unwrap();
    let near = node(&identity, with(Tcp::Only));
    let error = HANG.call(&near, far.address(), &()).within(LIMIT).await.unwrap_err();
    assert!(error.to_string().contains("TCP: "), "{error}");
}
