//! A plain client follows a Kubernetes Service. As with kube-proxy, its host rewrites each new flow to the next pod.

use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster_quic::observability::PeerState;
use cluster_quic::tonic::{Channel, Endpoint};
use cluster_quic::{ClusterSecret, ClusterTransport};
use futures_util::future::join_all;
use interop::{Message, TestClient};
use kit::hosts::{Host, Lan, ipv4};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

use crate::node::{EchoNode, PORT, config, identity};
use crate::server::{Server, WHO};

const SECOND: Duration = Duration::from_secs(1);
/// The time between two RPCs.
const INTERVAL: Duration = Duration::from_millis(50);
const LONGEST_GAP: Duration = Duration::from_millis(1500);

fn service_name() -> String {
    format!("{}:{PORT}", ipv4(99))
}

/// Replaces the pods behind the service. Another conntrack `zone` deletes all flows. The pods' own addresses are out of reach.
fn set_endpoints(client: &Host, pods: &[std::net::IpAddr], zone: u16, raw_rules: &str) {
    let targets = Vec::from_iter(pods.iter().enumerate().map(|(n, ip)| format!("{n} : {ip}")));
    let (service, count, targets) = (ipv4(99), pods.len(), targets.join(", "));
    client.set_ruleset(&format!(
        "table ip test {{
            chain incoming {{ type filter hook prerouting priority raw; ct zone set {zone}; }}
            chain outgoing {{
                type filter hook output priority raw; ct zone set {zone}
                meta l4proto udp ip daddr != {service} drop
                {raw_rules}
            }}
            chain service {{
                type nat hook output priority -100
                ip daddr {service} dnat to numgen inc mod {count} map {{ {targets} }}
            }}
        }}"
    ));
}

struct Service {
    channel: Channel,
    runtime: Runtime,
    client: Host,
    /// The pod that the client is connected to, and its host.
    serving: Option<(Server, Host)>,
    others: Vec<Server>,
    _lan: Lan,
}

impl Service {
    fn start() -> Option<Self> {
        let lan = Lan::or_skip()?;
        let (client, ips) = (lan.host(1), [2, 3, 4].map(ipv4));
        let pod = |n| (lan.host(n), ipv4(n));
        let mut pods =
            Vec::from([2, 3, 4].map(pod).map(|(host, ip)| (Server::start(&host, ip), host)));
        set_endpoints(&client, &ips, 1, "");
        let endpoint = Endpoint::new(service_name()).unwrap().credentials(&identity(ipv4(1)));
        let (runtime, channel) = (client.runtime(), endpoint.timeout(3 * SECOND).connect_lazy());
        runtime.block_on(runtime.spawn(rpc(channel.clone()))).unwrap().unwrap();
        let is_connected =
            |pod: &Server| pod.node.peers().iter().any(|peer| peer.state == PeerState::Connected);
        let serving = pods.iter().position(|(pod, _)| is_connected(pod)).map(|n| pods.remove(n));
        let others = pods.into_iter().map(|(pod, _)| pod).collect();
        Some(Self { channel, runtime, client, serving, others, _lan: lan })
    }

    fn remove_serving_pod(&self, zone: u16) {
        set_endpoints(
            &self.client,
            &Vec::from_iter(self.others.iter().map(|pod| pod.ip)),
            zone,
            "",
        );
    }

    /// Starts an RPC in each `INTERVAL` for 4 s, during which `fault` begins. Returns how many have failed, and the longest time
    /// between two responses.
    fn under_load(&mut self, fault: impl FnOnce(&mut Self)) -> (usize, Duration) {
        let timed = |n: u32| {
            let channel = self.channel.clone();
            self.runtime.spawn(async move {
                tokio::time::sleep(n * INTERVAL).await;
                rpc(channel).await.map(|()| Instant::now())
            })
        };
        let rpcs = Vec::from_iter((0..80).map(timed));
        sleep(SECOND / 2);
        fault(self);
        let results = Vec::from_iter(self.runtime.block_on(join_all(rpcs)).into_iter().flatten());
        assert!(results[79].is_ok(), "{:?}", results[79]);
        let mut responses = Vec::from_iter(results.into_iter().flatten());
        responses.sort();
        let gap = responses.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
        println!("{} RPCs have failed; the longest gap is {gap:.0?}", 80 - responses.len());
        (80 - responses.len(), gap)
    }

    /// Only the RPCs of the gap fail.
    fn recovers_from(mut self, fault: impl FnOnce(&mut Self)) {
        let (failed, gap) = self.under_load(fault);
        assert!(gap < LONGEST_GAP && (failed as u32) <= gap.div_duration_f64(INTERVAL) as u32 + 2);
    }
}

