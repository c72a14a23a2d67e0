//! [`Entities`] and [`EntityRef`]: what an application sends with.

use std::any::type_name;
use std::fmt;
use std::future::{pending, poll_fn};
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

use super::Region;
use super::caller::Caller;
use super::held::unaddressed;
use super::link::Link;
use super::naming::{self, EntityError};
use super::route::{Progress, Route};
use crate::cluster::actors::ask::{Ask, Pending, loss_at};
use crate::cluster::actors::coding::{check_encoding, receiver};
use crate::cluster::actors::remote::encode_behind;
use crate::cluster::actors::reply_to::ReplyTo;
use crate::error::{AssociationError, CallError, SendError};
use crate::messaging::mailbox::{GRACE, local_window, unencodable};
use crate::messaging::tell::dead_letters::DeadLetter;
use crate::payload::scratch::Scratch;
use crate::util::tasks::after;
use crate::util::yielding::consume_budget;
use crate::wire::frame::FrameError;
use crate::wire::mailbox::AskHeader;

/// All entities of one kind, whose messages are of the type `M`; made by [`Cluster::entities`](crate::atomr::Cluster::entities),
/// [`ClusterClient::entities`](crate::atomr::ClusterClient::entities) or [`Instance::entities`](crate::atomr::Instance::entities).
#[doc(alias("sharding", "grains", "ShardRegion"))]
pub struct Entities<M> {
    region: Arc<Region>,
    name: Arc<str>,
    messages: PhantomData<fn(M)>,
}

impl<M> Entities<M> {
    pub(crate) fn new(region: &Arc<Region>, name: &str) -> Result<Self, EntityError> {
        naming::check(name, "")?;
        Ok(Self { region: Arc::clone(region), name: name.into(), messages: PhantomData })
    }

    /// Returns a reference to the entity with this `key`. Its first message starts it.
    ///
    /// # Errors
    /// [`EntityError::KeyTooLong`]: the key has more than 1024 bytes.
    pub fn get(&self, key: impl AsRef<str>) -> Result<EntityRef<M>, EntityError> {
        Ok(EntityRef::at(&self.region, &naming::path(&self.name, key.as_ref())?))
    }

    /// Returns the message of a [dead letter](crate::ClusterTransport::on_dead_letter). `None` if the letter was for no entity of this kind,
    /// or is that of an ask, whose caller gets the error.
    ///
    /// # Errors
    /// [`FrameError`], if the message was lost because it could not be encoded or was too large.
    pub fn decode_dead_letter(&self, letter: &DeadLetter<'_>) -> Option<Result<M, FrameError>>
    where
        M: DeserializeOwned,
    {
        naming::split(letter.tell.target_path).filter(|(name, _)| *name == &*self.name)?;
        self.region.actors.decode_dead_letter(letter)
    }
}

/// A reference to an entity or a singleton, wherever that runs. It can travel in messages, and is cheap to clone.
///
/// The messages that one node sends to one entity are handled in order and at most once, also while the entity moves. Each that is not
/// handled is [reported](crate::ClusterTransport::on_dead_letter). While the entity has no reachable owner, its messages wait for up to
/// [`retention`](crate::ConfigBuilder::retention).
pub struct EntityRef<M> {
    region: Arc<Region>,
    route: Arc<Route>,
    messages: PhantomData<fn(M)>,
}

impl<M> EntityRef<M> {
    pub(super) fn at(region: &Arc<Region>, path: &str) -> Self {
        Self { region: Arc::clone(region), route: region.router.route(path), messages: PhantomData }
    }

    /// The entity's key, which is empty for a singleton.
    pub fn key(&self) -> &str {
        naming::split(&self.route.path).map_or("", |(_, key)| key)
    }

    /// `/entity/<name>/<key>`. Interceptors and dead letters have it as their `target_path`.
    pub fn path(&self) -> &str {
        &self.route.path
    }
}

impl<M: Serialize + Send + 'static> EntityRef<M> {
    /// Sends `message`. This never waits and never fails, so the queue on this node has no limit.
    pub fn tell(&self, message: M) {
        if let Ok(mut payload) = self.encode(&message, None) {
            self.route.send(&self.region, type_name::<M>(), &mut payload.0, None);
        }
    }

    /// Reports a message that cannot be encoded.
    fn encode(&self, message: &M, ask: Option<AskHeader>) -> Result<Scratch, CallError> {
        encode_behind(&unaddressed(ask), message).map_err(|(error, header)| {
            let actors = &self.region.actors;
            let entity = actors.remote(&actors.own, &self.route.path);
            entity.report(&entity.tell(type_name::<M>(), &header), error.into())
        })
    }

