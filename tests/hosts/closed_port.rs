//! A closed port fails a dial at once and ends a connection within 3 s. Nothing else that causes ICMP ends a living connection.

use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::PeerState;
use cluster_quic::options::Tcp;
use cluster_quic::{CallError, ClusterSecret, ClusterTransport, ConfigBuilder, Peer};
use kit::hosts::{Host, Lan, ipv4, ipv6};
use kit::process::{Process, child};
use rustix::process::Signal;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::runtime::Runtime;

use crate::node::{EchoNode, PORT, Probe, config, tell};

const SECOND: Duration = Duration::from_secs(1);
/// Far below `idle_timeout`, with room for a busy machine. The benchmark has the exact time.
const SOON: Duration = Duration::from_secs(5);
const KEEP_ALIVE: Duration = Duration::from_secs(2);

fn bind(config: ConfigBuilder, secret: &str) -> ClusterTransport {
    let config = config.build().unwrap();
    let identity = secret.parse::<ClusterSecret>().unwrap().identity(&config).unwrap();
    ClusterTransport::bind(config, &identity).unwrap()
}

#[tokio::test]
#[ignore = "started by `Pair`"]
async fn process() {
    let Ok(secret) = std::env::var("PEER_SECRET") else { return };
    let ip = |name| std::env::var(name).ok().map(|ip| ip.parse::<IpAddr>().unwrap());
    let node =
        bind(config(ip("PEER_IP").unwrap()).bind((Ipv6Addr::UNSPECIFIED, PORT).into()), &secret);
    node.on_call("echo", async |_, n: u8| n).unwrap();
    node.on_tell(async |_| {}).unwrap();
    if let Some(ip) = ip("PEER_DIALS") {
        node.peer_at(&SocketAddr::new(ip, PORT).to_string()).unwrap().connect().await.unwrap();
    }
    println!("\nup");
    std::future::pending().await
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Role {
    Dialler,
    Acceptor,
}

/// A node of this process on host 1, and its peer in another process on host 2.
struct Pair {
    peer: Peer,
    process: Process,
    _node: ClusterTransport,
    runtime: Runtime,
    far: Host,
    lan: Lan,
}

impl Pair {
    /// The node is at `own`, and the peer says that it is at `advertised`.
    fn connect(role: Role, own: IpAddr, advertised: IpAddr) -> Option<Self> {
        let (lan, secret) = (Lan::or_skip()?, ClusterSecret::generate().unwrap());
        let (runtime, far) = (lan.host(1).runtime(), lan.host(2));
        // Connections are tracked only while a rule needs that.
        far.set_firewall(&["ct state established accept"]);
        let mut command = child("closed_port::process");
        command.env("PEER_SECRET", &secret).env("PEER_IP", advertised.to_string());
        let mut config = config(own);
        if role == Role::Acceptor {
            command.env("PEER_DIALS", own.to_string());
            config = config.bind((Ipv6Addr::UNSPECIFIED, PORT).into());
        }
        let node = runtime.block_on(runtime.spawn(async move { bind(config, &secret) })).unwrap();
        let mut process = far.spawn(command.stdout(Stdio::piped()));
        let mut lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == "up"));
        let peer = node.peer_at(&SocketAddr::new(advertised, PORT).to_string()).unwrap();
        let pair = Self { peer, process, _node: node, runtime, far, lan };
        pair.call(10 * SECOND).unwrap();
        Some(pair)
    }

    fn dialled() -> Option<Self> {
        Self::connect(Role::Dialler, ipv4(1), ipv4(2))
    }

    fn call(&self, limit: Duration) -> Result<u8, CallError> {
        self.runtime.block_on(self.peer.call("echo", &7_u8).within(limit))
    }

    /// A call is in flight while `fault` runs, and succeeds afterwards on the first connection.
    fn outlasts(&self, fault: impl FnOnce()) {
        let call = self.runtime.spawn(self.peer.call::<u8>("echo", &7_u8));
        fault();
        assert_eq!(self.runtime.block_on(call).unwrap(), Ok(7));
        assert_eq!(self.peer.stats().associations, 1);
    }
}

