//! The task that changes the size of a connection's packets, by the fillers that [`large`](super::large) describes.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quinn::Connection;

use super::flow::Flow;
use super::large::{Change, Policy};
use super::path::Path;
use super::ports::Ports;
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