    /// Like [`tell`](Self::tell), but applies backpressure as [`ActorHandle::tell_when_ready`](crate::atomr::ActorHandle::tell_when_ready)
    /// does. Cancel-safe: if you drop the future before it completes, the message was not sent.
    ///
    /// # Errors
    /// Those of `ActorHandle::tell_when_ready`, and [`ShuttingDown`](SendError::ShuttingDown) if this node is no member any more
    /// and knows no owner. All of them hand the message back.
    pub async fn tell_when_ready(&self, message: M) -> Result<(), SendError<M>> {
        let mut payload = match encode_behind(&unaddressed(None), &message) {
            Ok(payload) => payload,
            Err((error, _)) => return Err(unencodable(error, message)),
        };
        let Self { region, route, .. } = self;
        let is_actor = || region.node.actor_tasks.has_caller();
        let memory = &region.actors.local_messages;
        let bytes = payload.len() as u64;
        let has_memory = || memory.held() == 0 || memory.has_room(bytes);
        let mut has_waited = false;
        loop {
            let changed = route.changed.notified();
            let placed = region.router.changed.notified();
            let mut lacks_memory = false;
            let link = {
                let mut state = route.lock();
                let link = route.open_link(region, &mut state).cloned();
                if link.is_none() {
                    if route.has_no_future_owner(region, &state) {
                        return Err(SendError::ShuttingDown(message));
                    }
                    // The handler for which the route waits may be waiting for this actor.
                    state.is_stalled |= has_waited && is_actor();
                    let may_overfill = state.is_stalled
                        && is_actor()
                        && (has_waited || !region.node.memory.is_under_pressure());
                    lacks_memory = !has_memory();
                    if may_overfill
                        || (!lacks_memory && state.held_bytes < local_window(&region.node))
                    {
                        route.hold(region, &mut state, region.hold(type_name::<M>(), &payload));
                        break;
                    }
                }
                link
            };
            let Some(link) = link else {
                has_waited = tokio::select! {
                    biased;
                    () = changed => false,
                    () = placed => false,
                    () = memory.wait_for(bytes, || has_memory().then_some(())), if lacks_memory => false,
                    () = sleep(GRACE) => true,
                };
                continue;
            };
            tokio::select! {
                biased;
                Some(sent) = self.send_on(&link, &mut payload.0) => return sent.map_err(|error| error.with_message(message)),
                () = changed => {}
            }
        }
        consume_budget().await;
        Ok(())
    }

    /// Waits for the link's window, and sends. `None` if the link has closed before.
    async fn send_on(
        &self,
        link: &Arc<Link>,
        payload: &mut [u8],
    ) -> Option<Result<(), SendError<()>>> {
        let tell = self.route.addressed(link, type_name::<M>(), payload, None);
        let mut sending = pin!(link.peer.mailboxes().send_when_ready(&tell));
        // Under the route's lock, so that no message enters a link that is closing.
        poll_fn(|cx| match self.route.lock() {
            state if state.is_open(link) => sending.as_mut().poll(cx).map(Some),
            _ => Poll::Ready(None),
        })
        .await
    }

