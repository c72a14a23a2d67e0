//! [`Route`]: this node's messages to one entity, which keep their order when the entity moves.
//!
//! A route sends on one [`Link`] at a time. When the placement changes, it holds further messages until all on that link are handled or
//! have come back. A task then sends those that came back, and then the held ones.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::super::{ASK_PATH, Inner};
use super::delivery::parse_return;
use super::held::Held;
use super::link::{Link, is_reachable, reachable};
use super::tag::{self, AskTag, Direction, Tag};
use crate::adapters::atomr::placement::Key;
use crate::error::{AssociationError, CallError, SendError};
use crate::peer::Peer;
use crate::peer::outbound::outboxes::Trace;
use crate::telemetry::event::LostReason;
use crate::typed::topic::refusal;
use crate::util::standby::time::wait_until;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::tasks::has_passed;
use crate::wire::frame::RemoteTellRef;
use crate::wire::lane::TargetHash;

pub(super) struct Route {
    pub(super) path: Arc<str>,
    pub(super) key: Key,
    target: TargetHash,
    state: Mutex<State>,
    /// Notified when the link closes, and when held messages have left.
    pub(super) changed: Notify,
}

#[derive(Default)]
pub(super) struct State {
    /// Where messages may be pending.
    link: Option<Arc<Link>>,
    /// Whether that link takes no further messages.
    is_closing: bool,
    /// An owner has returned a message of the epoch before this one.
    min_epoch: u64,
    /// What the closing link has returned, in the order of its arrival there. It is older than all that is `held`.
    returned: BTreeMap<(u64, usize), Held>,
    held: VecDeque<Held>,
    pub(super) held_bytes: usize,
    /// Since when the entity has had no reachable owner. Held messages expire only then.
    orphaned_since: Option<Instant>,
    /// Whether an actor has waited in vain for room among the held messages.
    pub(super) is_stalled: bool,
    has_task: bool,
    /// The asks that wait for their reply, by their number.
    asks: BTreeMap<u64, watch::Sender<Progress>>,
}

/// Where the message of an ask is.
#[derive(Clone)]
pub(super) enum Progress {
    Held,
    Sent(Peer, Arc<Trace>),
    Lost(CallError),
}

/// What keeps a route from sending what it holds.
enum Wait {
    Settlement(OwnedNotified),
    Placement,
    Reachability(Peer),
}

type Loss = (Held, LostReason, CallError);

