//! Dead peers on a node's own subnet delay nothing that it exchanges with healthy ones.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster_quic::{ConfigBuilder, Peer};
use kit::hosts::{Host, Lan, ipv4, ipv6};
use kit::percentile;
use kit::process::raise_file_limit;

use crate::node::{EchoNode, PORT, Probe, bind, config, tell};

const DEAD: u16 = 500;
const PROBES: [Probe; 4] = [Probe::Gossip, Probe::Call, Probe::Tell, Probe::Stream];

/// All namespaces share the kernel's neighbour table, which usually has 1024 entries.
static NEIGHBOUR_TABLE: Mutex<()> = Mutex::new(());

#[test]
fn dialled_ipv4() {
    let Some(peers) = DeadPeers::new(ipv4, |c| c) else { return };
    peers.check();
}

#[test]
fn dialled_ipv6() {
    let Some(peers) = DeadPeers::new(ipv6, |c| c) else { return };
    peers.check();
}

#[test]
fn dialled_from_a_dual_stack_socket() {
    let any = |c: ConfigBuilder| c.bind((Ipv6Addr::UNSPECIFIED, PORT).into());
    let Some(peers) = DeadPeers::new(ipv4, any) else { return };
    peers.check();
}

#[test]
fn once_connected_ipv4() {
    let Some(peers) = DeadPeers::new(ipv4, patient) else { return };
    peers.connect_and_switch_off();
    peers.check();
}

#[test]
fn once_connected_ipv6() {
    let Some(peers) = DeadPeers::new(ipv6, patient) else { return };
    peers.connect_and_switch_off();
    peers.check();
}

/// Keeps connections to dead peers for the whole test.
fn patient(config: ConfigBuilder) -> ConfigBuilder {
    config.idle_timeout(Duration::from_secs(300)).keep_alive(Duration::from_secs(10))
}

/// Makes packets wait for a dead host for ever instead of 3 s. A socket that they fill then stays blocked, which cannot be
/// mistaken for a busy machine.
pub(crate) fn resolve_for_ever(host: &Host) {
    for family in ["ipv4", "ipv6"] {
        let probes = format!("/proc/sys/net/{family}/neigh/eth0/mcast_solicit");
        host.enter(|| std::fs::write(probes, "10000")).unwrap();
    }
}

struct DeadPeers {
    /// Has the dead peers.
    node: EchoNode,
    host: Host,
    lan: Lan,
    ip: fn(u16) -> IpAddr,
    _alone: MutexGuard<'static, ()>,
}

impl DeadPeers {
    fn new(ip: fn(u16) -> IpAddr, change: fn(ConfigBuilder) -> ConfigBuilder) -> Option<Self> {
        let _alone = NEIGHBOUR_TABLE.lock().unwrap_or_else(PoisonError::into_inner);
        let lan = Lan::or_skip()?;
        let host = firewalled(&lan, 1);
        resolve_for_ever(&host);
        let node = EchoNode::with_config(&host, ip(1), change(config(ip(1))));
        Some(Self { node, host, lan, ip, _alone })
    }

    fn dead(&self) -> impl Iterator<Item = IpAddr> {
        (1000..1000 + DEAD).map(self.ip)
    }

    fn start(&self, n: u16) -> EchoNode {
        EchoNode::start(&firewalled(&self.lan, n), (self.ip)(n))
    }

    fn connect_and_switch_off(&self) {
        raise_file_limit();
        let rack = self.lan.host(9);
        rack.add_addresses(self.dead());
        let runtime = rack.runtime();
        let connect = |ip| {
            let node = bind(&runtime, ip, patient(config(ip))).unwrap();
            self.node.time("a dial", async { self.node.peer(ip).connect().await.unwrap() });
            node
        };
        let _nodes: Vec<_> = self.dead().map(connect).collect();
        self.lan.set_connected(9, false);
        drop(runtime);
        // The entries would expire within a minute.
        self.host.run("ip neighbour flush dev eth0");
    }

    /// Gives each dead peer a backlog of tells, and gossip once a second.
    fn send_to_the_dead(&self) {
        let dead: Vec<Peer> = self.dead().map(|ip| self.node.peer(ip)).collect();
        self.node.runtime.spawn(async move {
            for peer in &dead {
                (0..8).for_each(|_| peer.tell(tell(&[0; 8192])).unwrap());
            }
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / u32::from(DEAD));
            for peer in dead.iter().cycle() {
                ticks.tick().await;
                // Fails when the test drops the node.
                let _ = peer.send_gossip(&7_u8);
            }
        });
    }

    fn unresolved(&self) -> usize {
        self.host.run("ip neighbour show nud incomplete").lines().count()
    }

    /// Compares the node with a control that has no dead peers. They take turns, so the machine's load affects both.
    fn check(mut self) {
        let (mut healthy, control) = (self.start(2), self.start(3));
        let mut round = || PROBES.map(|p| [&self.node, &control].map(|n| n.probe(p, &mut healthy)));
        round();
        self.send_to_the_dead();
        let (begin, mut rounds) = (Instant::now(), Vec::new());
        while rounds.len() < 100 || begin.elapsed() < Duration::from_secs(3) {
            rounds.push(round());
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(self.unresolved(), usize::from(DEAD), "packets wait for each dead peer");
        for (n, probe) in PROBES.iter().enumerate() {
            let [with, without] = [0, 1].map(|by| quantiles(rounds.iter().map(|r| r[n][by])));
            println!("{probe:?}: p50, p99, max {with:.1?}; without dead peers {without:.1?}");
            assert!(with[0] < 2 * without[0] + Duration::from_millis(10), "{probe:?} is slower");
        }
        assert_eq!(self.node.peer(healthy.ip).stats().associations, 1);

        let (mut dialled, dialler) = (self.start(4), self.start(5));
        let dial = self.node.probe(Probe::Call, &mut dialled);
        let accept = dialler.probe(Probe::Call, &mut self.node);
        println!("a new peer is dialled in {dial:.1?} and accepted in {accept:.1?}");
        for peer in [self.node.peer(dialled.ip), dialler.peer(self.node.ip)] {
            assert_eq!(peer.stats().failed_dials.values().sum::<u64>(), 0);
        }
    }
}

/// A host that accepts UDP only from the listening port to the listening port.
fn firewalled(lan: &Lan, n: u16) -> Host {
    let host = lan.host(n);
    host.set_firewall(&[
        &format!("udp sport != {PORT} drop"),
        &format!("udp dport != {PORT} drop"),
    ]);
    host
}

fn quantiles(delays: impl Iterator<Item = Duration>) -> [Duration; 3] {
    let delays: Vec<_> = delays.collect();
    assert!(!delays.is_empty());
    [50.0, 99.0, 100.0].map(|percent| percentile(delays.iter().copied(), percent))
}
