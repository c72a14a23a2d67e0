//! Large packets: on a fast and clean path, quinn makes packets of 15 kB, and the socket sends each as several datagrams.
//!
//! quinn's packets are as long as its path MTU, which only its own search changes. It searches again at once after a *black hole*: four
//! separate losses of full packets, with no full packet acknowledged since. So a connection changes its size in two steps:
//!
//! 1. The socket discards full packets. The [task](run) sends *fillers*: DATAGRAM frames that fill a packet, and between them shorter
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

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quinn::Connection;

pub(super) use policy::{Ack, Change, Gate, MIN_MTU, Policy, Sent, Size};

use super::flow::Flow;
use super::path::Path;
use super::socket::Ports;
use crate::wire::flow::Message;
use crate::wire::parts::MAX_PACKET;

/// Two more than quinn needs, because a packet between two of them may be lost.
const LOSSES: usize = 6;

/// A DATAGRAM frame that is this much shorter than the longest leaves no room for stream data. With an ACK frame its packet is still
/// not full.
const NEARLY_FULL: usize = 16;

/// A DATAGRAM frame whose packet every path carries. Six of them also let an acceptor that is validating a port ask again: it may send
/// only three times what it has received there, and quinn has spent that on an MTU probe.
const SHORT: usize = 1000;

/// The room that those frames need in quinn's buffers for datagrams.
pub(super) const RECEIVE_BUFFER: usize = MAX_PACKET as usize + 1024;
pub(super) const SEND_BUFFER: usize = 2 * LOSSES * (MAX_PACKET as usize + 64);

static FILLER: [u8; MAX_PACKET as usize] = [0; MAX_PACKET as usize];

/// Offers the peer to join its parts, and changes the size of this node's packets. It runs for as long as the flow task.
pub(super) async fn run(
    connection: Connection,
    path: Arc<Path>,
    flow: Arc<Flow>,
    ports: Weak<Ports>,
) {
    let Some(offer) = ports.upgrade().and_then(|ports| ports.join.offer()) else { return };
    flow.send(Message::LargePackets { token: offer.token });
    let token = *flow.peer_token.wait().await;
    path.on_offer(token, connection.side());
    loop {
        path.resize.notified().await;
        let Some(full) = connection.max_datagram_size() else { continue };
        let nearly_full = full.saturating_sub(NEARLY_FULL);
        let lengths = match path.packet_size(Policy::take_change) {
            None => continue,
            Some(Change::Rise { has_fillers: false }) => [full, nearly_full].repeat(LOSSES),
            // One more loss. The peer acknowledges every second packet at once.
            Some(Change::Rise { has_fillers: true }) => vec![full, nearly_full, nearly_full],
            Some(Change::Fall) => [full, SHORT].repeat(LOSSES),
        };
        for &len in &lengths {
            // They leave in one burst, whatever the congestion window. Other frames may need a packet first.
            path.exempt(lengths.len() + 1);
            let _ = connection.send_datagram(Bytes::from_static(&FILLER[..len]));
        }
    }
}