#[test]
fn killed_peer_fails_a_call_soon_although_a_flood_uses_up_the_icmp_rate() {
    for role in [Role::Dialler, Role::Acceptor] {
        for ip in [ipv4, ipv6] {
            let Some(mut pair) = Pair::connect(role, ip(1), ip(2)) else { return };
            (0..200).for_each(|_| pair.peer.tell(tell(&[0; 50_000])).unwrap());
            pair.process.kill();
            let (begin, error) = (Instant::now(), pair.call(SOON).unwrap_err());
            println!("{role:?} at {}: {error} after {:.0?}", ip(1), begin.elapsed());
            assert!(error.to_string().contains("port is closed"));
            pair.runtime.block_on(kit::until("the end", || {
                pair.peer.stats().ended.contains_key("port_closed")
            }));
        }
    }
}

#[test]
fn idle_connection_ends_within_a_keep_alive_more() {
    let Some(mut pair) = Pair::dialled() else { return };
    sleep(SECOND / 2);
    pair.process.kill();
    let has_ended = || pair.peer.stats().state != PeerState::Connected;
    assert!(pair.runtime.block_on(kit::until("the end", has_ended)) < KEEP_ALIVE + SOON);
}

#[test]
fn call_that_fails_fast_names_the_closed_port_but_a_plain_call_and_a_tell_wait_for_the_peer() {
    let Some(lan) = Lan::or_skip() else { return };
    let (a, far) = (EchoNode::start(&lan.host(1), ipv4(1)), lan.host(2));
    let peer = a.peer(ipv4(2));
    let failed = a.runtime.block_on(peer.call::<u8>("echo", &7_u8).fail_fast());
    assert!(
        matches!(failed, Err(CallError::Unreachable { reason: AssociationError::PortClosed, .. })),
        "{failed:?}"
    );
    let call = a.runtime.spawn(peer.call::<u8>("echo", &7_u8));
    peer.tell(tell(b"early")).unwrap();
    sleep(3 * SECOND);
    let b = EchoNode::with_config(&far, ipv4(2), config(ipv4(2)).defer_serving());
    b.transport.start_serving();
    assert_eq!(a.runtime.block_on(call).unwrap(), Ok(7));
    a.runtime.block_on(peer.flush()).unwrap();
}

#[test]
fn repeated_lookups_do_not_wait_for_the_icmp_rate() {
    let Some(lan) = Lan::or_skip() else { return };
    let (a, far) = (EchoNode::start(&lan.host(1), ipv4(1)), lan.host(2));
    let name = SocketAddr::new(ipv4(2), PORT).to_string();
    let connect = || a.runtime.block_on(a.transport.connect(&name));
    let mut times = [(); 12].map(|()| {
        let begin = Instant::now();
        assert!(connect().unwrap_err().to_string().contains("port is closed"));
        begin.elapsed()
    });
    println!("{times:.0?}");
    times.sort();
    // The host reports only one of them in each second.
    assert!(times[6] < SECOND / 2);
    let _b = EchoNode::start(&far, ipv4(2));
    assert!((0..40).any(|_| connect().is_ok()));
}

#[test]
fn dial_returns_to_the_listening_port_if_the_peer_has_just_started() {
    let Some(lan) = Lan::or_skip() else { return };
    let hosts = [1, 2].map(|n| (lan.host(n), ipv4(n)));
    // Only the first flight of the first handshake is rejected.
    hosts[1].0.set_firewall(&["udp sport 7000 limit rate 1/hour burst 2 packets reject"]);
    let [a, mut b] = hosts.map(|(host, ip)| EchoNode::start(&host, ip));
    a.probe(Probe::Call, &mut b);
    assert_eq!(b.peer(ipv4(1)).connection().unwrap().remote.unwrap().port(), PORT);
}

