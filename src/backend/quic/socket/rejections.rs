//! Passes ICMP's "port unreachable" on to the dials and connections that it concerns.
//!
//! ICMP is not authenticated. So a message counts only if it quotes a connection ID that this node has lately sent to that
//! address, which nobody off the path can know (RFC 9000, section 14.2.1).

// Other systems do not report these messages to an unconnected socket.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use foldhash::fast::RandomState;
use tokio::sync::watch;

use super::address::canonical;
use crate::util::sync::Mutex;

/// How many connection IDs are remembered. One has to last for a round trip.
const SENT_IDS: usize = 2048;

/// So many bytes of a packet with a long header include the random part of its connection ID.
pub(super) const LONG_HEADER_BYTES: usize = 26;
/// The same for a short header, and for the token in a part of a large packet.
const SHORT_HEADER_BYTES: usize = 9;

/// The local port whose packet was rejected.
type LocalPort = u16;

#[derive(Debug)]
pub(in crate::backend::quic) struct Rejections {
    hasher: RandomState,
    /// The [fingerprints](Self::fingerprint) of sent packets. A collision replaces the older one.
    sent: Box<[AtomicU64]>,
    watched: Mutex<foldhash::HashMap<SocketAddr, watch::Sender<LocalPort>>>,
}

impl Default for Rejections {
    fn default() -> Self {
        let sent = (0..SENT_IDS).map(|_| AtomicU64::new(0)).collect();
        Self { hasher: RandomState::default(), sent, watched: Mutex::default() }
    }
}

impl Rejections {
    pub(super) fn on_sent(&self, to: SocketAddr, packet: &[u8]) {
        if let Some((slot, fingerprint)) = self.fingerprint(to, packet) {
            slot.store(fingerprint, Relaxed);
        }
    }

    /// An ICMP message says that a packet `from` this port `to` that address has met a closed port, and has `quoted` it.
    pub(super) fn on_port_unreachable(&self, from: LocalPort, to: SocketAddr, quoted: &[u8]) {
        if let Some((slot, fingerprint)) = self.fingerprint(to, quoted)
            && slot.load(Relaxed) == fingerprint
            && let Some(watchers) = self.watched.lock().get(&canonical(to))
        {
            watchers.send_replace(from);
        }
    }

    /// A hash of a packet's destination and connection ID, and its place in `sent`.
    fn fingerprint(&self, to: SocketAddr, packet: &[u8]) -> Option<(&AtomicU64, u64)> {
        let is_long = packet.first()? & 0x80 != 0;
        let id = packet.get(1..if is_long { LONG_HEADER_BYTES } else { SHORT_HEADER_BYTES })?;
        let fingerprint = self.hasher.hash_one((to.ip().to_canonical(), to.port(), id));
        Some((&self.sent[fingerprint as usize % SENT_IDS], fingerprint))
    }

    /// Catches the rejections of packets `to` this address from now on.
    pub(in crate::backend::quic) fn watch(&self, to: SocketAddr) -> Rejected {
        let mut watched = self.watched.lock();
        if watched.len() == watched.capacity() {
            watched.retain(|_, watchers| !watchers.is_closed());
        }
        Rejected(watched.entry(canonical(to)).or_default().subscribe())
    }
}

pub(in crate::backend::quic) struct Rejected(watch::Receiver<LocalPort>);

impl Rejected {
    /// Waits for the rejection of a packet from the `own` port. A firewall may reject the flows of other ports only.
    pub(in crate::backend::quic) async fn wait(&mut self, own: impl Fn() -> LocalPort) {
        while self.0.changed().await.is_ok() {
            let rejected = *self.0.borrow_and_update();
            if rejected == own() {
                return;
            }
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_a_quote_of_a_sent_packet_counts() {
        let (rejections, peer) = (Rejections::default(), ([10, 0, 0, 1], 7000).into());
        let (sent, forged) = ([0x41; 40], [0x42; 40]);
        rejections.on_sent(peer, &sent);
        rejections.on_sent(([10, 0, 0, 2], 7000).into(), &forged);
        rejections.on_sent(peer, &sent);
        let counts = |from, quoted: &[u8]| {
            let mut rejected = rejections.watch(peer);
            rejections.on_port_unreachable(from, peer, quoted);
            rejected.wait(|| 1).now_or_never().is_some()
        };
        assert!(counts(1, &sent[..20]));
        assert!(!counts(1, &forged) && !counts(1, &[]) && !counts(2, &sent));
    }
}
