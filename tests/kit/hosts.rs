//! Real hosts on one Linux machine: network namespaces, joined by veth pairs and a bridge, with no route out.
//!
//! The namespaces have no names. Only file descriptors, threads and child processes hold them, so the kernel removes
//! them and their interfaces however a test ends. All commands run inside them.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};
use std::sync::Arc;

use nix::sched::{CloneFlags, setns, unshare};
use tokio::runtime::{Builder, Runtime};

use crate::process::Process;

/// Address number `n` of the IPv4 subnet.
pub fn ipv4(n: u16) -> IpAddr {
    let [high, low] = n.to_be_bytes();
    Ipv4Addr::new(10, 77, high, low).into()
}

/// Address number `n` of the IPv6 subnet.
pub fn ipv6(n: u16) -> IpAddr {
    Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, n).into()
}

/// One subnet. Keep it as long as its hosts.
pub struct Lan {
    switch: Host,
}

impl Lan {
    /// Fails without the privilege for namespaces, or without `ip`, `tc` and `nft`.
    pub fn new() -> io::Result<Self> {
        let switch = Host::new()?;
        switch.try_run("ip link add switch up type bridge mcast_snooping 0", "")?;
        switch.try_run("tc qdisc show", "")?;
        switch.try_run("nft list ruleset", "")?;
        Ok(Self { switch })
    }

    /// Like [`new`](Self::new), but reports the test as skipped. With `CLUSTER_QUIC_HOSTS=required` it panics instead.
    pub fn or_skip() -> Option<Self> {
        let with_dnsmasq = |lan: Self| lan.switch.try_run("dnsmasq --version", "").map(|_| lan);
        let skip = |error: &io::Error| {
            let required = std::env::var("CLUSTER_QUIC_HOSTS").is_ok_and(|v| v == "required");
            assert!(!required, "cannot make hosts: {error}");
            let thread = std::thread::current();
            let test = thread.name().unwrap_or("a test");
            let line =
                format!("SKIPPED {test}: needs root, iproute2, nftables and dnsmasq: {error}\n");
            // The test harness would hide the output of `eprintln!`.
            let _ = io::stderr().write_all(line.as_bytes());
        };
        Self::new().and_then(with_dnsmasq).inspect_err(skip).ok()
    }

    /// Adds a host whose `eth0` has the addresses [`ipv4(n)`](ipv4) and [`ipv6(n)`](ipv6), and an MTU of 1500.
    pub fn host(&self, n: u16) -> Host {
        let host = Host::new().unwrap();
        let namespace = format!("/proc/{}/fd/{}", std::process::id(), host.0.as_raw_fd());
        self.switch.run(&format!("ip link add port{n} type veth peer name eth0 netns {namespace}"));
        self.switch.run(&format!("ip link set port{n} mtu 9000 master switch up"));
        // Duplicate address detection would keep IPv6 from working for a second or two.
        host.enter(|| std::fs::write("/proc/sys/net/ipv6/conf/eth0/accept_dad", "0")).unwrap();
        host.run("ip link set lo up");
        host.run("ip link set eth0 up");
        host.add_addresses([ipv4(n), ipv6(n)]);
        host
    }

    /// Limits the rate at which host `n` receives, with a queue in the switch that holds `queue_ms` of traffic.
    pub fn limit_downlink(&self, n: u16, mbit: u32, queue_ms: u32) {
        self.switch.limit(&format!("port{n}"), mbit, queue_ms);
    }

    /// Segments all packets from and to host `n` in software, so that it gets single ones as from a cable. With `gro` it coalesces them again.
    pub fn limit_offload(&self, n: u16, host: &Host, gro: bool) -> io::Result<()> {
        let off = "tso off tx-udp-segmentation off";
        self.switch.try_run(&format!("ethtool -K port{n} {off}"), "")?;
        let gro = if gro { "on" } else { "off" };
        host.try_run(&format!("ethtool -K eth0 {off} gro {gro}"), "").map(drop)
    }

    /// Cuts host `n` off, or connects it again. The host is not told.
    pub fn set_connected(&self, n: u16, connected: bool) {
        let master = if connected { "master switch" } else { "nomaster" };
        self.switch.run(&format!("ip link set port{n} {master}"));
    }
}

/// A network namespace.
#[derive(Clone)]
pub struct Host(Arc<File>);

impl Host {
    fn new() -> io::Result<Self> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Ok(Self(Arc::new(File::open("/proc/thread-self/ns/net")?)))
        })
    }

    /// Runs `work` on a thread of this host. The sockets, threads and processes that it makes stay on the host.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        on_thread(|| {
            self.move_thread_in();
            work()
        })
    }

    /// A runtime with one worker on this host. Spawn onto it: `block_on` runs on the caller's thread, which is outside.
    pub fn runtime(&self) -> Runtime {
        let host = self.clone();
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).enable_all().on_thread_start(move || host.move_thread_in());
        builder.build().unwrap()
    }

    /// Starts a process on this host.
    pub fn spawn(&self, command: &mut Command) -> Process {
        Process(self.enter(|| command.spawn()).unwrap())
    }

    /// Runs a command, whose words are separated by spaces, and returns its output.
    pub fn run(&self, command: &str) -> String {
        self.try_run(command, "").unwrap()
    }

    pub fn add_addresses(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        let line = |ip| match ip {
            IpAddr::V4(ip) => format!("address add {ip}/16 dev eth0\n"),
            IpAddr::V6(ip) => format!("address add {ip}/64 dev eth0 nodad\n"),
        };
        self.try_run("ip -batch -", &addresses.into_iter().map(line).collect::<String>()).unwrap();
    }

    /// At most 9000. Below 1280 the host loses its IPv6 addresses.
    pub fn set_mtu(&self, mtu: u16) {
        self.run(&format!("ip link set eth0 mtu {mtu}"));
    }

    /// Limits the rate at which the host sends, with a queue that holds `queue_ms` of traffic.
    pub fn limit_uplink(&self, mbit: u32, queue_ms: u32) {
        self.limit("eth0", mbit, queue_ms);
    }

    fn limit(&self, device: &str, mbit: u32, queue_ms: u32) {
        let burst = (mbit * 125).max(16 * 1024);
        let tbf = format!("tbf rate {mbit}mbit burst {burst} latency {queue_ms}ms");
        self.run(&format!("tc qdisc replace dev {device} root {tbf}"));
    }

    /// Replaces the nftables rules for incoming packets, such as `udp dport 7000 drop`.
    pub fn set_firewall(&self, rules: &[&str]) {
        let chain = format!("type filter hook input priority 0\n{}", rules.join("\n"));
        self.set_ruleset(&format!("table inet test {{\nchain input {{\n{chain}\n}}\n}}"));
    }

    /// Replaces all nftables rules in one step.
    pub fn set_ruleset(&self, tables: &str) {
        self.try_run("nft -f -", &format!("flush ruleset\n{tables}\n")).unwrap();
    }

    fn try_run(&self, line: &str, input: &str) -> io::Result<String> {
        let failed = |why: &dyn std::fmt::Display| io::Error::other(format!("{line}: {why}"));
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap());
        command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.enter(|| command.spawn()).map_err(|error| failed(&error))?;
        let written = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output()?;
        if !output.status.success() {
            return Err(failed(&String::from_utf8_lossy(&output.stderr).trim()));
        }
        written.map(|()| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn move_thread_in(&self) {
        setns(&*self.0, CloneFlags::CLONE_NEWNET).unwrap();
    }
}

fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let result = std::thread::scope(|scope| scope.spawn(work).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