#[test]
fn rejected_dial_tries_another_port_and_tcp() {
    for (rule, tcp) in
        [("udp sport 7000 reject", Tcp::Off), ("udp dport 7000 reject", Tcp::Fallback)]
    {
        let Some(lan) = Lan::or_skip() else { return };
        let hosts = [1, 2].map(|n| (lan.host(n), ipv4(n)));
        hosts[1].0.set_firewall(&[rule]);
        let [a, mut b] =
            hosts.map(|(host, ip)| EchoNode::with_config(&host, ip, config(ip).tcp(tcp)));
        a.probe(Probe::Call, &mut b);
    }
}

#[test]
fn paused_peer_behind_a_firewall_that_rejects_new_flows_stays_connected() {
    for role in [Role::Dialler, Role::Acceptor] {
        let Some(pair) = Pair::connect(role, ipv4(1), ipv4(2)) else { return };
        pair.far.set_firewall(&["meta l4proto udp ct state new reject"]);
        pair.process.signal(Signal::STOP);
        pair.outlasts(|| {
            sleep(3 * SECOND);
            pair.process.signal(Signal::CONT);
        });
    }
}

#[test]
fn connection_outlasts_a_firewall_that_reloads_its_rules() {
    for role in [Role::Dialler, Role::Acceptor] {
        let Some(pair) = Pair::connect(role, ipv4(1), ipv4(2)) else { return };
        for millis in [150, 1500] {
            pair.far.set_firewall(&["meta l4proto udp reject"]);
            pair.outlasts(|| {
                sleep(Duration::from_millis(millis));
                pair.peer.tell(tell(b"held")).unwrap();
                pair.far.set_firewall(&[]);
            });
            pair.runtime.block_on(pair.peer.flush()).unwrap();
            assert_eq!(pair.call(SOON), Ok(7));
        }
    }
}

#[test]
fn partition_ends_no_connection() {
    let Some(pair) = Pair::dialled() else { return };
    pair.lan.set_connected(2, false);
    pair.outlasts(|| {
        sleep(2 * SECOND);
        pair.lan.set_connected(2, true);
    });
}

/// Its packets come from an address that it does not advertise, and that rejects the replies for a while.
#[test]
fn peer_behind_a_nat_that_has_lost_its_mapping_stays_connected() {
    let Some(pair) = Pair::connect(Role::Acceptor, ipv4(1), ipv4(99)) else { return };
    pair.far.set_firewall(&["meta l4proto udp reject"]);
    pair.outlasts(|| {
        sleep(2 * SECOND);
        pair.far.set_firewall(&[]);
    });
}

#[test]
fn stray_icmp_does_not_end_the_connection_of_a_paused_peer() {
    let Some(pair) = Pair::dialled() else { return };
    let raw =
        pair.far.enter(|| Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))).unwrap();
    pair.process.signal(Signal::STOP);
    pair.outlasts(|| {
        for _ in 0..100 {
            raw.send_to(&port_unreachable(), &SocketAddr::new(ipv4(1), 0).into()).unwrap();
            sleep(SECOND / 100);
        }
        pair.process.signal(Signal::CONT);
    });
}

/// An ICMP message about the right addresses and ports, which quotes a packet that was never sent.
fn port_unreachable() -> Vec<u8> {
    let icmp = [3, 3, 0, 0, 0, 0, 0, 0];
    let ip = [0x45, 0, 0, 68, 0, 0, 0, 0, 64, 17, 0, 0, 10, 77, 0, 1, 10, 77, 0, 2];
    let udp = [PORT, PORT, 48, 0].map(u16::to_be_bytes);
    let mut message = [&icmp[..], &ip, udp.as_flattened(), &[0x41; 40]].concat();
    let sum: u32 =
        message.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    message[2..4].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    message
}

#[test]
fn without_icmp_the_connection_stays_until_its_timeout() {
    let Some(mut pair) = Pair::dialled() else { return };
    pair.far.set_firewall(&["meta l4proto udp drop"]);
    pair.process.kill();
    assert_eq!(pair.call(2 * SECOND), Err(CallError::DeadlinePassed));
    assert_eq!(pair.peer.stats().state, PeerState::Connected);
}
