//! The hosts of a case, and the path between them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use anyhow::Result;
use kit::hosts::{Host, Lan, ipv4};
use kit::process::Process;

use crate::wan::{Link, MBIT, MTU, Wan};

pub(crate) const MAX_HOSTS: u16 = 17;
const SLOW_MBIT: u32 = 100;
const ONE_PERCENT_LOSS: &str = "numgen random mod 100 == 0 drop";
const QUEUE_MS: u32 = 100;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Path {
    Lan {
        mtu: u16,
    },
    /// A LAN whose interfaces segment in software, so that single packets cross it.
    Nic(Receiver),
    Wan(Link),
    /// A slow link between two hosts. It may drop single packets.
    Slow {
        lossy: bool,
    },
    /// The first host sends through a bottleneck.
    Uplink,
    /// The last host receives through a bottleneck.
    Downlink,
    /// Three hosts. The bottleneck is the first one's uplink, or else the last one's downlink.
    Shared {
        mbit: u32,
        queue_ms: u32,
        uplink: bool,
    },
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Receiver {
    Gro,
    NoGro,
    /// Without GRO, so that it drops single packets.
    Lossy,
}

impl Path {
    pub(crate) fn mtu(self) -> u16 {
        if let Self::Lan { mtu } = self { mtu } else { MTU }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lan { .. } => write!(f, "LAN"),
            Self::Nic(Receiver::Gro) => write!(f, "LAN, segmented in software, GRO on"),
            Self::Nic(Receiver::NoGro) => write!(f, "LAN, segmented in software, GRO off"),
            Self::Nic(Receiver::Lossy) => {
                write!(f, "LAN, segmented in software, GRO off, 1 % loss")
            }
            Self::Wan(Link { mbit, rtt, queue }) => write!(
                f,
                "{mbit} Mbit/s, {} ms RTT, {} ms of buffer",
                rtt.as_millis(),
                queue.as_millis()
            ),
            Self::Slow { lossy } => write!(
                f,
                "{SLOW_MBIT} Mbit/s, {QUEUE_MS} ms of buffer, {} % loss",
                u8::from(*lossy)
            ),
            Self::Shared { mbit, .. } => write!(f, "One port of {mbit} Mbit/s"),
            Self::Uplink => write!(f, "One uplink of {MBIT} Mbit/s, {QUEUE_MS} ms of buffer"),
            Self::Downlink => write!(f, "One downlink of {MBIT} Mbit/s, {QUEUE_MS} ms of buffer"),
        }?;
        write!(f, ", MTU {}", self.mtu())
    }
}

#[derive(Default)]
pub(crate) struct Network {
    /// One for each host.
    pub(crate) addresses: Vec<IpAddr>,
    /// The MTU that the nodes must keep to themselves, because the interface has a larger one.
    pub(crate) packet_cap: Option<u16>,
    /// Empty on loopback.
    hosts: Vec<Host>,
    _lan: Option<Lan>,
    _wan: Option<Wan>,
}

impl Network {
    pub(crate) fn new(path: Path) -> Result<Self> {
        let lan = Lan::new()?;
        let count = match path {
            Path::Uplink | Path::Downlink => MAX_HOSTS,
            Path::Shared { .. } => 3,
            Path::Lan { .. } | Path::Nic(_) | Path::Wan(_) | Path::Slow { .. } => 2,
        };
        let hosts: Vec<_> = (1..=count).map(|n| lan.host(n)).collect();
        let addresses: Vec<_> = (1..=count).map(ipv4).collect();
        let mut wan = None;
        match path {
            Path::Lan { mtu } => hosts.iter().for_each(|host| host.set_mtu(mtu)),
            Path::Nic(receiver) => {
                for (n, host) in (1..).zip(&hosts) {
                    lan.limit_offload(n, host, receiver == Receiver::Gro)?;
                }
                if receiver == Receiver::Lossy {
                    hosts[1].set_firewall(&[ONE_PERCENT_LOSS]);
                }
            }
            Path::Wan(link) => wan = Some(Wan::new(&hosts, &addresses, link)?),
            Path::Slow { lossy } => {
                lan.limit_downlink(count, SLOW_MBIT, QUEUE_MS);
                lan.limit_offload(count, &hosts[1], false)?;
                if lossy {
                    hosts[1].set_firewall(&[ONE_PERCENT_LOSS]);
                }
            }
            Path::Uplink => hosts[0].limit_uplink(MBIT, QUEUE_MS),
            Path::Downlink => lan.limit_downlink(count, MBIT, QUEUE_MS),
            Path::Shared { mbit, queue_ms, uplink: true } => hosts[0].limit_uplink(mbit, queue_ms),
            Path::Shared { mbit, queue_ms, .. } => lan.limit_downlink(count, mbit, queue_ms),
        }
        Ok(Self { addresses, packet_cap: None, hosts, _lan: Some(lan), _wan: wan })
    }

    pub(crate) fn loopback(mtu: u16) -> Self {
        let addresses = vec![Ipv4Addr::LOCALHOST.into(); 2];
        Self { addresses, packet_cap: Some(mtu), ..Self::default() }
    }

    /// Runs `work` on a thread of this host.
    pub(crate) fn enter<T: Send>(&self, host: usize, work: impl FnOnce() -> T + Send) -> T {
        self.hosts[host].enter(work)
    }

    pub(crate) fn spawn(&self, host: usize, command: &mut Command) -> Result<Process> {
        Ok(match self.hosts.get(host) {
            Some(host) => host.spawn(command),
            None => Process(command.spawn()?),
        })
    }
}