impl Route {
    pub(super) fn new(path: &str) -> Self {
        let key = Key::new(tag::split(path).map_or("", |(name, _)| name), path);
        let (state, changed) = Default::default();
        Self { path: path.into(), key, target: TargetHash::of(path.as_bytes()), state, changed }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// `None` if all messages on `link` are settled.
    fn unsettled(&self, link: &Link) -> Option<OwnedNotified> {
        link.peer.core.outboxes.lock().unsettled(self.target)
    }

    pub(super) fn is_idle(&self) -> bool {
        let state = self.lock();
        !state.has_task && state.link.as_ref().is_none_or(|link| self.unsettled(link).is_none())
    }

    /// Waits until the messages so far are handled or lost, even if further ones follow all the time.
    pub(super) async fn settled(&self) {
        loop {
            let changed = self.changed.notified();
            let (has_task, link) = {
                let state = self.lock();
                (state.has_task, state.link.clone())
            };
            if has_task {
                drop(link);
                changed.await;
                continue;
            }
            let Some(link) = link else { return };
            let idle = async {
                while let Some(settled) = self.unsettled(&link) {
                    settled.await;
                }
            };
            tokio::select! {
                biased;
                () = changed => continue,
                () = idle => {}
                _ = link.peer.settled() => {}
            }
            if !self.lock().has_task {
                return;
            }
        }
    }

    /// Whether no owner will ever take a message, because this node is no member any more, or leaves with the last hosts.
    pub(super) fn is_hopeless(&self, actors: &Inner, state: &State) -> bool {
        let is_leaving = actors.entities.host.is_closed();
        let map = actors.entities.router.map.read();
        let is_last = map.is_final || (is_leaving && map.has_last_owner(self.key));
        let has_owner = map.link(self.key).is_some_and(|link| link.epoch >= state.min_epoch);
        actors.node.is_closing() || (is_last && !has_owner)
    }

    /// The link for the next message. `None` if that has to be held.
    pub(super) fn open_link<'a>(
        &self,
        actors: &Inner,
        state: &'a mut State,
    ) -> Option<&'a Arc<Link>> {
        if state.has_task || state.is_closing || self.choose_link(actors, state).is_err() {
            return None;
        }
        state.link.as_ref()
    }

    fn choose_link(&self, actors: &Inner, state: &mut State) -> Result<(), Wait> {
        let check = |link: &Link| match is_reachable(&link.peer) {
            true => Ok(()),
            false => Err(Wait::Reachability(link.peer.clone())),
        };
        if let Some(link) = &state.link {
            return check(link);
        }
        let map = actors.entities.router.map.read();
        let link = map
            .link(self.key)
            .filter(|link| link.epoch >= state.min_epoch)
            .ok_or(Wait::Placement)?;
        check(link)?;
        state.link = Some(Arc::clone(link));
        Ok(())
    }

    /// Sends a message, or holds it. A loss is reported.
    pub(super) fn send(
        self: &Arc<Self>,
        actors: &Inner,
        manifest: &str,
        payload: &[u8],
        ask: Option<AskTag>,
    ) {
        let mut state = self.lock();
        if self.open_link(actors, &mut state).is_none() {
            return self.hold(actors, &mut state, actors.hold(manifest, payload, ask));
        }
        if let Err((reason, cause)) = self.transmit(&state, manifest, payload, ask) {
            drop(state);
            self.report(actors, [(actors.hold(manifest, payload, ask), reason, cause)]);
        }
    }

    fn transmit(
        &self,
        state: &State,
        manifest: &str,
        payload: &[u8],
        ask: Option<AskTag>,
    ) -> Result<(), (LostReason, CallError)> {
        let link = state.link.as_ref().expect("the caller has chosen it");
        let of_ask = ask.map(|_| {
            Tag { owner: link.owner, epoch: link.epoch, ask, direction: Direction::ToOwner }
                .to_string()
        });
        let sender_path = Some(of_ask.as_deref().unwrap_or(&link.tag));
        let tell = RemoteTellRef { target_path: &self.path, manifest, payload, sender_path };
        let trace = ask.map(|_| Arc::<Trace>::default());
        link.peer.send_to_mailbox(&tell, trace.as_ref()).map_err(|error| match error {
            SendError::Quarantined(()) => (LostReason::Quarantined, refusal(&error)),
            SendError::ShuttingDown(()) => (LostReason::ShutDown, refusal(&error)),
            _ => (LostReason::Unsendable, refusal(&error)),
        })?;
        if let Some(trace) = trace {
            state.note(ask, Progress::Sent(link.peer.clone(), trace));
        }
        Ok(())
    }

    pub(super) fn hold(self: &Arc<Self>, actors: &Inner, state: &mut State, held: Held) {
        state.count(&held);
        state.held.push_back(held);
        self.ensure_task(actors, state);
    }

    /// Holds messages that are older than those which it holds already.
    pub(super) fn hold_first(self: &Arc<Self>, actors: &Inner, older: Vec<Held>) {
        let mut state = self.lock();
        state.prepend(older);
        self.ensure_task(actors, &mut state);
    }

    /// Sends no further message on the link, if that is `stale`. Call [`resume`](Self::resume) afterwards.
    pub(super) fn close_if(&self, actors: &Inner, is_stale: impl Fn(&Link) -> bool) {
        let mut state = self.lock();
        if state.link.as_deref().is_some_and(is_stale) {
            self.close(actors, &mut state);
        }
    }

    fn close(&self, actors: &Inner, state: &mut State) {
        if let Some(link) = state.link.clone()
            && !std::mem::replace(&mut state.is_closing, true)
        {
            let mut unsent = Vec::new();
            link.peer.recall_held(self.target, |tell| {
                unsent.extend(
                    Tag::of(tell).map(|tag| actors.hold(tell.manifest, tell.payload, tag.ask)),
                );
            });
            state.prepend(unsent);
            self.changed.notify_waiters();
        }
    }

    /// Stops waiting for a closing link whose owner `is_gone`. The transport reports the messages that it has sent there.
    pub(super) fn abandon_if(&self, is_gone: impl Fn(&Link) -> bool) {
        let mut state = self.lock();
        let Some(link) = state.link.clone().filter(|link| is_gone(link)) else { return };
        if self.unsettled(&link).is_some() {
            let reason =
                link.peer.core.status().why_unreachable().unwrap_or(AssociationError::TimedOut);
            for ask in state.asks.values().filter(|ask| matches!(*ask.borrow(), Progress::Sent(..)))
            {
                ask.send_replace(Progress::Lost(CallError::Unreachable {
                    reason: reason.clone(),
                    sent: true,
                }));
            }
        }
        state.end_link();
    }

    pub(super) fn resume(self: &Arc<Self>, actors: &Inner) {
        let mut state = self.lock();
        if state.is_closing
            && state.link.as_ref().is_some_and(|link| self.unsettled(link).is_none())
        {
            state.end_link();
        }
        if state.is_closing || !state.held.is_empty() {
            self.ensure_task(actors, &mut state);
        }
    }

    pub(super) fn on_returned(
        self: &Arc<Self>,
        actors: &Inner,
        tell: &RemoteTellRef<'_>,
        tag: Tag,
    ) {
        let mut lines = tell.sender_path.unwrap_or_default().split('\n');
        let held = actors.hold(lines.next().unwrap_or_default(), tell.payload, tag.ask);
        let mut state = self.lock();
        let cause = match parse_return(lines.next().unwrap_or_default()) {
            Ok(arrival) if state.link.as_ref().is_some_and(|link| link.has_sent(tag)) => {
                state.min_epoch = tag.epoch + 1;
                self.close(actors, &mut state);
                state.count(&held);
                let order = (arrival, state.returned.len());
                state.returned.insert(order, held);
                return self.ensure_task(actors, &mut state);
            }
            // The route has given up on that owner, so later messages have overtaken this one.
            Ok(_) => {
                CallError::Refused("the entity has moved while its owner was unreachable".into())
            }
            Err(cause) => cause,
        };
        drop(state);
        self.report(actors, [(held, LostReason::HandlerFailed, cause)]);
    }

    fn ensure_task(self: &Arc<Self>, actors: &Inner, state: &mut State) {
        if !std::mem::replace(&mut state.has_task, true) {
            actors.node.runtime.spawn(Arc::clone(self).run(actors.arc()));
        }
    }

    /// Runs until the link is open, and nothing is held.
    async fn run(self: Arc<Self>, actors: Arc<Inner>) {
        let router = &actors.entities.router;
        loop {
            let (placed, changed) = (router.changed.notified(), self.changed.notified());
            let mut losses = Vec::new();
            let wait = self.advance(&actors, &mut losses);
            self.report(&actors, losses);
            let Some((wait, expiry)) = wait else {
                return self.changed.notify_waiters();
            };
            let progress = async {
                match wait {
                    Wait::Settlement(settled) => settled.await,
                    Wait::Placement => pending().await,
                    Wait::Reachability(peer) => reachable(&peer).await,
                }
            };
            tokio::select! {
                biased;
                () = placed => {}
                () = changed => {}
                () = progress => {}
                () = wait_until(expiry) => {}
                _ = actors.node.closing() => {}
            }
        }
    }

    /// Sends or gives up what it can. Returns what the rest waits for, and when the oldest of it expires.
    fn advance(&self, actors: &Inner, losses: &mut Vec<Loss>) -> Option<(Wait, Option<Instant>)> {
        let state = &mut *self.lock();
        let wait =
            match state.link.as_ref().filter(|_| state.is_closing).map(|link| self.unsettled(link))
            {
                Some(Some(settled)) => Err(Wait::Settlement(settled)),
                closed => {
                    if closed.is_some() {
                        state.end_link();
                    }
                    self.choose_link(actors, state)
                }
            };
        let Err(wait) = wait else {
            self.send_held(actors, state, losses);
            state.has_task = false;
            return None;
        };
        if self.is_hopeless(actors, state) {
            let reason =
                if actors.node.is_running() { LostReason::Expired } else { LostReason::ShutDown };
            let all = std::mem::take(&mut state.returned)
                .into_values()
                .chain(std::mem::take(&mut state.held));
            losses.extend(all.map(|held| (held, reason, CallError::ShuttingDown)));
            (state.held_bytes, state.has_task) = (0, false);
            return None;
        }
        // A slow entity is no reason to give up, and the transport gives up on an owner that is away.
        if matches!(wait, Wait::Settlement(_)) {
            state.orphaned_since = None;
            return Some((wait, None));
        }
        let since = *state.orphaned_since.get_or_insert_with(Instant::now);
        let expiry = |held: &Held| held.since.max(since).checked_add(actors.node.config.retention);
        while let Some(held) = state.held.pop_front_if(|held| has_passed(expiry(held))) {
            state.held_bytes -= held.memory.bytes() as usize;
            losses.push((held, LostReason::Expired, CallError::NotConnected(None)));
        }
        state.has_task = !state.held.is_empty();
        Some((wait, expiry(state.held.front()?)))
    }

    fn send_held(&self, actors: &Inner, state: &mut State, losses: &mut Vec<Loss>) {
        let now_millis = actors.node.uptime().as_millis();
        (state.held_bytes, state.orphaned_since, state.is_stalled) = (0, None, false);
        for held in std::mem::take(&mut state.held) {
            let sent = match held.ask {
                Some(ask) if u128::from(ask.deadline_millis) <= now_millis => {
                    Err((LostReason::Expired, CallError::Expired))
                }
                ask => self.transmit(state, &held.manifest, &held.payload, ask),
            };
            if let Err((reason, cause)) = sent {
                losses.push((held, reason, cause));
            }
        }
    }

    /// Call this without the route's lock, because it may run the application's hook.
    fn report(&self, actors: &Inner, losses: impl IntoIterator<Item = Loss>) {
        for (held, reason, cause) in losses {
            if !actors.node.is_running() {
                actors.node.lost_messages.fetch_add(1, Ordering::Relaxed);
            }
            self.lock().note(held.ask, Progress::Lost(cause.clone()));
            let entity = actors.remote(&actors.own, &self.path);
            let sender_path = held.ask.map(|_| ASK_PATH);
            entity.report(
                &RemoteTellRef { sender_path, ..entity.tell(&held.manifest, &held.payload) },
                reason,
                cause,
            );
        }
    }
}

