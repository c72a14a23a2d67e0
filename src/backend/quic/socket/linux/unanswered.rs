//! Estimates how much of a send buffer is taken by packets for dead hosts.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A host that was heard within this time is alive, however much it was sent since. A peer that receives at 1 Mbit/s
/// acknowledges twice as often.
pub(super) const SILENCE: Duration = Duration::from_millis(50);

/// About what Linux charges for a packet besides its bytes. It also rounds up, to less than twice the sum.
const OVERHEAD: u64 = 1024;

/// Limits the memory, because the node also replies to forged addresses.
const MAX_HOSTS: usize = 4096;

/// The bytes that a socket has sent to each host since the last packet from there.
///
/// They may have left long ago. Too high an estimate costs one needless replacement of a full socket.
#[derive(Debug)]
pub(super) struct Unanswered {
    hosts: HashMap<IpAddr, Host>,
    /// Bytes for the hosts beyond [`MAX_HOSTS`], which count as dead.
    untracked: u64,
    send_buffer: usize,
}

#[derive(Debug, Default)]
struct Host {
    bytes: u64,
    heard: Option<Instant>,
}

impl Unanswered {
    pub(super) fn new(send_buffer: usize) -> Self {
        Self { hosts: HashMap::new(), untracked: 0, send_buffer }
    }

    pub(super) fn sent(&mut self, to: IpAddr, bytes: usize) {
        let (to, charge) = (to.to_canonical(), bytes as u64 + OVERHEAD);
        if self.hosts.len() < MAX_HOSTS || self.hosts.contains_key(&to) {
            self.hosts.entry(to).or_default().bytes += charge;
        } else {
            self.untracked += charge;
        }
    }

    pub(super) fn heard(&mut self, from: IpAddr, now: Instant) {
        if let Some(host) = self.hosts.get_mut(&from.to_canonical()) {
            *host = Host { bytes: 0, heard: Some(now) };
        }
    }

    /// Whether packets for silent hosts may take half of the buffer. Linux wakes a waiting sender only below that.
    pub(super) fn may_block(&self, now: Instant) -> bool {
        let silent = self.hosts.values().filter(|host| host.is_silent(now));
        self.untracked + silent.map(|host| host.bytes).sum::<u64>() >= self.send_buffer as u64 / 4
    }

    /// Starts again for an empty buffer. Live hosts stay known, or a burst to them would replace that one too.
    pub(super) fn clear(&mut self, now: Instant) {
        self.hosts.retain(|_, host| !host.is_silent(now));
        self.hosts.values_mut().for_each(|host| host.bytes = 0);
        self.untracked = 0;
    }
}

impl Host {
    fn is_silent(&self, now: Instant) -> bool {
        self.heard.is_none_or(|heard| now >= heard + SILENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    #[test]
    fn only_silent_hosts_count() {
        let (mut unanswered, now) = (Unanswered::new(400_000), Instant::now());
        unanswered.sent(host(1), 1_000_000);
        unanswered.heard(host(2), now);
        assert!(unanswered.may_block(now));
        unanswered.heard(host(1), now);
        assert!(!unanswered.may_block(now + SILENCE), "all was answered");
        unanswered.clear(now);
        unanswered.sent(host(1), 1_000_000);
        assert!(!unanswered.may_block(now), "a burst to a live host");
        assert!(unanswered.may_block(now + SILENCE));
    }

    #[test]
    fn hosts_beyond_the_limit_count_and_take_no_memory() {
        let (mut unanswered, now) = (Unanswered::new(400_000), Instant::now());
        (0..10_000).for_each(|n| unanswered.sent(host(n), 30));
        (0..10_000).for_each(|n| unanswered.heard(host(n), now));
        assert_eq!(unanswered.hosts.len(), MAX_HOSTS);
        assert!(unanswered.may_block(now));
        unanswered.clear(now);
        assert!(!unanswered.may_block(now));
    }
}
