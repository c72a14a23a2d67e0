//! `cluster-quic ping`: the real tool against real nodes, and against what is no node; each hint.

use std::net::UdpSocket;
use std::time::{Duration, SystemTime};

use cluster_quic::errors::AssociationError;
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, DevCa, DevCertOptions, Event,
};
use kit::{Folder, HOST, Log, Node, until};
#[cfg(target_os = "linux")]
use rustix::process::Signal;

use crate::odd_server::{self, OddServer};
#[cfg(target_os = "linux")]
use crate::process::Running;
use crate::tool::{Ran, command, run};

/// A cluster's CA, a folder with the files of the ping's own certificate, and a node of that cluster.
struct Target {
    ca: DevCa,
    dir: Folder,
    node: Node<String, 1>,
}

impl Target {
    fn new() -> Self {
        Self::with(&[HOST, "localhost"], |config| config)
    }

    /// `names`: of the node's certificate.
    fn with(names: &[&str], change: impl FnOnce(ConfigBuilder) -> ConfigBuilder) -> Self {
        let (ca, dir) = (DevCa::new("the CA").unwrap(), Folder::new());
        let node = Node::bind(change(Config::builder("demo")), &ca.identity(names).unwrap());
        let target = Self { ca, dir, node };
        target.own(&target.ca, target.ca.certificate());
        target
    }

    /// Gives the ping a certificate of `issuer`, and trust in `bundle`.
    fn own(&self, issuer: &DevCa, bundle: &str) {
        let issued = issuer.issue(&["pinger.test"]).unwrap();
        self.dir.write("cert.pem", issued.chain);
        self.dir.write("key.pem", issued.key);
        self.dir.write("ca.pem", bundle);
    }

    async fn ping(&self, more: &[&str]) -> Ran {
        let address = self.node.address().to_string();
        self.ping_at(&address, more).await
    }

    async fn ping_at(&self, address: &str, more: &[&str]) -> Ran {
        let args = args(address, more);
        let dir = self.dir.to_path_buf();
        let ran = tokio::task::spawn_blocking(move || {
            run(&dir, &args.iter().map(String::as_str).collect::<Vec<_>>())
        });
        ran.await.unwrap()
    }

    /// Waits until a peer has ended its connection in order.
    async fn goodbye(&mut self) {
        assert_eq!(self.node.down().await, AssociationError::Goodbye);
    }

    fn port(&self) -> u16 {
        self.node.address().port()
    }
}

fn args(address: &str, more: &[&str]) -> Vec<String> {
    let files = ["--cert", "cert.pem", "--key", "key.pem", "--ca", "ca.pem"];
    let quick = ["--count", "2", "--interval", "5ms"];
    let more = if more.contains(&"--count") { more.to_vec() } else { [&quick, more].concat() };
    [&["ping", address], &files[..], &more].concat().iter().map(|arg| (*arg).to_owned()).collect()
}

/// The step that was wrong, which is the last.
fn failed_at(ran: &Ran) -> String {
    let report = ran.json();
    assert_eq!(report["ok"], false);
    let steps = report["steps"].as_array().unwrap();
    let (last, before) = steps.split_last().unwrap();
    assert_eq!(last["result"], "wrong", "{report:#}");
    assert!(last["hint"].as_str().is_some(), "{report:#}");
    assert!(before.iter().all(|step| step["result"] != "wrong"), "{report:#}");
    last["what"].as_str().unwrap().to_owned()
}

