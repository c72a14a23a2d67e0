//! Delays packets in user space, because not every kernel has netem. The script `run` routes all loopback traffic into the TUN device.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use tun_rs::DeviceBuilder;

const MTU: u16 = 1500;

/// Returns each packet after half the `rtt`, until the process ends.
pub(crate) fn start(rtt: Duration) -> Result<()> {
    let device = Arc::new(DeviceBuilder::new().name("delay").mtu(MTU).build_sync()?);
    let (reader, (queue, queued)) = (Arc::clone(&device), mpsc::channel());
    thread::spawn(move || {
        let mut packet = [0; MTU as usize];
        while let Ok(len) = reader.recv(&mut packet) {
            let _ = queue.send((Instant::now() + rtt / 2, packet[..len].to_vec()));
        }
    });
    thread::spawn(move || {
        for (due, packet) in queued {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            device.send(&packet).expect("the TUN device has failed");
        }
    });
    Ok(())
}
