//! [`Route`]: this node's messages to one entity, which keep their order when the entity moves.
//!
//! A route sends on one [`Link`] at a time. When the placement changes, it holds further messages until all on that link are handled or
//! have come back. A task then sends those that came back, and then the held ones.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Instant;

mod state;

pub(super) use self::state::Progress;
use self::state::RouteState;
use super::Region;
use super::delivery::Envelope;
use super::held::Held;
use super::link::{Link, is_reachable, reachable};
use super::naming;
use super::placement::Key;
use crate::error::{AssociationError, CallError};
use crate::messaging::mailbox::{Trace, Undeliverable};
use crate::peer::Peer;
use crate::telemetry::event::LostReason;
use crate::util::standby::time::wait_until;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::tasks::has_passed;
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};
use crate::wire::frame::RemoteTellRef;
use crate::wire::lane::TargetHash;
use crate::wire::mailbox::{AskHeader, Header, Return};

pub(super) struct Route {
    pub(super) path: Arc<str>,
    pub(super) key: Key,
    target: TargetHash,
    state: Mutex<RouteState>,
    /// Notified when the link closes, and when held messages have left.
    pub(super) changed: Notify,
}

/// What keeps a route from sending what it holds.
enum Wait {
    Settlement(OwnedNotified),
    /// The entity's own step has to end.
    Step,
    Placement,
    Reachability(Peer),
}

type Loss = (Held, Undeliverable);

/// A route holds all messages while this lives.
pub(super) struct Pause(Arc<Route>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.lock().is_paused = false;
        self.0.changed.notify_waiters();
    }
}