    /// Sends the message that `message` makes from a [`ReplyTo`], and returns a future for the reply, as
    /// [`ActorHandle::ask`](crate::atomr::ActorHandle::ask) does. The message follows an entity that moves. The entity does not handle it
    /// after the `timeout`, so use [`tell`](Self::tell) for work that must happen whenever its turn comes.
    ///
    /// # Errors
    /// Those of `ActorHandle::ask`, and these. [`CallError::is_unhandled`] says whether it is safe to ask again.
    ///
    /// | error | cause |
    /// |---|---|
    /// | [`Unavailable`](CallError::Unavailable) | The entity cannot start, no member hosts its kind, or this node is no member. |
    /// | [`Expired`](CallError::Expired) | The message has waited behind earlier ones, until its reply would have come too late. |
    /// | [`TooMany`](CallError::TooMany) | The owner has no memory for a further entity. |
    /// | [`NotConnected`](CallError::NotConnected) | The owner has not been reachable in time. |
    /// | [`Unreachable`](CallError::Unreachable) | The owner has got the message, and has then lost its entities. |
    /// | [`EntityStopped`](CallError::EntityStopped) | The entity has kept the `ReplyTo`, and has then moved or stopped. |
    /// | [`AsksItself`](CallError::AsksItself) | The entity itself awaits the ask. |
    /// | [`Refused`](CallError::Refused) | An interceptor has refused the message. |
    pub fn ask<R>(&self, message: impl FnOnce(ReplyTo<R>) -> M, timeout: Duration) -> Ask<R>
    where
        R: DeserializeOwned + Send + 'static,
    {
        let Self { region, route, .. } = self.clone();
        let mut pending = Pending::new(&region.actors);
        // Before the deadline, so that the message is not sent after the ask has said that it was not.
        let ask = AskHeader { is_from_start: Caller::is_starting(), ..pending.header(timeout) };
        let deadline = after(timeout);
        let mut payload = match self.encode(&message(pending.reply_to(deadline)), Some(ask)) {
            Ok(payload) => payload,
            Err(error) => return Ask::new(std::future::ready(Err(error))),
        };
        let mut progress = route.lock().follow_ask(ask.number);
        if Caller::is_target_of(&region, &route) {
            Caller::pause_own(&route);
        }
        route.send(&region, type_name::<M>(), &mut payload.0, Some(ask));
        let route = DropGuard::new(route, move |route| route.lock().forget_ask(ask.number));
        Ask::new(async move {
            // Only now is it known who waits, because the entity may have passed the future to a task.
            if Caller::is_target_of(&region, &route) {
                route.withdraw(&region, ask.number, CallError::AsksItself);
            }
            let is_closing = tokio::select! {
                biased;
                reply = pending.reply() => return reply,
                error = loss(&mut progress) => return Err(error),
                _ = region.node.closing() => true,
                () = sleep_until(deadline) => false,
            };
            if !is_closing {
                Caller::on_timeout(&route.path);
            }
            let state = route.lock();
            Err(match &*progress.borrow() {
                Progress::Lost(error) => error.clone(),
                Progress::Held if is_closing => region.why_no_member(),
                Progress::Held if state.is_behind_others() => CallError::Expired,
                Progress::Held => region.router.why_no_owner(&route),
                Progress::Sent { .. } if is_closing => {
                    CallError::ConnectionLost(AssociationError::ShuttingDown)
                }
                Progress::Sent { owner, trace, .. } if owner.mailboxes().withdraw(trace) => {
                    CallError::Expired
                }
                Progress::Sent { .. } => CallError::DeadlinePassed,
            })
        })
    }
}

/// Waits until the message of an ask is lost, or the member that has it is gone.
async fn loss(progress: &mut watch::Receiver<Progress>) -> CallError {
    loop {
        let now = progress.borrow_and_update().clone();
        let in_transport = async {
            match now {
                Progress::Lost(error) => error,
                Progress::Sent { owner, trace, removed_before } => {
                    loss_at(&owner, &trace, removed_before).await
                }
                Progress::Held => pending().await,
            }
        };
        tokio::select! {
            biased;
            Ok(()) = progress.changed() => {}
            error = in_transport => return error,
        }
    }
}

impl<M> Clone for Entities<M> {
    fn clone(&self) -> Self {
        Self {
            region: Arc::clone(&self.region),
            name: Arc::clone(&self.name),
            messages: PhantomData,
        }
    }
}

impl<M> fmt::Debug for Entities<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entities").field(&self.name).finish()
    }
}

impl<M> Clone for EntityRef<M> {
    fn clone(&self) -> Self {
        Self {
            region: Arc::clone(&self.region),
            route: Arc::clone(&self.route),
            messages: PhantomData,
        }
    }
}

impl<M> fmt::Debug for EntityRef<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EntityRef").field(&self.path()).finish()
    }
}

/// Two references are equal if they have the same path.
impl<M> PartialEq for EntityRef<M> {
    fn eq(&self, other: &Self) -> bool {
        self.path() == other.path()
    }
}

impl<M> Eq for EntityRef<M> {}

impl<M> Hash for EntityRef<M> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.path().hash(state);
    }
}

/// Works only in a message. To store a reference, store its [`key`](EntityRef::key).
impl<M> Serialize for EntityRef<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        check_encoding(
            "an `EntityRef`",
            "store its `key()`, and get it back with `Entities::get`",
        )?;
        serializer.serialize_str(self.path())
    }
}

/// Works where an [`ActorHandle`](crate::atomr::ActorHandle)'s does: in a message to an actor or an entity, and in a reply.
impl<'de, M> Deserialize<'de> for EntityRef<M> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let path = String::deserialize(deserializer)?;
        let (name, key) =
            naming::split(&path).ok_or_else(|| D::Error::custom("this is no path of an entity"))?;
        naming::check(name, key).map_err(D::Error::custom)?;
        Ok(Self::at(&Region::of(&receiver()?), &path))
    }
}
