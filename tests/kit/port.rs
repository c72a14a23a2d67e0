//! Ports of nodes that have to come back.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicU32, Ordering};

/// A UDP port of 127.0.0.1 that is free, and that the system gives to nobody who asks for any.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let next = std::process::id() + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = 20_000 + (next % 10_000) as u16;
        if UdpSocket::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}