impl Route {
    pub(super) fn new(path: &str) -> Self {
        let key = Key::new(naming::split(path).map_or("", |(name, _)| name), path);
        Self {
            path: path.into(),
            key,
            target: TargetHash::of(path.as_bytes()),
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, RouteState> {
        self.state.lock()
    }

    pub(super) fn pause(self: &Arc<Self>) -> Pause {
        self.lock().is_paused = true;
        Pause(Arc::clone(self))
    }

    /// Gives up the message of the ask with this `number`, if it is still held.
    pub(super) fn withdraw(&self, region: &Region, number: u64, cause: CallError) {
        let mut state = self.lock();
        let is_meant = |held: &Held| held.ask.is_some_and(|ask| ask.number == number);
        let index = state.held.iter().rposition(is_meant);
        let Some(held) = index.and_then(|index| state.held.remove(index)) else { return };
        state.held_bytes -= held.memory.bytes() as usize;
        drop(state);
        self.report(region, [(held, Undeliverable { reason: LostReason::Unsendable, cause })]);
    }

    /// `None` if all messages on `link` are settled.
    fn unsettled(&self, link: &Link) -> Option<OwnedNotified> {
        link.peer.mailboxes().unsettled(self.target)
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
    pub(super) fn has_no_future_owner(&self, region: &Region, state: &RouteState) -> bool {
        let is_leaving = region.host.is_closed();
        let map = region.router.map.read();
        let is_last = map.is_final || (is_leaving && map.has_last_owner(self.key));
        let has_owner = map.link(self.key).is_some_and(|link| Some(link.header()) != state.refused);
        region.node.is_closing() || (is_last && !has_owner)
    }

    /// The link for the next message. `None` if that has to be held.
    pub(super) fn open_link<'a>(
        &self,
        region: &Region,
        state: &'a mut RouteState,
    ) -> Option<&'a Arc<Link>> {
        let must_hold = state.has_task || state.is_closing || state.is_paused;
        if must_hold || self.choose_link(region, state).is_err() {
            return None;
        }
        state.link.as_ref()
    }

    fn choose_link(&self, region: &Region, state: &mut RouteState) -> Result<(), Wait> {
        let check = |link: &Link| match is_reachable(&link.peer) {
            true => Ok(()),
            false => Err(Wait::Reachability(link.peer.clone())),
        };
        if let Some(link) = &state.link {
            return check(link);
        }
        let map = region.router.map.read();
        let link = map
            .link(self.key)
            .filter(|link| Some(link.header()) != state.refused)
            .ok_or(Wait::Placement)?;
        check(link)?;
        state.link = Some(Arc::clone(link));
        Ok(())
    }

    /// Sends a message, or holds it. A loss is reported. `payload` begins with an [`unaddressed`](super::held::unaddressed) header.
    pub(super) fn send(
        self: &Arc<Self>,
        region: &Region,
        manifest: &str,
        payload: &mut [u8],
        ask: Option<AskHeader>,
    ) {
        let mut state = self.lock();
        if self.open_link(region, &mut state).is_none() {
            return self.hold(region, &mut state, region.hold(manifest, payload));
        }
        if let Err(why) = self.transmit(&state, manifest, payload, ask) {
            drop(state);
            self.report(region, [(region.hold(manifest, payload), why)]);
        }
    }

    fn transmit(
        &self,
        state: &RouteState,
        manifest: &str,
        payload: &mut [u8],
        ask: Option<AskHeader>,
    ) -> Result<(), Undeliverable> {
        let link = state.link.as_ref().expect("the caller has chosen it");
        let tell = self.addressed(link, manifest, payload, ask);
        let trace = ask.map(|_| Arc::<Trace>::default());
        link.peer.mailboxes().send(&tell, trace.as_ref())?;
        if let Some(trace) = trace {
            let removed_before = link.peer.presence().removed;
            state.note(ask, Progress::Sent { owner: link.peer.clone(), trace, removed_before });
        }
        Ok(())
    }

    /// Overwrites the header of `payload` with that for `link`, and returns the tell to send there.
    pub(super) fn addressed<'a>(
        &'a self,
        link: &Link,
        manifest: &'a str,
        payload: &'a mut [u8],
        ask: Option<AskHeader>,
    ) -> RemoteTellRef<'a> {
        Header { ask, owner: Some(link.header()), ..Header::default() }.encode(&mut *payload);
        RemoteTellRef { target_path: &self.path, manifest, payload, sender_path: None }
    }

    pub(super) fn hold(self: &Arc<Self>, region: &Region, state: &mut RouteState, held: Held) {
        state.count(&held);
        state.held.push_back(held);
        self.ensure_task(region, state);
    }

    /// Holds messages that are older than those which it holds already.
    pub(super) fn hold_first(self: &Arc<Self>, region: &Region, older: Vec<Held>) {
        let mut state = self.lock();
        state.prepend(older);
        self.ensure_task(region, &mut state);
    }

    /// Sends no further message on the link, if that is `stale`. Call [`resume`](Self::resume) afterwards.
    pub(super) fn close_if(&self, region: &Region, is_stale: impl Fn(&Link) -> bool) {
        let mut state = self.lock();
        if state.link.as_deref().is_some_and(is_stale) {
            self.close(region, &mut state);
        }
    }

    fn close(&self, region: &Region, state: &mut RouteState) {
        if let Some(link) = state.link.clone()
            && !std::mem::replace(&mut state.is_closing, true)
        {
            let mut unsent = Vec::new();
            link.peer.mailboxes().recall_held(self.target, |tell| {
                unsent.push(region.hold(tell.manifest, tell.payload));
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
            let reason = link.peer.presence().why_unreachable.unwrap_or(AssociationError::TimedOut);
            for ask in
                state.asks.values().filter(|ask| matches!(*ask.borrow(), Progress::Sent { .. }))
            {
                ask.send_replace(Progress::Lost(CallError::Unreachable {
                    reason: reason.clone(),
                    sent: true,
                }));
            }
        }
        state.end_link();
    }

    pub(super) fn resume(self: &Arc<Self>, region: &Region) {
        let mut state = self.lock();
        if state.is_closing
            && state.link.as_ref().is_some_and(|link| self.unsettled(link).is_none())
        {
            state.end_link();
        }
        if state.is_closing || !state.held.is_empty() {
            self.ensure_task(region, &mut state);
        }
    }

    pub(super) fn on_returned(
        self: &Arc<Self>,
        region: &Region,
        envelope: &Envelope<'_>,
        cause: Return<'_>,
    ) {
        let held = region.hold(envelope.tell.manifest, envelope.tell.payload);
        let text = |text| escape_truncated(text, MAX_ERROR_BYTES);
        let mut state = self.lock();
        let is_of_link = state.link.as_ref().is_some_and(|link| link.header() == envelope.owner);
        let cause = match cause {
            Return::Moved { arrival } if is_of_link => {
                state.refused = Some(envelope.owner);
                self.close(region, &mut state);
                state.count(&held);
                let order = (arrival, state.returned.len());
                state.returned.insert(order, held);
                return self.ensure_task(region, &mut state);
            }
            // The route has given up on that owner, so later messages have overtaken this one.
            Return::Moved { .. } => {
                CallError::Unavailable("it has moved while its owner was unreachable".into())
            }
            Return::Undecodable(cause) => CallError::QuestionRefused(text(cause)),
            Return::StartFailed(cause) => {
                CallError::Unavailable(format!("it cannot start: {}", text(cause)))
            }
            Return::Expired => CallError::Expired,
            Return::NoMemory => CallError::TooMany,
        };
        drop(state);
        let why = match cause {
            CallError::Expired => expired(cause),
            _ => Undeliverable::at_receiver(cause),
        };
        self.report(region, [(held, why)]);
    }

    fn ensure_task(self: &Arc<Self>, region: &Region, state: &mut RouteState) {
        if !std::mem::replace(&mut state.has_task, true) {
            region.node.runtime.spawn(Arc::clone(self).run(region.arc()));
        }
    }

    /// Runs until the link is open, and nothing is held.
    async fn run(self: Arc<Self>, region: Arc<Region>) {
        let router = &region.router;
        loop {
            let placed = router.changed.notified();
            let changed = self.changed.notified();
            let mut losses = Vec::new();
            let wait = self.advance(&region, &mut losses);
            self.report(&region, losses);
            let Some((wait, expiry)) = wait else {
                return self.changed.notify_waiters();
            };
            let progress = async {
                match wait {
                    Wait::Settlement(settled) => settled.await,
                    Wait::Step | Wait::Placement => pending().await,
                    Wait::Reachability(peer) => reachable(&peer).await,
                }
            };
            tokio::select! {
                biased;
                () = placed => {}
                () = changed => {}
                () = progress => {}
                () = wait_until(expiry) => {}
                _ = region.node.closing() => {}
            }
        }
    }

    /// Sends or gives up what it can. Returns what the rest waits for, and when the oldest of it expires.
    fn advance(&self, region: &Region, losses: &mut Vec<Loss>) -> Option<(Wait, Option<Instant>)> {
        let state = &mut *self.lock();
        // The mailbox of a member that leaves may close before the entity's step has ended.
        let is_paused = state.is_paused && !region.router.map.read().is_leaving;
        let wait = self.end_closing_link(state).and_then(|()| match is_paused {
            true => Err(Wait::Step),
            false => self.choose_link(region, state),
        });
        let Err(wait) = wait else {
            self.send_held(region, state, losses);
            state.has_task = false;
            return None;
        };
        if self.has_no_future_owner(region, state) {
            let reason =
                if region.node.is_running() { LostReason::Expired } else { LostReason::ShutDown };
            let all = std::mem::take(&mut state.returned)
                .into_values()
                .chain(std::mem::take(&mut state.held));
            let why = Undeliverable { reason, cause: region.why_no_member() };
            losses.extend(all.map(|held| (held, why.clone())));
            state.held_bytes = 0;
            state.has_task = false;
            return None;
        }
        // A slow entity is no reason to give up, and the transport gives up on an owner that is away.
        if matches!(wait, Wait::Settlement(_) | Wait::Step) {
            state.orphaned_since = None;
            return Some((wait, None));
        }
        let since = *state.orphaned_since.get_or_insert_with(Instant::now);
        let expiry = |held: &Held| held.since.max(since).checked_add(region.node.config.retention);
        while let Some(held) = state.held.pop_front_if(|held| has_passed(expiry(held))) {
            state.held_bytes -= held.memory.bytes() as usize;
            losses.push((held, expired(region.router.why_no_owner(self))));
        }
        state.has_task = !state.held.is_empty();
        Some((wait, expiry(state.held.front()?)))
    }

    /// Fails while a link that is closing still has messages.
    fn end_closing_link(&self, state: &mut RouteState) -> Result<(), Wait> {
        if state.is_closing
            && let Some(link) = &state.link
        {
            if let Some(settled) = self.unsettled(link) {
                return Err(Wait::Settlement(settled));
            }
            state.end_link();
        }
        Ok(())
    }

    fn send_held(&self, region: &Region, state: &mut RouteState, losses: &mut Vec<Loss>) {
        let uptime = region.node.uptime();
        state.held_bytes = 0;
        state.orphaned_since = None;
        state.is_stalled = false;
        for mut held in std::mem::take(&mut state.held) {
            if let Some(ask) = &mut held.ask {
                ask.time_left = ask.deadline.saturating_sub(uptime);
                if ask.time_left.is_zero() {
                    losses.push((held, expired(CallError::Expired)));
                    continue;
                }
            }
            if let Err(why) = self.transmit(state, &held.manifest, &mut held.payload, held.ask) {
                losses.push((held, why));
            }
        }
    }

    /// Call this without the route's lock, because it may run the application's hook.
    fn report(&self, region: &Region, losses: impl IntoIterator<Item = Loss>) {
        for (held, why) in losses {
            if !region.node.is_running() {
                region.node.lost_messages.fetch_add(1, Ordering::Relaxed);
            }
            self.lock().note(held.ask, Progress::Lost(why.cause.clone()));
            let entity = region.actors.remote(&region.actors.own, &self.path);
            entity.report(&entity.tell(&held.manifest, &held.payload), why);
        }
    }
}

fn expired(cause: CallError) -> Undeliverable {
    Undeliverable { reason: LostReason::Expired, cause }
}
