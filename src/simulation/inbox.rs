//! [`Inbox`]: the packets on their way to a simulated socket, and its faults.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Waker;

use tokio::time::{Instant, Sleep};

use super::pipe::Stalls;
use crate::util::sync::Mutex;

/// A datagram on its way.
pub(super) struct Packet {
    pub(super) from: SocketAddr,
    pub(super) contents: Vec<u8>,
    pub(super) ecn: Option<quinn::udp::EcnCodepoint>,
}

/// Why a socket does not send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendFault {
    /// ENOBUFS: the system has no room for another packet.
    NoBuffers,
    /// EPERM: a packet filter drops what leaves.
    NotPermitted,
    /// EWOULDBLOCK: the socket's send buffer is full; it says when that is over.
    Full,
}

impl SendFault {
    pub(super) fn error(self) -> io::Error {
        match self {
            Self::NoBuffers => io::Error::other("no buffer space available (ENOBUFS)"),
            Self::NotPermitted => io::ErrorKind::PermissionDenied.into(),
            Self::Full => io::ErrorKind::WouldBlock.into(),
        }
    }
}

#[derive(Default)]
pub(super) struct Inbox {
    /// By their arrival, then by the order in which they were sent.
    pub(super) packets: BTreeMap<(Instant, u64), Packet>,
    pub(super) waker: Option<Waker>,
    pub(super) timer: Option<Pin<Box<Sleep>>>,
    pub(super) fault: Option<SendFault>,
    /// Its node was shut down, and must send nothing any more.
    pub(super) closed: bool,
    /// Its socket was dropped or unplugged, and receives nothing any more.
    pub(super) gone: bool,
    /// Sends that failed.
    pub(super) failed: u64,
    /// Those who wait until they may send again.
    pub(super) blocked: Vec<Waker>,
    /// When its process does not run, counted from this instant.
    pub(super) stalls: Option<(Stalls, Instant)>,
    pub(super) paused_until: Option<Instant>,
}

impl Inbox {
    pub(super) fn push(&mut self, at: Instant, number: u64, packet: Packet) {
        if self.gone {
            return;
        }
        self.packets.insert((at, number), packet);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn abandon(&mut self) {
        self.gone = true;
        self.packets.clear();
    }

    /// When its process runs again, unless it does now.
    pub(super) fn stalled_until(&self) -> Option<Instant> {
        if self.paused_until.is_some_and(|until| until > Instant::now()) {
            return self.paused_until;
        }
        let (stalls, begin) = self.stalls?;
        stalls.until(begin.elapsed()).map(|until| begin + until)
    }

    pub(super) fn set_fault(&mut self, fault: Option<SendFault>) {
        self.fault = fault;
        if fault.is_none() {
            self.blocked.drain(..).for_each(Waker::wake);
        }
    }
}

pub(super) type SharedInbox = Arc<Mutex<Inbox>>;
