//! A long link in user space, because not every kernel has netem. It relays IP packets between two TUN devices, so TCP
//! and UDP get the same rate, drop-tail queue and delay.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kit::hosts::Host;
use tun_rs::{DeviceBuilder, SyncDevice};

/// Of all paths with a bottleneck.
pub(crate) const MTU: u16 = 1500;
pub(crate) const MBIT: u32 = 200;
/// Its queue holds twice the bandwidth-delay product. With half of that, BBR retransmits 15 % of its packets and does not fill the link.
pub(crate) const WAN: Link =
    Link { mbit: MBIT, rtt: Duration::from_millis(60), queue: Duration::from_millis(120) };
/// The relay polls, which adds up to this much jitter.
const TICK: Duration = Duration::from_micros(100);

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Link {
    pub(crate) mbit: u32,
    pub(crate) rtt: Duration,
    pub(crate) queue: Duration,
}

/// Relays until it is dropped.
pub(crate) struct Wan {
    stop: Arc<AtomicBool>,
}

impl Wan {
    /// Routes the traffic between two hosts over the link.
    pub(crate) fn new(hosts: &[Host], addresses: &[IpAddr], link: Link) -> Result<Self> {
        let (a, b) = (device(&hosts[0], addresses[1])?, device(&hosts[1], addresses[0])?);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        std::thread::Builder::new().name("wan".into()).spawn(move || {
            let (mut forward, mut back) = (Direction::new(link), Direction::new(link));
            while !stopped.load(Ordering::Relaxed) {
                forward.relay(&a, &b).and(back.relay(&b, &a)).expect("a TUN device failed");
                std::thread::sleep(TICK);
            }
        })?;
        Ok(Self { stop })
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn device(host: &Host, peer: IpAddr) -> Result<SyncDevice> {
    let device = host.enter(|| DeviceBuilder::new().name("wan").mtu(MTU).build_sync());
    let device = device.context("cannot make a TUN device")?;
    device.set_nonblocking(true)?;
    // Long enough that only the modelled queue drops packets.
    host.run("ip link set wan txqueuelen 10000 up");
    host.run(&format!("ip route add {peer} dev wan"));
    Ok(device)
}

struct Direction {
    link: Link,
    /// When the bottleneck has sent all that is queued.
    idle_at: Instant,
    /// Each packet with the time of its arrival.
    in_flight: VecDeque<(Instant, Vec<u8>)>,
}

impl Direction {
    fn new(link: Link) -> Self {
        Self { link, idle_at: Instant::now(), in_flight: VecDeque::new() }
    }

    fn relay(&mut self, from: &SyncDevice, to: &SyncDevice) -> io::Result<()> {
        while let Some((arrival, packet)) = self.in_flight.front()
            && *arrival <= Instant::now()
        {
            to.send(packet)?;
            self.in_flight.pop_front();
        }
        let mut packet = [0; MTU as usize];
        loop {
            match from.recv(&mut packet) {
                Ok(len) => self.enqueue(&packet[..len], Instant::now()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn enqueue(&mut self, packet: &[u8], now: Instant) {
        if self.idle_at <= now + self.link.queue {
            let serialization = Duration::from_micros(8 * packet.len() as u64) / self.link.mbit;
            self.idle_at = self.idle_at.max(now) + serialization;
            self.in_flight.push_back((self.idle_at + self.link.rtt / 2, packet.to_vec()));
        }
    }
}
