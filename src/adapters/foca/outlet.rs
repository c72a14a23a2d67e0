//! Carries out what foca asks for: sends packets, keeps timers and collects notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use foca::{Member, Notification, Runtime, State, Timer};
use tokio::time::Instant;

use super::packet::Packet;
use super::{Change, NodeId};
use crate::error::SendError;
use crate::transport::WeakTransport;
use crate::util::tasks;

/// What the engine does when a timer fires.
pub(super) enum Due {
    Foca(Timer<NodeId>),
    /// Believe that this member is down, unless it has responded.
    Confirm(NodeId),
    /// Replace a member that is down by its restart with a lower incarnation.
    Succeed {
        old: NodeId,
        new: NodeId,
    },
    /// Gossip about this succeeded member has died out.
    Forget(NodeId),
    /// Ask a member for its member list.
    Pull,
    /// Respond to a request for the member list that came before this node had one.
    Respond(Packet),
}

/// When a timer is due, and a number that keeps equal times apart.
pub(super) type TimerId = (Instant, u64);

pub(super) struct Outlet {
    pub(super) transport: WeakTransport,
    pub(super) timers: BTreeMap<TimerId, Due>,
    scheduled: u64,
    /// Changes that the published list of members does not show yet.
    pub(super) changed: Vec<Change>,
    /// Members that have just failed a probe, and are to be told.
    pub(super) suspects: Vec<Member<NodeId>>,
    /// Drops packets, until foca reports a member as down. `Engine::remind` has the reason.
    pub(super) mute: bool,
    /// Set when the node shuts down. Nobody can answer this node any more, which must not make the others look dead.
    pub(super) over: bool,
}

impl Outlet {
    pub(super) fn new(transport: WeakTransport) -> Self {
        Self {
            transport,
            timers: BTreeMap::new(),
            scheduled: 0,
            changed: Vec::new(),
            suspects: Vec::new(),
            mute: false,
            over: false,
        }
    }

    pub(super) fn schedule(&mut self, due: Due, after: Duration) -> TimerId {
        self.scheduled += 1;
        let id = (tasks::after(after), self.scheduled);
        self.timers.insert(id, due);
        id
    }
}

impl Runtime<NodeId> for Outlet {
    fn notify(&mut self, notification: Notification<'_, NodeId>) {
        let change = match notification {
            Notification::MemberUp(member) => {
                let transport =
                    self.transport.upgrade().filter(|t| t.has_room_for(&member.address));
                if let Some(Ok(peer)) = transport.map(|transport| transport.peer(&member.address)) {
                    peer.note_adapter();
                }
                Change::Up(member.clone())
            }
            Notification::MemberDown(member) => {
                self.mute = false;
                Change::Down(member.clone())
            }
            Notification::Rename(old, new) => {
                // foca also lists this node's earlier identities, as down.
                if self.transport.upgrade().is_some_and(|node| *node.address() == new.address) {
                    return;
                }
                Change::Replaced { old: old.clone(), new: new.clone() }
            }
            Notification::Rejoin(identity) => Change::Rejoined(identity.clone()),
            Notification::Active | Notification::Idle | Notification::Defunct => return,
        };
        tracing::debug!(?change, "membership");
        self.changed.push(change);
    }

    fn send_to(&mut self, to: NodeId, data: &[u8]) {
        if self.mute {
            return;
        }
        let Some(transport) = self.transport.upgrade() else { return };
        if !transport.has_room_for(&to.address) {
            return;
        }
        match transport.send_membership(&to.address, data) {
            Ok(()) => {}
            Err(SendError::ShuttingDown(_)) => self.over = true,
            Err(error) => tracing::debug!(peer = %to.address, %error, "packet not sent"),
        }
    }

    fn submit_after(&mut self, event: Timer<NodeId>, after: Duration) {
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &event {
            self.suspects.push(Member::new(member_id.clone(), *incarnation, State::Suspect));
        }
        self.schedule(Due::Foca(event), after);
    }
}
