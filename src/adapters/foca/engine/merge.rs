//! Merges views that disagree, as after a partition or a restart with the clock behind.
//!
//! In foca `Down` is final, whoever says it. But each side of a partition has declared the other side down, and still gossips that
//! after the heal. So when gossip contradicts this node's view, the node asks the member itself.
//!
//! The adapter adds these rules to SWIM:
//!
//! * If gossip says that a reachable member is down, the node asks that member directly, and waits one probe period before
//!   it believes the gossip. Likewise, if the node has declared a member down and gossip says that the member is alive, the
//!   node asks the member directly.
//! * A node tells a suspected member of the suspicion directly.

use std::collections::BTreeMap;
use std::time::Duration;

use foca::{Header, Identity, Member, Message, Runtime, State, Timer};
use rand::seq::IteratorRandom;

use super::{Engine, List};
use crate::adapters::foca::outlet::{Due, TimerId};
use crate::adapters::foca::packet::Packet;
use crate::adapters::foca::{Change, NodeId};
use crate::wire::address::Address;

/// How many member lists a node pulls after a member has come, one per probe period. Gossip reaches most members, but not all.
/// Only the last pull is of the whole list, so a mass start does not cost one each period.
const PULLS: u8 = 4;

/// For how long gossip about a succeeded member may still arrive.
const GOSSIP_LIFETIME: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Merge {
    /// Members that are said to be down and have not responded since, with their [`Due::Confirm`].
    doubted: BTreeMap<Address, TimerId>,
    /// Members that a lower incarnation has succeeded, or is about to. In foca they would win against it.
    succeeded: BTreeMap<Address, NodeId>,
    pulls_left: u8,
}

impl Engine {
    pub(super) fn known(&self, address: &Address) -> Option<&Member<NodeId>> {
        self.foca.iter_membership_state().find(|member| member.id().address == *address)
    }

    /// Returns what foca is to see of a packet.
    pub(super) fn screen(&mut self, mut packet: Packet) -> Option<Packet> {
        let (own, header) = (self.foca.identity(), &mut packet.header);
        // A sender that has missed a renewal would take the silence for a failure. But one verdict costs only one renewal.
        let is_for_process =
            (&header.dst.address, header.dst.incarnation) == (&own.address, own.incarnation);
        if is_for_process && header.message != Message::TurnUndead {
            header.dst = own.clone();
        }
        let sender = header.src.clone();
        let known = self.known(&sender.address).cloned();
        if let Some(known) = &known
            && sender.incarnation < known.id().incarnation
        {
            if let Message::Ping(number) = packet.header.message {
                // It is no member yet, and must not declare this node down meanwhile.
                self.send(sender.clone(), Message::Ack(number), Vec::new());
            }
            if known.state() == State::Down {
                self.prepare_succession(known.id().clone(), sender);
            }
            return None;
        }
        if self.is_succeeded(&sender) {
            self.merge.succeeded.remove(&sender.address);
        }
        self.end_doubt(&sender.address);
        // foca ignores the updates of other packets.
        let is_down = known.is_some_and(|known| {
            known.state() == State::Down && !sender.win_addr_conflict(known.id())
        });
        if is_for_process && !is_down {
            packet.updates.retain(|update| self.believes(&sender, update));
        }
        Some(packet)
    }

    /// Sends a packet that foca would not. Its refutation count of 0 changes nothing at the receiver.
    pub(super) fn send(
        &mut self,
        dst: NodeId,
        message: Message<NodeId>,
        updates: Vec<Member<NodeId>>,
    ) {
        let src = self.foca.identity().clone();
        let header = Header { src, src_incarnation: 0, dst: dst.clone(), message };
        if let Some(bytes) = (Packet { header, updates }).encode() {
            self.outlet.send_to(dst, &bytes);
        }
    }

    fn is_succeeded(&self, id: &NodeId) -> bool {
        self.merge.succeeded.get(&id.address).is_some_and(|old| old.incarnation == id.incarnation)
    }

