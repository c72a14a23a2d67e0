//! [`ReplyTo`]: the part of a message that leads back to its ask. The reply is a tell to the asking node.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BufMut;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::time::Instant;

use super::asker::Asker;
use super::coding::{age_of_message, check_encoding, is_decoding, receiver};
use super::{ActorsCore, NO_REPLY, REPLY, REPLY_PATH};
use crate::payload::raw::encode_message;
use crate::payload::scratch::Scratch;
use crate::util::tasks::after;
use crate::wire::address::Incarnation;
use crate::wire::frame::{self, RemoteTellRef};
use crate::wire::mailbox::micros;

/// The causes in a tell with the manifest `NO_REPLY`.
const FAILED: u8 = 0;
pub(super) const ENTITY_STOPPED: u8 = 1;

tokio::task_local! {
    /// Set in an entity's task. It says why the entity stops, to the asks whose `ReplyTo` is dropped meanwhile.
    pub(crate) static STOP_CAUSE: Cell<Option<&'static str>>;
}

/// Names an ask. It has the asking process, so that a restarted node takes no reply to its predecessor.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct AskId {
    asker: Asker,
    process: Incarnation,
    number: u64,
    /// When it was encoded. The nodes' clocks need not agree.
    micros_left: u64,
}

/// The right to reply to an [ask](super::ActorHandle::ask) with an `R`. It can be kept for later, and forwarded in a message to an actor on
/// any node. If it is dropped instead, the ask fails at once.
///
/// Serializing it counts as forwarding. If the forwarded message is lost, the ask fails only at its deadline, unless the forwarding
/// node [decodes the dead letter](super::RemoteActors::decode_dead_letter), and then reroutes or drops it.
#[must_use = "dropping it fails the ask"]
pub struct ReplyTo<R> {
    ask: AskId,
    deadline: Instant,
    actors: Arc<ActorsCore>,
    /// Whether it was used, or encoded for another actor.
    is_spent: AtomicBool,
    reply: PhantomData<fn(R)>,
}

impl<R> ReplyTo<R> {
    fn new(ask: AskId, deadline: Instant, actors: Arc<ActorsCore>) -> Self {
        Self { ask, deadline, actors, is_spent: AtomicBool::new(false), reply: PhantomData }
    }

    /// For this node's ask with that `number`.
    pub(super) fn of_own_ask(actors: &Arc<ActorsCore>, number: u64, deadline: Instant) -> Self {
        let process = actors.node.incarnation;
        let ask = AskId { asker: actors.asker.clone(), process, number, micros_left: 0 };
        Self::new(ask, deadline, Arc::clone(actors))
    }

    /// How much longer the asker waits for the reply, or zero if it has given up. The time on the network is not subtracted.
    ///
    /// An actor that falls behind should skip the asks that have no time left. Otherwise it may never catch up with their retries. An
    /// entity skips its own asks by itself, but not a `ReplyTo` that was forwarded to it in a tell.
    #[doc(alias("deadline", "expired"))]
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Sends the reply. Like `ActorRef::tell`, this never waits. A reply that is lost is reported as a lost tell. One that
    /// comes after its ask has ended is [counted](super::RemoteActors::late_replies) on the asking node.
    pub fn send(self, reply: R)
    where
        R: Serialize,
    {
        let asker = || self.actors.remote(self.ask.asker.address(), REPLY_PATH);
        let mut payload = self.header();
        let encoded = encode_message(&reply, &mut payload.0);
        let tell = to_asker(REPLY, &payload);
        match encoded.and_then(|()| frame::check_len(tell.encoded_len())) {
            Ok(_) if *self.ask.asker.address() != self.actors.own && self.queue(&tell) => {}
            Ok(_) => _ = asker().send(&tell, None),
            Err(error) => {
                self.refuse(FAILED, &format!("the reply cannot be sent: {error}"));
                asker().report(&to_asker(REPLY, &[]), error.into());
            }
        }
        self.is_spent.store(true, Ordering::Relaxed);
    }

    /// Begins the payload of a reply.
    fn header(&self) -> Scratch {
        let mut header = Scratch::new();
        header.0.put_u64(self.ask.process.0);
        header.0.put_u64(self.ask.number);
        header
    }

    /// Returns whether the asker's node has taken `tell` into its lane. Reports nothing, and so needs no `RemoteActor`.
    fn queue(&self, tell: &RemoteTellRef<'_>) -> bool {
        let peer = self.actors.transport.peer_or_self(self.ask.asker.address());
        peer.is_ok_and(|peer| peer.mailboxes().notify(tell).is_ok())
    }

    /// Tells the asker that no reply will come.
    fn refuse(&self, cause: u8, reason: &str) {
        let mut payload = self.header();
        payload.0.put_u8(cause);
        payload.0.put_slice(reason.as_bytes());
        let tell = to_asker(NO_REPLY, &payload);
        // A member could name any number of nodes. If this is not sent, the ask fails at its deadline.
        if *self.ask.asker.address() == self.actors.own {
            let _ = self.actors.on_reply(&tell);
        } else if self
            .actors
            .transport
            .upgrade()
            .is_some_and(|it| it.has_room_for(self.ask.asker.address()))
        {
            self.queue(&tell);
        }
    }
}

fn to_asker<'a>(manifest: &'a str, payload: &'a [u8]) -> RemoteTellRef<'a> {
    RemoteTellRef { target_path: REPLY_PATH, manifest, payload, sender_path: None }
}

impl<R> Drop for ReplyTo<R> {
    fn drop(&mut self) {
        // serde drops what it has decoded of a variant that does not fit, and tries the next one of an untagged enum.
        if *self.is_spent.get_mut() || is_decoding() {
            return;
        }
        match STOP_CAUSE.try_with(Cell::get) {
            Ok(Some(why)) => self.refuse(ENTITY_STOPPED, why),
            _ if std::thread::panicking() => self
                .refuse(FAILED, "it has panicked, and the `ReplyTo` was dropped without a reply"),
            _ => self.refuse(FAILED, "the `ReplyTo` was dropped without a reply"),
        }
    }
}

impl<R> fmt::Debug for ReplyTo<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplyTo({})", self.ask.asker.text())
    }
}

impl<R> Serialize for ReplyTo<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        check_encoding("a `ReplyTo`", "it ends with its ask, so keep it in memory")?;
        self.is_spent.store(true, Ordering::Relaxed);
        AskId { micros_left: micros(self.time_left()), ..self.ask.clone() }.serialize(serializer)
    }
}

/// Works only in a message to an actor, in a reply, and in [`decode_dead_letter`](super::RemoteActors::decode_dead_letter).
impl<'de, R> Deserialize<'de> for ReplyTo<R> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ask = AskId::deserialize(deserializer)?;
        let time_left = Duration::from_micros(ask.micros_left).saturating_sub(age_of_message());
        Ok(Self::new(ask, after(time_left), receiver()?))
    }
}