async fn rpc(channel: Channel) -> tonic::Result<()> {
    TestClient::new(channel).unary(Message::default()).await.map(drop)
}

#[test]
fn rolling_update_fails_at_most_two_rpcs() {
    let Some(mut service) = Service::start() else { return };
    let mut client = TestClient::new(service.channel.clone());
    let endless = Message { sleep_ms: 60_000, ..Message::new(0, &[1]) };
    let _stream = service.runtime.block_on(client.download(endless)).unwrap();
    service.remove_serving_pod(1);
    let (failed, _) = service.under_load(|service| {
        let (pod, _) = service.serving.as_ref().unwrap();
        let node = pod.node.clone();
        pod.runtime.spawn(async move { node.shutdown(15 * SECOND).await });
    });
    assert!(failed <= 2);
}

#[test]
fn client_moves_when_its_flows_are_deleted() {
    let Some(service) = Service::start() else { return };
    service.recovers_from(|service| service.remove_serving_pod(2));
}

#[test]
fn client_moves_from_a_crashed_pod_that_is_still_an_endpoint() {
    let Some(service) = Service::start() else { return };
    service.recovers_from(|service| service.serving.take().map(|(pod, _host)| drop(pod)).unwrap());
    let Some(service) = Service::start() else { return };
    service.recovers_from(|service| {
        service.serving.as_ref().unwrap().1.set_firewall(&["meta l4proto udp drop"])
    });
}

#[test]
fn pause_of_all_pods_fails_nothing() {
    let Some(mut service) = Service::start() else { return };
    let (failed, _) = service.under_load(|service| {
        for pod in service.others.iter().chain(service.serving.iter().map(|(pod, _)| pod)) {
            pod.runtime.spawn(async { sleep(SECOND) });
        }
    });
    assert_eq!(failed, 0);
}

#[test]
fn connect_follows_the_service_through_a_firewall_that_demands_the_listening_port() {
    let Some(lan) = Lan::or_skip() else { return };
    let [old, new] = [2, 3].map(|n| Server::start(&lan.host(n), ipv4(n)));
    let (host, only_listening) = (lan.host(1), format!("udp sport != {PORT} drop"));
    let client = Server::start(&host, ipv4(1));
    let who = || {
        client.runtime.block_on(async {
            let to = client.node.connect(&service_name()).await.unwrap();
            WHO.call(&client.node, &to, &()).within(SECOND).await.ok()
        })
    };
    set_endpoints(&host, &[old.ip], 1, &only_listening);
    assert_eq!(who(), Some(old.ip));
    set_endpoints(&host, &[new.ip], 2, &only_listening);
    assert!((0..5).any(|_| who() == Some(new.ip)));
}

#[test]
fn replicas_that_advertise_one_name_are_named_as_the_cause() {
    let Some(lan) = Lan::or_skip() else { return };
    let secret: ClusterSecret = ClusterSecret::generate().unwrap().parse().unwrap();
    let start = |host: &Host, n, name: &str| {
        let config = config(ipv4(n)).advertise_host(name).dial_timeout(2 * SECOND).build().unwrap();
        let (runtime, identity) = (host.runtime(), secret.identity(&config).unwrap());
        let node = runtime.spawn(async move { ClusterTransport::bind(config, &identity).unwrap() });
        let node = runtime.block_on(node).unwrap();
        (runtime, node)
    };
    let (_older, newer) = (start(&lan.host(2), 2, "svc.test"), start(&lan.host(3), 3, "svc.test"));
    let (runtime, client) = start(&lan.host(1), 1, "client.test");
    let connect = |n| runtime.block_on(client.connect(&format!("{}:{PORT}", ipv4(n))));
    connect(3).unwrap();
    assert!(connect(2).unwrap_err().to_string().contains("`advertise_host` of its own"));
    newer.0.block_on(newer.1.shutdown(SECOND));
    // The older replica is accepted once the newer one is known to be gone.
    if let Err(error) = connect(2) {
        assert!(error.to_string().contains("`advertise_host` of its own"), "{error}");
    }
}