/// In one thread, so that what the node logs can be caught.
#[tokio::test]
async fn a_ping_says_all_and_disturbs_nobody() {
    let (log, _guard) = Log::begin(tracing::Level::INFO);
    let mut target =
        Target::with(&[HOST, "b.test"], |config| config.tell_lanes(3).stream_window(128 * 1024));
    target.ping(&[]).await.expect(0).says(&[
        "with the certificate of CN=pinger.test",
        "✓ name 127.0.0.1 is an IP address",
        &format!("✓ QUIC 127.0.0.1:{} responded after", target.port()),
        "✓ TLS CN=127.0.0.1, for 127.0.0.1, b.test valid until 20",
        "issued by CN=the CA, OU=development CA",
        &format!("✓ greeting it is {}", target.node.address()),
        &format!("incarnation {}, up since 20", target.node.incarnation()),
        "✓ lanes control, gossip and 3 tell lanes from the node, each with a window of 128 KiB",
        "RTT min ",
        "2 of 2 probes answered",
        "MTU ",
        "TLS version 1.3, ALPN cluster-quic/1",
    ]);
    // A peer came, and shut down.
    let came = target.node.event(|event| match event {
        Event::PeerUp { peer, .. } => Some(peer.clone()),
        _ => None,
    });
    let came = came.await;
    assert_eq!((&came.system()[..4], came.host(), came.port()), ("cli-", "pinger.test", 1));
    target.goodbye().await;
    assert_eq!(target.node.refused_connections(), 0);
    assert!(target.node.sink.records().is_empty());
    assert!(target.node.gossip.is_empty());
    // It is not dialled back.
    until("it is forgotten", || target.node.peer_stats(&came).is_none()).await;
    let log = log.text();
    assert!(log.contains("peer up"), "it is caught: {log}");
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_has_the_same() {
    let target = Target::new();
    let report =
        target.ping(&["--count", "4", "--interval", "1ms", "--json"]).await.expect(0).json();
    assert_eq!(report["ok"], true);
    assert_eq!(report["address"], target.node.address().to_string());
    let steps: Vec<_> = report["steps"].as_array().unwrap().iter().map(|s| &s["what"]).collect();
    assert_eq!(steps, ["name", "QUIC", "TLS", "greeting", "lanes"]);
    assert_eq!(report["answered"], format!("127.0.0.1:{}", target.port()));
    assert!(report["quic_versions"].as_array().unwrap().contains(&1.into()));
    assert_eq!(report["certificate"]["names"], serde_json::json!([HOST, "localhost"]));
    assert_eq!(report["node"]["incarnation"], target.node.incarnation().0);
    assert_eq!(report["node"]["alpn"], "cluster-quic/1");
    assert_eq!(report["node"]["tell_lanes"], 8);
    let rtt = &report["rtt_ms"];
    assert_eq!((rtt["sent"].as_u64(), rtt["answered"].as_u64()), (Some(4), Some(4)));
    let [min, avg, max] = ["min", "avg", "max"].map(|figure| rtt[figure].as_f64().unwrap());
    assert!(0.0 < min && min <= avg && avg <= max, "{rtt}");
    assert!(report["connection"]["mtu"].as_u64().unwrap() >= 1200);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_at_once_and_one_after_the_other() {
    let mut target = Target::new();
    // Each with a name of its own: the ports are drawn at random, and might be the same.
    let names = ["one.test", "two.test", "three.test"];
    for name in names {
        let issued = target.ca.issue(&[name]).unwrap();
        target.dir.write(&format!("{name}.pem"), issued.chain);
        target.dir.write(&format!("{name}-key.pem"), issued.key);
    }
    let address = target.node.address().to_string();
    let ping = |name: &'static str| {
        let (address, dir) = (address.clone(), target.dir.to_path_buf());
        let run = move || run(&dir, &["ping", &address, "--certs", ".", "--as", name]);
        tokio::task::spawn_blocking(run)
    };
    let all = names.map(ping);
    for ping in all {
        ping.await.unwrap().expect(0);
    }
    target.ping(&[]).await.expect(0);
    for _ in 0..4 {
        target.goodbye().await;
    }
    assert_eq!(target.node.refused_connections(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_does_not_resolve() {
    let target = Target::new();
    let address = "akka.quic://demo@nowhere.invalid:4400";
    let ran = target.ping_at(address, &[]).await.expect(1);
    ran.says(&["✗ name cannot resolve nowhere.invalid", "DNS"]);
    assert_eq!(failed_at(&target.ping_at(address, &["--json"]).await.expect(1)), "name");
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_listens() {
    let target = Target::new();
    // None that the system gives out: another test could have it in a moment.
    let port = 1;
    let address = format!("akka.quic://demo@127.0.0.1:{port}");
    let ran = target.ping_at(&address, &[]).await.expect(1);
    ran.says(&[
        &format!("✗ QUIC 127.0.0.1:{port}: port unreachable (ICMP)"),
        "check that the node is running",
    ]);
    assert_eq!(failed_at(&target.ping_at(&address, &["--json"]).await.expect(1)), "QUIC");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_sent_there_vanishes() {
    let target = Target::new();
    let silent = UdpSocket::bind((HOST, 0)).unwrap();
    let address = format!("akka.quic://demo@{}", silent.local_addr().unwrap());
    let more = ["--timeout", "300ms"];
    let ran = target.ping_at(&address, &more).await.expect(1);
    ran.says(&["✗ QUIC no response within 0.3 s", "a firewall drops UDP"]);
    let json = target.ping_at(&address, &["--timeout", "300ms", "--json"]).await.expect(1);
    assert_eq!(failed_at(&json), "QUIC");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_too_busy_for_a_handshake() {
    let target = Target::new();
    let server = odd_server::probes_alone();
    let address = format!("akka.quic://demo@{server}");
    let ran = target.ping_at(&address, &["--timeout", "500ms"]).await.expect(1);
    ran.says(&["✓ QUIC", "✗ TLS QUIC responds, but the handshake timed out after 0.5 s", "busy"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_as_many_peers_as_it_may_have() {
    let target = Target::with(&[HOST], |config| config.max_peers(1));
    let identity = target.ca.identity(&[HOST]).unwrap();
    let other =
        ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    other.peer(target.node.address()).unwrap().connect().await.unwrap();
    let ran = target.ping(&[]).await.expect(1);
    ran.says(&["✗ greeting refused: the peer says", "max_peers", "reached its peer limit"]);
    assert_eq!(failed_at(&target.ping(&["--json"]).await), "greeting");
}

#[tokio::test(flavor = "multi_thread")]
async fn this_side_does_not_trust_theirs() {
    let target = Target::new();
    target.own(&target.ca, DevCa::new("another").unwrap().certificate());
    let ran = target.ping(&[]).await.expect(1);
    ran.says(&[
        "· cert the node presents CN=127.0.0.1, for 127.0.0.1, localhost valid until 20",
        "issued by CN=the CA",
        "✗ TLS this side does not trust the node's certificate: its issuer, CN=the CA,",
        "is not in --ca",
    ]);
    let ran = target.ping(&["--json"]).await.expect(1);
    assert_eq!(failed_at(&ran), "TLS");
    assert_eq!(ran.json()["certificate"]["subject"], "CN=127.0.0.1");
}

#[tokio::test(flavor = "multi_thread")]
async fn theirs_does_not_trust_this_side() {
    let target = Target::new();
    target.own(&DevCa::new("another").unwrap(), target.ca.certificate());
    let ran = target.ping(&[]).await.expect(1);
    ran.says(&[
        "issued by CN=the CA",
        "✗ TLS the node does not trust this side's certificate, CN=pinger.test: its CA bundle \
         lacks the issuer, CN=another,",
    ]);
    assert_eq!(failed_at(&target.ping(&["--json"]).await), "TLS");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_the_certificate_does_not_cover() {
    let target = Target::with(&[HOST, "b.test"], |config| config);
    let address = format!("akka.quic://demo@localhost:{}", target.port());
    let ran = target.ping_at(&address, &[]).await.expect(1);
    ran.says(&[
        "✓ name localhost resolves to 127.0.0.1",
        "✗ TLS the node's certificate does not cover localhost, only 127.0.0.1, b.test",
        "dial it by a name that the certificate covers",
    ]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_is_not_valid_now() {
    let target = Target::new();
    let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
    let cases = [
        (now - 3 * day, now - day, "✗ TLS the node's certificate has expired", "reissue it"),
        (now + day, now + 3 * day, "✗ TLS the node's certificate is not valid now", "clock"),
    ];
    for (not_before, not_after, text, hint) in cases {
        let options = DevCertOptions { not_before, not_after, ..DevCertOptions::default() };
        let server = OddServer::new(&target.ca, &options).start();
        let ran = target.ping_at(&server.address("demo"), &[]).await.expect(1);
        ran.says(&[text, hint, "issued by CN=the CA"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_for_clients_alone() {
    let target = Target::new();
    let options = DevCertOptions { server_auth: false, ..DevCertOptions::default() };
    let server = OddServer::new(&target.ca, &options).start();
    let ran = target.ping_at(&server.address("demo"), &[]).await.expect(1);
    ran.says(&["✗ TLS the node's certificate does not allow server authentication", "serverAuth"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_system() {
    let target = Target::new();
    let address = format!("akka.quic://other@127.0.0.1:{}", target.port());
    let ran = target.ping_at(&address, &[]).await.expect(1);
    let hint = format!("→ ping {}", target.node.address());
    ran.says(&["✗ greeting the node belongs to another cluster: `demo`, not `other`", &hint]);
    // A cluster may have another name than its systems.
    let target = Target::with(&[HOST], |config| config.cluster("the-cluster"));
    let ran = target.ping(&[]).await.expect(1);
    ran.says(&["another cluster: `the-cluster`, not `demo`", "--cluster the-cluster"]);
    target.ping(&["--cluster", "the-cluster"]).await.expect(0);
    assert_eq!(failed_at(&target.ping(&["--json"]).await), "greeting");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_address_than_the_node_advertises() {
    let target = Target::new();
    let address = format!("akka.quic://demo@localhost:{}", target.port());
    let ran = target.ping_at(&address, &[]).await.expect(1);
    let own = target.node.address();
    ran.says(&[
        &format!("✗ greeting the node advertises a different address: {own}"),
        &format!("→ ping {own}"),
    ]);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_version() {
    let target = Target::new();
    let server = OddServer { alpn: "cluster-quic/2", ..OddServer::good(&target.ca) }.start();
    let ran = target.ping_at(&server.address("demo"), &[]).await.expect(1);
    ran.says(&["✗ TLS incompatible wire version", env!("CARGO_PKG_VERSION")]);
    // Of the control messages alone: the peer's words.
    let server = OddServer { close: Some((6, "version 9")), ..OddServer::good(&target.ca) }.start();
    let ran = target.ping_at(&server.address("demo"), &[]).await.expect(1);
    ran.says(&["incompatible wire version: the peer says: version 9", env!("CARGO_PKG_VERSION")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_does_not_greet() {
    let target = Target::new();
    let server = OddServer::good(&target.ca).start();
    let ran = target.ping_at(&server.address("demo"), &["--timeout", "400ms"]).await.expect(1);
    ran.says(&[
        "✗ greeting the TLS handshake succeeded, but the hello exchange timed out after 0.5 s",
        "busy",
    ]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_node_says_when_it_refuses() {
    let target = Target::new();
    for (close, text) in [
        (
            (12, ""),
            "✗ greeting quarantined: the quarantined node must restart with a new incarnation",
        ),
        ((0, ""), "✗ greeting the peer shut down → the node is shutting down"),
        (
            (9, "incarnation #4 is older than the known #7"),
            "is older than the known #7 → the node refuses this ping's address as stale",
        ),
        (
            (10, "its \u{1b}[2J reason"),
            "✗ greeting refused: the peer says: its \\u{1b}[2J reason → see the node's log",
        ),
    ] {
        let server = OddServer { close: Some(close), ..OddServer::good(&target.ca) }.start();
        let ran = target.ping_at(&server.address("demo"), &[]).await.expect(1).says(&[text]);
        assert!(!ran.out.contains('\u{1b}'), "no way to the terminal");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_the_ping_s_own_that_are_wrong() {
    let target = Target::new();
    let good = target.dir.read("key.pem");
    target.dir.write("key.pem", "nonsense");
    let ran = target.ping(&[]).await.expect(1);
    assert_eq!(ran.out, "");
    ran.says(&["key.pem: contains no PEM block"]);
    target.dir.write("key.pem", good);
    target.ping(&[]).await.expect(0);
}

#[test]
fn what_the_command_line_gets_wrong() {
    let dir = Folder::new();
    for args in [
        &["ping"][..],
        &["ping", "127.0.0.1:4400"],
        &["ping", "akka.tcp://demo@127.0.0.1:4400"],
        &["ping", "akka.quic://demo@127.0.0.1:0"],
        &["ping", "akka.quic://demo@127.0.0.1:1", "--count", "0"],
        &["ping", "akka.quic://demo@127.0.0.1:1", "--timeout", "soon"],
        &["ping", "akka.quic://demo@127.0.0.1:1", "--cert", "cert.pem"],
        &["ping", "akka.quic://demo@127.0.0.1:1", "--certs", "nowhere"],
        &["ping", "akka.quic://demo@127.0.0.1:1"],
    ] {
        let ran = run(&dir, args).expect(2);
        assert_eq!(ran.out, "");
        assert!(!ran.err.is_empty());
    }
    for timeout in ["5ms", "20m"] {
        let args = ["ping", "akka.quic://demo@127.0.0.1:1", "--json", "--timeout", timeout];
        run(&dir, &args).expect(2).says(&["--timeout", "it must be 10ms to 10m"]);
    }
}

/// `timeout` sends SIGTERM.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_it_prints_what_it_has_measured_and_says_goodbye() {
    for signal in [Signal::INT, Signal::TERM] {
        // Nothing shows when the first probe is answered, so a signal that comes before it is repeated later.
        let mut out = String::new();
        for wait in [0, 200, 1000, 5000] {
            let mut target = Target::new();
            let args = args(&target.node.address().to_string(), &["--count", "100000"]);
            let args: Vec<_> = args.iter().map(String::as_str).collect();
            let mut ping = Running::start(&target.dir, &args);
            ping.until("the last line before the probes", |out| out.contains("tell lanes"));
            tokio::time::sleep(std::time::Duration::from_millis(wait)).await;
            ping.signal(signal);
            target.goodbye().await;
            assert_eq!(ping.end().code(), Some(1));
            assert!(ping.err().contains("interrupted"));
            out = ping.out().to_string();
            if out.contains("probes answered") {
                break;
            }
        }
        assert!(out.contains("probes answered"), "{out}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_has_gone_is_no_fault_and_no_reason_to_leave_without_a_word() {
    let mut target = Target::new();
    let args = args(&target.node.address().to_string(), &[]);
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let (reader, writer) = std::io::pipe().unwrap();
    let mut command = command(&target.dir, &args);
    let child = command.stdout(writer).stderr(std::process::Stdio::piped()).spawn().unwrap();
    target.node.event(|event| matches!(event, Event::PeerUp { .. }).then_some(())).await;
    drop(reader);
    target.goodbye().await;
    let ended = tokio::task::spawn_blocking(move || child.wait_with_output().unwrap());
    let ended = ended.await.unwrap();
    assert_eq!(String::from_utf8_lossy(&ended.stderr), "");
    assert_eq!(ended.status.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_of_both_families() {
    let Ok(probe) = UdpSocket::bind(("::1", 0)) else {
        println!("no IPv6 on this machine");
        return;
    };
    drop(probe);
    let target = Target::with(&["::1"], |config| config.bind("[::1]:0".parse().unwrap()));
    let ran = target.ping(&[]).await.expect(0);
    ran.says(&["✓ name ::1 is an IP address", &format!("✓ QUIC [::1]:{}", target.port())]);
    let _: &Address = target.node.address();
}

#[tokio::test(flavor = "multi_thread")]
async fn host_and_port_are_enough_and_a_file_names_the_certificates() {
    let target = Target::with(&[HOST], |config| config.cluster("another name"));
    target.ca.write_to(target.dir.join("certs"), "x", &[HOST]).unwrap();
    let dialled = format!(" localhost:{}\r", target.node.address().port());
    run(&target.dir, &["ping", &dialled]).expect(0).says(&["demo@127.0.0.1"]);

    target.ca.write_to(target.dir.join("tls"), "x", &[HOST]).unwrap();
    std::fs::remove_dir_all(target.dir.join("certs")).unwrap();
    let identity = "[identity]\ncert = 'tls/x.pem'\nkey = 'tls/x-key.pem'\nca = 'tls/ca.pem'\n";
    target.dir.write("node.toml", identity);
    run(&target.dir, &["ping", &dialled, "--config", "node.toml"]).expect(0);
    target.dir.write("node.toml", format!("retension = '1s'\n{identity}"));
    run(&target.dir, &["ping", &dialled, "--config", "node.toml"]).expect(2).says(&["retension"]);
    run(&target.dir, &["ping", "localhost:70000"]).expect(2).says(&["port", "65535"]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_link_local_target_needs_its_zone() {
    use std::net::{Ipv6Addr, SocketAddrV6};

    let Some(lan) = kit::hosts::Lan::or_skip() else { return };
    let [(own, _), (other, bound)] = [1, 2].map(|n| {
        let (host, ip) = (lan.host(n), Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, n));
        host.add_addresses([ip.into()]);
        let zone = host.run("ip -o link show eth0").split(':').next().unwrap().parse().unwrap();
        (host, SocketAddrV6::new(ip, 4400, 0, zone))
    });
    let runtime = other.runtime();
    let start = async move {
        Target::with(&["fe80::2"], |config| config.bind(bound.into()).advertise_host("fe80::2"))
    };
    let target = runtime.block_on(runtime.spawn(start)).unwrap();
    let ping = |to| {
        own.enter(|| run(&target.dir, &Vec::from_iter(args(to, &[]).iter().map(String::as_str))))
    };
    ping("[fe80::2%eth0]:4400").expect(0);
    ping("akka.quic://demo@[fe80::2%eth0]:4400").expect(0);
    ping("[fe80::2]:4400").expect(1).says(&["link-local", "[fe80::2%eth0]:4400"]);
    ping("[fe80::2%none]:4400").expect(2).says(&["not an interface"]);
}