    /// Whether to apply an update now. If not, the node may ask the member itself.
    fn believes(&mut self, sender: &NodeId, update: &Member<NodeId>) -> bool {
        let id = update.id();
        if id.address == sender.address {
            return id == sender;
        }
        if self.is_succeeded(id) {
            return false;
        }
        let known = self.known(&id.address).filter(|_| id.address != self.foca.identity().address);
        let Some(known) = known else { return true };
        match (known.state() == State::Down, update.state() == State::Down) {
            (false, true) if !known.id().win_addr_conflict(id) && self.may_respond(&id.address) => {
                if !self.merge.doubted.contains_key(&id.address) {
                    let timer =
                        self.outlet.schedule(Due::Confirm(id.clone()), self.config.probe_period);
                    self.merge.doubted.insert(id.address.clone(), timer);
                    self.seeds.note_alive(&id.address);
                    self.announce(id.address.clone(), self.needed_list());
                }
                false
            }
            (true, false) if !id.win_addr_conflict(known.id()) => {
                self.seeds.note_alive(&id.address);
                self.ask(id.address.clone(), self.needed_list());
                false
            }
            _ => true,
        }
    }

    fn may_respond(&self, member: &Address) -> bool {
        let transport = self.outlet.transport.upgrade().filter(|t| t.has_room_for(member));
        transport
            .and_then(|t| t.peer(member).ok())
            .is_some_and(|peer| peer.core.status().why_unreachable().is_none())
    }

    fn end_doubt(&mut self, member: &Address) {
        if let Some(timer) = self.merge.doubted.remove(member) {
            self.outlet.timers.remove(&timer);
        }
    }

    pub(super) fn confirm(&mut self, id: NodeId) {
        self.end_doubt(&id.address);
        // Meanwhile the member may have been renewed, and then this has no effect.
        self.apply(Member::down(id));
    }

    fn prepare_succession(&mut self, old: NodeId, new: NodeId) {
        let is_planned =
            |due: &Due| matches!(due, Due::Succeed { old: planned, .. } if *planned == old);
        if !self.outlet.timers.values().any(is_planned) {
            // A probe of the old identity would bring it back as a suspect, so that has to end first.
            let after = self.config.probe_period + self.config.probe_rtt;
            self.outlet.schedule(Due::Succeed { old, new }, after);
        }
    }

    pub(super) fn succeed(&mut self, old: NodeId, new: NodeId) {
        if self.known(&old.address).is_none_or(|known| *known.id() != old) {
            return;
        }
        self.outlet.timers.retain(|_, due| match due {
            Due::Foca(Timer::ChangeSuspectToDown { member_id: id, .. }) => {
                id.address != old.address
            }
            _ => true,
        });
        self.end_doubt(&old.address);
        self.merge.succeeded.insert(old.address.clone(), old.clone());
        self.outlet.schedule(Due::Forget(old.clone()), GOSSIP_LIFETIME);
        self.remind(Timer::RemoveDown(old.clone()));
        self.outlet.changed.push(Change::Replaced { old, new: new.clone() });
        self.apply(Member::alive(new.clone()));
        self.announce(new.address, self.needed_list());
    }

    pub(super) fn forget(&mut self, old: &NodeId) {
        if self.is_succeeded(old) {
            self.merge.succeeded.remove(&old.address);
        }
    }

    fn apply(&mut self, update: Member<NodeId>) {
        let result = self.foca.apply_many(std::iter::once(update), true, &mut self.outlet);
        self.handled(result);
    }

    pub(super) fn start_pulls(&mut self) {
        if std::mem::replace(&mut self.merge.pulls_left, PULLS) == 0 {
            self.outlet.schedule(Due::Pull, self.config.probe_period);
        }
    }

    pub(super) fn pull(&mut self) {
        self.merge.pulls_left -= 1;
        if self.merge.pulls_left > 0 {
            self.outlet.schedule(Due::Pull, self.config.probe_period);
        }
        let member = self.foca.iter_members().choose(&mut self.rng);
        if let Some(address) = member.map(|member| member.id().address.clone()) {
            let list = if self.merge.pulls_left == 0 { List::Whole } else { self.needed_list() };
            self.ask(address, list);
        }
    }
}
