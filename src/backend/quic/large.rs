//! Large packets: on a fast and clean path, quinn makes packets of 15 kB, and the socket sends each as several datagrams.
//!
//! quinn's packets are as long as its path MTU, which only its own search changes. It searches again at once after a *black hole*: four
//! separate losses of full packets, with no full packet acknowledged since. So a connection changes its size in two steps:
//!
//! 1. The socket discards full packets. The [task](super::fillers::run) sends *fillers*: DATAGRAM frames that fill a packet, and between them shorter
//!    ones that get through. quinn finds a black hole within two round trips.
//! 2. quinn searches upwards from 1200 bytes. The socket sends its probes in parts, or leaves them to the path.
//!
//! quinn declares a loss after 1 ms at the earliest, and tokio's timer adds up to two. So in step 1 the task *pings* the peer with more
//! fillers once per round trip, and an acknowledgement ends the wait. A node that slept would also lose its core on a busy host.
//!
//! Stream data must stay out of the shorter packets. In a rise it waits, and those are nearly full. A fall's path may be too slow for
//! that, so there the backlog [drains](Gate::Drain) first, and they are short.
//!
//! Each change to or from large packets holds up the connection, including gossip, for about two RTTs (at least 1 ms). It
//! takes longer if packets are lost meanwhile, or if a queue has just inflated the RTT.
//!
//! Large packets begin when the connection carries 0.5 Gbit/s without loss, at an RTT below 5 ms. They end when the path becomes slow or
//! lossy. Over TCP they travel whole.
//!
//! If the path suddenly drops to 10 Mbit/s or less, gossip can wait longer than with ordinary packets, and the peer may briefly seem
//! unreachable. It may also seem so after a sudden loss of over 20 %, if both nodes send in bulk. Calls and byte streams continue in both
//! cases, down to about 0.5 Mbit/s.

mod judge;
mod policy;

pub(super) use judge::Ack;
pub(super) use policy::{Change, Gate, MIN_MTU, Policy, Sent, Size};