#[test]
fn rpcs_that_were_never_sent_to_a_crashed_pod_go_to_its_successor() {
    let Some(lan) = Lan::or_skip() else { return };
    let (host, far, other) = (lan.host(1), lan.host(2), Server::start(&lan.host(3), ipv4(3)));
    let (client, pod) = (Server::start(&host, ipv4(1)), Server::start(&far, ipv4(2)));
    set_endpoints(&host, &[pod.ip], 1, "");
    let channel = Endpoint::new(service_name()).unwrap().node(&client.node).connect_lazy();
    client.runtime.block_on(rpc(channel.clone())).unwrap();
    let peer = client.node.peer(pod.node.address()).unwrap();
    drop(pod);
    let _in_flight = client.runtime.spawn(rpc(channel.clone()));
    client.runtime.block_on(kit::until("the closed port", || !peer.is_reachable()));
    let held = client.runtime.spawn(rpc(channel));
    sleep(SECOND / 5);
    set_endpoints(&host, &[other.ip], 2, "");
    client.runtime.block_on(held).unwrap().unwrap();
}

#[test]
fn lone_draining_pod_gets_few_handshakes() {
    let Some(lan) = Lan::or_skip() else { return };
    let (host, pod) = (lan.host(1), Server::start(&lan.host(2), ipv4(2)));
    let client = Server::start(&host, ipv4(1));
    // A long header begins with a set bit.
    set_endpoints(&host, &[pod.ip], 1, "meta l4proto udp @th,64,1 1 counter");
    let endpoint = Endpoint::new(service_name()).unwrap().node(&client.node);
    let (channel, node) = (endpoint.connect_lazy(), pod.node.clone());
    let endless = Message { sleep_ms: 60_000, ..Message::new(0, &[1]) };
    let _stream =
        client.runtime.block_on(TestClient::new(channel.clone()).download(endless)).unwrap();
    pod.runtime.spawn(async move { node.shutdown(15 * SECOND).await });
    let begin = Instant::now();
    while begin.elapsed() < 2 * SECOND {
        let _ = client.runtime.block_on(rpc(channel.clone()));
    }
    let rules = host.run("nft list ruleset");
    let packets = rules.split("packets ").nth(1).unwrap().split(' ').next().unwrap();
    assert!(packets.parse::<u32>().unwrap() < 200, "{packets} packets of handshakes");
}

#[test]
fn client_of_byte_streams_leaves_a_draining_pod() {
    let Some(lan) = Lan::or_skip() else { return };
    let [old, new] = [2, 3].map(|n| EchoNode::start(&lan.host(n), ipv4(n)));
    let host = lan.host(1);
    let client = Server::start(&host, ipv4(1));
    let open = || {
        client.runtime.block_on(async {
            let to = client.node.connect(&service_name()).await.unwrap();
            let mut stream = client.node.peer(&to).unwrap().open_stream("echo").await.ok()?;
            stream.write_u8(7).await.ok()?;
            stream.read_u8().await.ok().map(|_| (to, stream))
        })
    };
    set_endpoints(&host, &[old.ip], 1, "");
    let (_open, node) = (open().unwrap(), old.transport.clone());
    set_endpoints(&host, &[new.ip], 1, "");
    old.runtime.spawn(async move { node.shutdown(15 * SECOND).await });
    let has_moved = |_| {
        sleep(INTERVAL);
        open().is_some_and(|(to, _)| to == *new.transport.address())
    };
    assert!((0..20).any(has_moved));
}

#[test]
fn dropped_client_frees_its_port() {
    let Some(lan) = Lan::or_skip() else { return };
    let (host, pod) = (lan.host(1), Server::start(&lan.host(2), ipv4(2)));
    let Server { runtime, node, .. } = Server::start(&host, ipv4(1));
    set_endpoints(&host, &[pod.ip], 1, "");
    runtime.block_on(node.connect(&service_name())).unwrap();
    drop(node);
    sleep(2 * SECOND);
    host.enter(|| std::net::UdpSocket::bind((ipv4(1), PORT)).map(drop)).unwrap();
}

#[test]
fn redial_tries_the_listening_port_after_a_spare_one_has_found_the_node() {
    let Some(lan) = Lan::or_skip() else { return };
    let (host, pod) = (lan.host(1), Server::start(&lan.host(2), ipv4(2)));
    let client = Server::start(&host, ipv4(1));
    set_endpoints(&host, &[pod.ip], 1, &format!("udp sport {PORT} drop"));
    let to = client.runtime.block_on(client.node.connect(&service_name())).unwrap();
    set_endpoints(&host, &[pod.ip], 2, &format!("udp sport != {PORT} drop"));
    client.node.peer(&to).unwrap().disconnect();
    sleep(SECOND / 2);
    let who = client.runtime.block_on(WHO.call(&client.node, &to, &()).within(8 * SECOND));
    assert_eq!(who, Ok(pod.ip));
}
