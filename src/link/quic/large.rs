//! Large packets: on a fast and clean path, quinn makes packets of 15 kB, and the socket sends each as several datagrams.
//!
//! quinn's packets are as long as its path MTU, which only its own search changes. It searches again at once after a *black hole*: four
//! separate losses of full packets, with no full packet acknowledged since. So a connection changes its size in two steps:
//!
//! 1. The socket discards full packets. The [task](run) sends [*fillers*](Fillers): DATAGRAM frames that fill a packet, and some that
//!    nearly do and get through. quinn finds a black hole within two round trips, or else after four probe timeouts.
//! 2. quinn searches upwards from 1200 bytes. The socket sends its probes in parts, or leaves them to the path.
//!
//! quinn declares a loss after 1 ms at the earliest, and tokio's timer adds up to two. So in step 1 of a rise the task *pings* the peer
//! once per round trip, and an acknowledgement ends the wait. A node that slept would also lose its core on a busy host. Stream data
//! waits meanwhile, or this node's acknowledgements would be discarded with it. They leave with the pings. A fall does not ping, because
//! its path may be slow.
//!
//! Step 1 also discards the acknowledgements in full packets, so it pauses while none come back. The [policy] decides when.

mod policy;

use std::iter::repeat_n;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quinn::Connection;
use tokio::time::interval;

pub(super) use policy::{Ack, Fillers, Policy, Size};

use super::flow::Flow;
use super::path::Path;
use super::socket::Ports;
use crate::wire::flow::Message;
use crate::wire::parts::MAX_PACKET;

/// Two more than quinn needs, because a packet between two of them may be lost.
const LOSSES: usize = 6;

/// Between [spaced](Fillers::Spaced) fillers. It must exceed the resolution of tokio's timer.
const SPACING: Duration = Duration::from_millis(2);

/// A DATAGRAM frame that is this much shorter than the longest leaves no room for stream data. With an ACK frame its packet is still
/// not full.
const NEARLY_FULL: usize = 16;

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
        let fillers = path.begin_change(connection.rtt());
        if fillers == Some(Fillers::Alternating) {
            send_fillers(&connection, &path, &[full, nearly_full].repeat(LOSSES));
        } else if fillers == Some(Fillers::Spaced) {
            let mut ticks = interval(SPACING);
            for len in repeat_n(full, LOSSES).chain([nearly_full]) {
                ticks.tick().await;
                send_fillers(&connection, &path, &[len]);
            }
        } else if path.packet_size(|policy| policy.is_pinging()) {
            // One more loss, in case the path has dropped fillers. The peer acknowledges every second packet at once.
            send_fillers(&connection, &path, &[full, nearly_full, nearly_full]);
        } else if path.packet_size(Policy::take_extra_loss) {
            send_fillers(&connection, &path, &[full, nearly_full]);
        }
    }
}

/// Sends them in one burst, whatever the congestion window.
fn send_fillers(connection: &Connection, path: &Path, lengths: &[usize]) {
    for &len in lengths {
        // Other frames may need a packet first.
        path.exempt(lengths.len() + 1);
        let _ = connection.send_datagram(Bytes::from_static(&FILLER[..len]));
    }
}