impl State {
    /// Whether held messages wait behind earlier ones, and not for an owner.
    pub(super) fn has_reachable_owner(&self) -> bool {
        self.link.as_ref().is_some_and(|link| is_reachable(&link.peer))
    }

    pub(super) fn is_open(&self, link: &Arc<Link>) -> bool {
        !self.has_task
            && !self.is_closing
            && self.link.as_ref().is_some_and(|own| Arc::ptr_eq(own, link))
    }

    pub(super) fn follow_ask(&mut self, number: u64) -> watch::Receiver<Progress> {
        self.asks.entry(number).or_insert(watch::Sender::new(Progress::Held)).subscribe()
    }

    pub(super) fn forget_ask(&mut self, number: u64) {
        self.asks.remove(&number);
    }

    fn note(&self, ask: Option<AskTag>, progress: Progress) {
        if let Some(ask) = ask.and_then(|ask| self.asks.get(&ask.number)) {
            ask.send_replace(progress);
        }
    }

    /// `held` is about to be queued.
    fn count(&mut self, held: &Held) {
        self.held_bytes += held.memory.bytes() as usize;
        self.note(held.ask, Progress::Held);
    }

    fn prepend(&mut self, older: Vec<Held>) {
        for held in older.into_iter().rev() {
            self.count(&held);
            self.held.push_front(held);
        }
    }

    fn end_link(&mut self) {
        (self.link, self.is_closing) = (None, false);
        for returned in std::mem::take(&mut self.returned).into_values().rev() {
            self.held.push_front(returned);
        }
    }
}
