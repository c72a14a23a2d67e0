//! Asks for the list of members, and responds to that request.
//!
//! foca responds to an `Announce` with one `Feed`, which has as many random members as fit into a packet. foca refuses
//! larger packets. So a node that is asked for the whole list first sends it in `Gossip` packets. The lane keeps their order,
//! and the `Feed` marks the end.

use std::time::Duration;

use foca::{Codec, Header, Message, PostcardCodec, State};

use super::Engine;
use crate::adapters::foca::NodeId;
use crate::adapters::foca::outlet::Due;
use crate::adapters::foca::packet::Packet;
use crate::wire::address::{Address, Incarnation};

/// A node that is itself joining responds so much later, so that a seed which has the list is first. It does respond, because
/// no seed has a list when a cluster starts.
const JOINING_DELAY: Duration = Duration::from_millis(500);

/// Which members a node asks for. It travels as the `renewal` of the `Announce`'s receiver.
#[derive(Clone, Copy)]
pub(super) enum List {
    Sample = 0,
    Whole = 1,
}

/// Any process at the address accepts an announcement, so its incarnation need not be known.
fn anyone(address: Address, list: List) -> NodeId {
    NodeId { address, incarnation: Incarnation(0), renewal: list as u32 }
}

impl Engine {
    /// Like `announce`, unless a packet still waits for a connection. Then another one would not help.
    pub(super) fn ask(&mut self, address: Address, list: List) {
        let Some(transport) = self.outlet.transport.upgrade() else { return };
        if transport.peer_stats(&address).is_none_or(|peer| peer.gossip.queued == 0) {
            self.announce(address, list);
        }
    }

    /// Asks to be a member at `address`, and for its members.
    pub(super) fn announce(&mut self, address: Address, list: List) {
        let result = self.foca.announce(anyone(address, list), &mut self.outlet);
        self.handled(result);
    }

    /// Returns the packet, unless it asks for a list that this node still waits for.
    pub(super) fn defer_if_joining(&mut self, packet: Packet) -> Option<Packet> {
        let is_joining =
            self.has_seeds && !self.view.borrow().founder && !self.view.borrow().has_list;
        if !is_joining || !self.asks_for_list(&packet.header) {
            return Some(packet);
        }
        self.outlet.schedule(Due::Respond(packet), JOINING_DELAY);
        None
    }

    fn asks_for_list(&self, header: &Header<NodeId>) -> bool {
        header.message == Message::Announce
            && header.dst == anyone(self.foca.identity().address.clone(), List::Whole)
    }

    /// Call this before foca sees the packet.
    pub(super) fn send_list_if_asked(&mut self, request: &Header<NodeId>) {
        let (own, src) = (self.foca.identity().clone(), &request.src);
        let is_down =
            self.known(&src.address).is_some_and(|m| m.id() == src && m.state() == State::Down);
        if !self.asks_for_list(request) || is_down {
            return;
        }
        let header =
            Header { src: own, src_incarnation: 0, dst: src.clone(), message: Message::Gossip };
        let Some(empty) = (Packet { header, updates: Vec::new() }).encode() else { return };
        let capacity =
            self.config.max_packet_size.get().saturating_sub(empty.len() + size_of::<u16>());
        let (mut packets, mut free) = (Vec::<Vec<_>>::new(), 0);
        for member in self.foca.iter_members().filter(|member| member.id().address != src.address) {
            let mut encoded = Vec::new();
            if PostcardCodec.encode_member(member, &mut encoded).is_err()
                || encoded.len() > capacity
            {
                continue;
            }
            if encoded.len() > free {
                packets.push(Vec::new());
                free = capacity;
            }
            free -= encoded.len();
            packets.last_mut().into_iter().for_each(|updates| updates.push(member.clone()));
        }
        packets.into_iter().for_each(|updates| self.send(src.clone(), Message::Gossip, updates));
    }

    /// Call this after foca has seen the packet.
    pub(super) fn note_list(&mut self, header: &Header<NodeId>) {
        if header.message == Message::Feed && header.dst == *self.foca.identity() {
            self.view.send_if_modified(|view| !std::mem::replace(&mut view.has_list, true));
        }
    }

    /// What a request must ask for, because the next `Feed` counts as the end of the list.
    pub(super) fn needed_list(&self) -> List {
        if self.view.borrow().has_list { List::Sample } else { List::Whole }
    }
}
