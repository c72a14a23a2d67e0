//! [`RouteState`]: where the messages of one route are.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::entities::held::Held;
use crate::cluster::entities::link::{Link, is_reachable};
use crate::error::CallError;
use crate::messaging::mailbox::Trace;
use crate::peer::Peer;
use crate::wire::address::Incarnation;
use crate::wire::mailbox::{AskHeader, OwnerHeader};

#[derive(Default)]
pub(in crate::cluster::entities) struct RouteState {
    /// Where messages may be pending.
    pub(super) link: Option<Arc<Link>>,
    /// Whether that link takes no further messages.
    pub(super) is_closing: bool,
    /// That of the last link whose owner has returned a message. The route waits for another.
    pub(super) refused: Option<OwnerHeader>,
    /// What the closing link has returned, in the order of its arrival there. It is older than all that is `held`.
    pub(super) returned: BTreeMap<(u64, usize), Held>,
    pub(super) held: VecDeque<Held>,
    pub(in crate::cluster::entities) held_bytes: usize,
    /// Since when the entity has had no reachable owner. Held messages expire only then.
    pub(super) orphaned_since: Option<Instant>,
    /// Whether an actor has waited in vain for room among the held messages.
    pub(in crate::cluster::entities) is_stalled: bool,
    /// Whether the entity itself has asked, and that step of it is still running.
    pub(super) is_paused: bool,
    pub(super) has_task: bool,
    /// The asks that wait for their reply, by their number.
    pub(super) asks: BTreeMap<u64, watch::Sender<Progress>>,
}

/// Where the message of an ask is.
#[derive(Clone)]
pub(in crate::cluster::entities) enum Progress {
    Held,
    Sent {
        owner: Peer,
        trace: Arc<Trace>,
        /// The last process at the owner's address that the cluster had removed by then.
        removed_before: Option<Incarnation>,
    },
    Lost(CallError),
}

impl RouteState {
    /// Whether held messages wait behind earlier ones, and not for an owner.
    pub(in crate::cluster::entities) fn is_behind_others(&self) -> bool {
        self.is_paused || self.link.as_ref().is_some_and(|link| is_reachable(&link.peer))
    }

    pub(in crate::cluster::entities) fn is_open(&self, link: &Arc<Link>) -> bool {
        !self.has_task
            && !self.is_closing
            && self.link.as_ref().is_some_and(|own| Arc::ptr_eq(own, link))
    }

    pub(in crate::cluster::entities) fn follow_ask(
        &mut self,
        number: u64,
    ) -> watch::Receiver<Progress> {
        self.asks.entry(number).or_insert(watch::Sender::new(Progress::Held)).subscribe()
    }

    pub(in crate::cluster::entities) fn forget_ask(&mut self, number: u64) {
        self.asks.remove(&number);
    }

    pub(super) fn note(&self, ask: Option<AskHeader>, progress: Progress) {
        if let Some(ask) = ask.and_then(|ask| self.asks.get(&ask.number)) {
            ask.send_replace(progress);
        }
    }

    /// `held` is about to be queued.
    pub(super) fn count(&mut self, held: &Held) {
        self.held_bytes += held.memory.bytes() as usize;
        self.note(held.ask, Progress::Held);
    }

    pub(super) fn prepend(&mut self, older: Vec<Held>) {
        for held in older.into_iter().rev() {
            self.count(&held);
            self.held.push_front(held);
        }
    }

    pub(super) fn end_link(&mut self) {
        self.link = None;
        self.is_closing = false;
        for returned in std::mem::take(&mut self.returned).into_values().rev() {
            self.held.push_front(returned);
        }
    }
}
