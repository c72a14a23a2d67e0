//! The real world: a [process](crate::process) for each member, in network namespaces behind dnsmasq.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kit::process::Process;
use kit::site::Site;
use rustix::process::{Pid, Signal, kill_process};

use crate::MEMBERS;
use crate::journal::{Clock, Life, Seconds};
use crate::process::{SETUP, Setup, UP};
use crate::runner::{Flow, World};
use crate::schedule::{Fault, WITH_TCP};

/// A process that has not ended this long after it was asked to is killed, which the checks notice.
const EXIT_LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct Hosts {
    members: [Option<Process>; MEMBERS],
    site: Site,
    journal: PathBuf,
    begin: Seconds,
    /// The firewall's rules: for which fault, and on which host.
    rules: Vec<(Fault, usize, String)>,
    /// Threads spin while this lives.
    busy: Option<Arc<()>>,
}

impl Hosts {
    pub(crate) fn new(journal: &Path) -> Option<Self> {
        Some(Self {
            members: Default::default(),
            site: Site::new(MEMBERS as u16)?,
            journal: journal.into(),
            begin: Clock::System(0.0).now(),
            rules: Vec::new(),
            busy: None,
        })
    }

    fn signal(&self, member: usize, signal: Signal) {
        kill_process(Pid::from_child(&self.members[member].as_ref().unwrap().0), signal).unwrap();
    }

    /// The rules with which `host` applies a fault to the packets that it receives.
    fn rules_for(&self, fault: Fault, flows: &[Flow], host: usize) -> Vec<String> {
        let ip = |member: usize| self.site.hosts[member].0;
        let drop_flow = |[from, to]: &Flow| {
            format!("ip saddr {} udp sport {} udp dport {} drop", from.ip(), from.port(), to.port())
        };
        match fault {
            Fault::Loss { percent } => {
                vec![format!("udp sport != 53 numgen random mod 100 < {percent} drop")]
            }
            Fault::UdpOutage { both_ways } => (0..MEMBERS)
                .filter(|other| fault.affects((host, *other)) && (both_ways || host == WITH_TCP[0]))
                .map(|other| format!("ip saddr {} meta l4proto udp drop", ip(other)))
                .collect(),
            Fault::Partition(_) => (0..MEMBERS)
                .filter(|other| fault.affects((host, *other)))
                .map(|other| format!("ip saddr {} drop", ip(other)))
                .collect(),
            _ => flows.iter().filter(|[_, to]| to.ip() == ip(host)).map(drop_flow).collect(),
        }
    }

    fn set_firewall(&self, host: usize) {
        let rules = self.rules.iter().filter(|(_, on, _)| *on == host);
        self.site.hosts[host].1.set_firewall(&rules.map(|(.., rule)| &**rule).collect::<Vec<_>>());
    }
}

impl World for Hosts {
    /// Takes a few tenths of a core, unoptimized.
    const PACE: u32 = 2;
    const NODES: usize = 1;

    fn clock(&self) -> Clock {
        Clock::System(self.begin)
    }

    fn supports(&self, _: Fault) -> bool {
        true
    }

    fn start(&mut self, life: Life, new_ip: bool) {
        if new_ip {
            self.site.renumber(life.member);
        }
        let (journal, certs) = (self.journal.clone(), self.site.certs().into());
        let setup = serde_json::to_string(&Setup { life, begin: self.begin, journal, certs });
        let log = File::create(self.journal.join(format!("{}.log", life.incarnation))).unwrap();
        let mut command = self.site.command("process::member");
        command.env(SETUP, setup.unwrap()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut process = self.site.hosts[life.member].1.spawn(&mut command);
        let mut lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().ends_with(UP)), "{life:?} has not started");
        self.members[life.member] = Some(process);
    }

    async fn stop(&mut self, member: usize, kill: bool) {
        let mut process = self.members[member].take().unwrap();
        if !kill {
            drop(process.0.stdin.take());
            let begin = Instant::now();
            while process.0.try_wait().unwrap().is_none() && begin.elapsed() < EXIT_LIMIT {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    fn apply(&mut self, fault: Fault, flows: &[Flow]) {
        match fault {
            Fault::Pause(member) => self.signal(member, Signal::STOP),
            Fault::NewIp(member) => self.site.renumber(member),
            // A process that has crashed is for the checks to report.
            Fault::Renewal(member)
            | Fault::Overload { from: member, .. }
            | Fault::Clients { from: member, .. } => {
                let mut stdin = self.members[member].as_ref().unwrap().0.stdin.as_ref().unwrap();
                _ = writeln!(stdin, "{}", serde_json::to_string(&fault).unwrap());
            }
            Fault::DnsOutage => self.site.dns.set_firewall(&["udp dport 53 drop"]),
            Fault::BusyCores => {
                let busy = self.busy.insert(Arc::new(()));
                for _ in 0..2 * std::thread::available_parallelism().unwrap().get() {
                    let busy = Arc::downgrade(busy);
                    std::thread::spawn(move || while busy.strong_count() > 0 {});
                }
            }
            _ => {
                for host in 0..MEMBERS {
                    let rules = self.rules_for(fault, flows, host);
                    if !rules.is_empty() {
                        self.rules.extend(rules.into_iter().map(|rule| (fault, host, rule)));
                        self.set_firewall(host);
                    }
                }
            }
        }
    }

    fn lift(&mut self, fault: Fault) {
        match fault {
            Fault::Pause(member) => self.signal(member, Signal::CONT),
            Fault::DnsOutage => self.site.dns.set_firewall(&[]),
            Fault::BusyCores => self.busy = None,
            _ => {
                let lifted = self.rules.extract_if(.., |(of, ..)| *of == fault);
                let mut hosts: Vec<_> = lifted.map(|(_, host, _)| host).collect();
                hosts.dedup();
                hosts.into_iter().for_each(|host| self.set_firewall(host));
            }
        }
    }
}
