//! [Hosts](crate::hosts) with names, behind a real dnsmasq, and a CA for them. Host `n` is `n{n}.demo.test`.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use cluster_quic::DevCa;
use rustix::process::Signal;

use crate::folder::Folder;
use crate::hosts::{Host, Lan, ipv4};
use crate::process::Process;

pub const DOMAIN: &str = "demo.test";
/// Has a record for each host.
pub const SEED_NAME: &str = "seed.all.demo.test";

/// The number of the name server's address.
const DNS: u16 = 60_000;

pub struct Site {
    pub lan: Lan,
    /// By the number in the host's name.
    pub hosts: Vec<(IpAddr, Host)>,
    pub dns: Host,
    /// How many addresses were given out.
    made: u16,
    dnsmasq: Option<Process>,
    folder: Folder,
}

impl Site {
    /// Makes the hosts and their records, or reports the test as skipped.
    pub fn new(size: u16) -> Option<Self> {
        let (lan, folder) = (Lan::or_skip()?, Folder::new());
        DevCa::load_or_create(&*folder).unwrap();
        std::fs::write(folder.join("resolv.conf"), format!("nameserver {}\n", ipv4(DNS))).unwrap();
        let mut site = Self {
            hosts: (1..=size).map(|n| (ipv4(n), lan.host(n))).collect(),
            dns: lan.host(DNS),
            made: size,
            dnsmasq: None,
            lan,
            folder,
        };
        site.publish(|name, host| name == host);
        Some(site)
    }

    /// The folder of the CA.
    pub fn certs(&self) -> &Path {
        &self.folder
    }

    /// Runs this test binary for a single ignored test, which resolves names at the site's server.
    pub fn command(&self, test: &str) -> Command {
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#])
            .args([self.folder.join("resolv.conf"), std::env::current_exe().unwrap()])
            .args([test, "--exact", "--ignored", "--nocapture"]);
        command
    }

    /// Replaces the records. A name has the address of each host for which `has_record` says so.
    pub fn publish(&mut self, has_record: impl Fn(usize, usize) -> bool) {
        let mut records = String::new();
        for (host, (ip, _)) in self.hosts.iter().enumerate() {
            writeln!(records, "{ip} {SEED_NAME}").unwrap();
            for name in (0..self.hosts.len()).filter(|name| has_record(*name, host)) {
                writeln!(records, "{ip} n{name}.{DOMAIN}").unwrap();
            }
        }
        self.set_records(&records);
    }

    /// Replaces the records with those of a hosts file.
    pub fn set_records(&mut self, records: &str) {
        let file = self.folder.join("hosts");
        std::fs::write(&file, records).unwrap();
        // A restart could lose a query, which the resolver repeats only after 5 s.
        if let Some(running) = &self.dnsmasq {
            running.signal(Signal::HUP);
        }
        let process = self.dnsmasq.get_or_insert_with(|| {
            let mut dnsmasq = Command::new("dnsmasq");
            dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]);
            dnsmasq.arg("--local=/#/").arg(format!("--addn-hosts={}", file.display()));
            self.dns.spawn(dnsmasq.stderr(Stdio::piped()))
        });
        let mut lines = BufReader::new(process.0.stderr.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains(": read ")), "dnsmasq does not run");
    }

    pub fn stop_dns(&mut self) {
        self.dnsmasq = None;
    }

    /// Gives a host a new IPv4 address, and publishes it. The old one is silent from now on.
    pub fn renumber(&mut self, n: usize) {
        self.made += 1;
        let (ip, host) = &mut self.hosts[n];
        host.run(&format!("ip address del {ip}/16 dev eth0"));
        *ip = ipv4(self.made);
        host.add_addresses([*ip]);
        self.publish(|name, host| name == host);
    }
}
