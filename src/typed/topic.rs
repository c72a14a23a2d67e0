//! [`Topic`] and [`GossipTopic`]: typed one-way messages.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout_at;

use super::declaration;
use crate::address::Address;
use crate::cbor::{self, Arrays};
use crate::error::{AssociationError, CallError, HandlerExists, SendError};
use crate::event::LostReason;
use crate::peer::limits::DEFAULT_TIMEOUT;
use crate::peer::outbound::LostTell;
use crate::peer::{Peer, PeerCore};
use crate::request::intercept::Outcome;
use crate::request::table::RequestKind;
use crate::tasks::{SERDE_UNIT, after, use_budget, wait_for_budget};
use crate::tell::dead_letters::DeadLetter;
use crate::tell::flush::Unconfirmed;
use crate::tell::handler::Handler;
use crate::transport::{ClusterTransport, WeakTransport, no_peer};
use crate::wire::FrameError;
use crate::wire::frame::RemoteTellRef;
use crate::wire::typed::{MANIFEST, is_topic, split_context, with_context};

/// A kind of tell, with messages of the type `T`. They arrive in order, and exactly once while both processes live. `T` can
/// change as for a [`Method`](crate::Method).
///
/// ```
/// # async fn example(node: cluster_quic::ClusterTransport, members: Vec<cluster_quic::Address>) -> Result<(), Box<dyn std::error::Error>> {
/// const EVICT: cluster_quic::Topic<u64> = cluster_quic::Topic::new("cache/evict");
///
/// EVICT.serve(&node, |from, key| async move { println!("{} evicts {key}", from.address()) })?;
/// for (member, error) in EVICT.broadcast(&node, &members, &7).await {
///     println!("{member} has not confirmed it: {error}");
/// }
/// # Ok(())
/// # }
/// ```
#[doc(alias("message", "one_way", "publish", "cast"))]
pub struct Topic<T> {
    name: &'static str,
    types: PhantomData<fn(T)>,
}

declaration!(Topic<T> is TellsAt);

impl<T> Topic<T> {
    /// Queues a message for the node at `to`, which may be this node itself. Never waits.
    ///
    /// # Errors
    /// Those of [`ClusterTransport::tell`], and [`SendError::Encode`].
    pub fn tell(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        message: &T,
    ) -> Result<(), SendError<()>>
    where
        T: Serialize,
    {
        let node = node.into();
        let (peer, mut payload) = (peer(&node, to)?, buffer());
        encode(self.name, &node, message, &mut payload.0)?;
        Peer::new(peer).send(&frame(self.name, &payload.0))
    }

    /// Like [`tell`](Self::tell), but waits while the lane is full; see [`Peer::tell_when_ready`]. Cancel-safe.
    ///
    /// # Errors
    /// Those of [`ClusterTransport::tell_when_ready`], and [`SendError::Encode`].
    #[doc(alias = "backpressure")]
    pub async fn tell_when_ready(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        message: &T,
    ) -> Result<(), SendError<()>>
    where
        T: Serialize,
    {
        let max_units = wait_for_budget().await;
        use_budget(1);
        let node = node.into();
        let (peer, mut payload) = (peer(&node, to)?, buffer());
        let work = encode(self.name, &node, message, &mut payload.0)
            .inspect_err(|_| use_budget(max_units))?;
        let units = (work / SERDE_UNIT).min(max_units);
        if peer.tell_if_ready(&frame(self.name, &payload.0)) {
            use_budget(units);
            return Ok(());
        }
        let peer = node.handle_of(peer);
        let sent = Box::pin(peer.wait_and_tell(frame(self.name, &payload.0))).await;
        use_budget(units);
        sent.map_err(SendError::without_message)
    }

    /// Sends a message to each of `members`, and waits up to 10 s until they have handled it. Returns those that have not,
    /// each with the reason. It does not wait for an [unreachable](Peer::is_reachable) one.
    ///
    /// Unless the error [`is_unhandled`](CallError::is_unhandled), the message may still arrive, or have been handled.
    /// [`Refused`](CallError::Refused) holds the reason of the member's interceptor. [`Failed`](CallError::Failed) means that the
    /// member does not serve the topic, cannot decode the message, or that its handler failed. A member of 0.1.2 reports a refusal
    /// as `Failed` too. So may any member if another tell fails just before or after the message, across a reconnect or among
    /// hundreds of failures. [`Cycle`](CallError::Cycle) means that the handler
    /// [waits for the caller](Peer::flush), such as on this node itself if the caller is the topic's handler.
    ///
    /// The next [flush](Peer::flush) reports a lost message too.
    #[must_use = "these members have not confirmed the message"]
    pub async fn broadcast(
        self,
        node: impl Into<WeakTransport>,
        members: impl IntoIterator<Item = impl AsRef<Address>>,
        message: &T,
    ) -> Vec<(Address, CallError)>
    where
        T: Serialize,
    {
        tokio::task::consume_budget().await;
        let node = node.into();
        let mut payload = buffer();
        let encoded = encode(self.name, &node, message, &mut payload.0);
        let send = |member: &Address| {
            let peer = node.peer_or_self(member)?;
            check_context(&node, &peer.0).map_err(|error| refusal(&error))?;
            encoded.as_ref().map_err(refusal)?;
            let tell = frame(self.name, &payload.0);
            let receipt = peer.send_confirmed(&tell).map_err(|error| refusal(&error))?;
            Ok((peer, receipt))
        };
        let sent: Vec<(_, Result<_, CallError>)> = members
            .into_iter()
            .map(|member| (member.as_ref().clone(), send(member.as_ref())))
            .collect();
        let (deadline, mut failed) = (after(DEFAULT_TIMEOUT), Vec::new());
        for (member, sent) in sent {
            let confirmed = async {
                let (peer, receipt) = sent?;
                tokio::select! {
                    biased;
                    receipt = timeout_at(deadline, receipt) => match receipt {
                        Ok(receipt) => receipt.map_err(|why| unconfirmed(why, &peer)),
                        Err(_) => Err(CallError::DeadlinePassed),
                    },
                    reason = peer.0.unreachable(false) => Err(CallError::Unreachable { reason, sent: true }),
                }
            };
            failed.extend(confirmed.await.err().map(|error| (member, error)));
        }
        failed
    }

    /// Sets the handler, which gets the sender and the message. It runs as described at
    /// [`on_tell`](ClusterTransport::on_tell). A message that cannot be decoded is reported lost to its sender. So is one to
    /// a node that does not serve the topic: `on_tell` does not get it. Both come back as [dead letters](Self::decode_dead_letter).
    ///
    /// # Errors
    /// [`HandlerExists`]: tells to this name already have a handler.
    pub fn serve<F, A>(self, node: &ClusterTransport, handler: F) -> Result<(), HandlerExists>
    where
        T: DeserializeOwned + 'static,
        F: Fn(Peer, T) -> A + Send + Sync + 'static,
        A: Future<Output: Outcome> + Send + 'static,
    {
        node.start_loopback();
        node.handlers()
            .tells
            .set(Some(self.name), Handler::from_topic(self.name, cbor::decode::<T>, handler))
    }

    /// Like [`serve`](Self::serve), and passes the handler a clone of `state`.
    ///
    /// # Errors
    /// [`HandlerExists`]: tells to this name already have a handler.
    pub fn serve_with<S, F, A>(
        self,
        node: &ClusterTransport,
        state: S,
        handler: F,
    ) -> Result<(), HandlerExists>
    where
        T: DeserializeOwned + 'static,
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Peer, T) -> A + Send + Sync + 'static,
        A: Future<Output: Outcome> + Send + 'static,
    {
        self.serve(node, move |from, message| handler(state.clone(), from, message))
    }

    /// The message in a [dead letter](ClusterTransport::on_dead_letter), or `None` if that is not for this topic.
    ///
    /// ```
    /// # fn example(node: &cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// const EVICT: cluster_quic::Topic<u64> = cluster_quic::Topic::new("cache/evict");
    ///
    /// node.on_dead_letter(|letter| {
    ///     if let Some(Ok(key)) = EVICT.decode_dead_letter(&letter) {
    ///         println!("{} may still have {key}", letter.to);
    ///     }
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn decode_dead_letter(self, letter: &DeadLetter<'_>) -> Option<Result<T, FrameError>>
    where
        T: DeserializeOwned,
    {
        let decode =
            || cbor::decode(split_context(letter.tell.payload).1).map_err(FrameError::Decode);
        (letter.tell.target_path == self.name && is_topic(&letter.tell)).then(decode)
    }
}

/// A kind of gossip, with messages of the type `T`: best effort, and never behind tells. `T` can change as for a
/// [`Method`](crate::Method).
///
/// Topics work beside a membership adapter and [`send_gossip`](Peer::send_gossip). Each has a queue of its own, with
/// [`gossip_budget`](crate::ConfigBuilder::gossip_budget) bytes for each peer, so it can only push out its own messages.
/// Messages to a node of 0.1.0 are dropped.
///
/// ```
/// const LOAD: cluster_quic::GossipTopic<u8> = cluster_quic::GossipTopic::new("cache/load");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
/// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
/// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
/// let (latest, mut load) = tokio::sync::watch::channel(0);
/// LOAD.serve(&b, move |_from, percent| _ = latest.send(percent))?;
/// LOAD.send(&a, b.address(), &70)?;
/// load.wait_for(|percent| *percent == 70).await?;
/// # Ok(())
/// # }
/// ```
#[doc(alias("heartbeat", "best_effort"))]
pub struct GossipTopic<T> {
    name: &'static str,
    types: PhantomData<fn(T)>,
}

declaration!(GossipTopic<T> is GossipTopic);

impl<T> GossipTopic<T> {
    /// Queues a message for the node at `to`, which may be this node itself. Never waits.
    ///
    /// # Errors
    /// Those of [`ClusterTransport::send_gossip`].
    pub fn send(
        self,
        node: impl Into<WeakTransport>,
        to: &Address,
        message: &T,
    ) -> Result<(), SendError<()>>
    where
        T: Serialize,
    {
        let node = node.into();
        let (peer, mut payload) = (peer(&node, to)?, buffer());
        encode(self.name, &node, message, &mut payload.0)?;
        Peer::new(peer).send_topic(self.name, &frame(self.name, &payload.0))
    }

    /// Queues a message for each of `members`. Returns those for which that failed.
    #[must_use = "these members do not get the message"]
    pub fn broadcast(
        self,
        node: impl Into<WeakTransport>,
        members: impl IntoIterator<Item = impl AsRef<Address>>,
        message: &T,
    ) -> Vec<(Address, SendError<()>)>
    where
        T: Serialize,
    {
        let node = node.into();
        let send = |to: &Address| Some((to.clone(), self.send(&node, to, message).err()?));
        members.into_iter().filter_map(|member| send(member.as_ref())).collect()
    }

    /// Sets the handler, which gets the sender and the message. It must not block, because all gossip from that peer waits
    /// for it.
    ///
    /// # Errors
    /// [`HandlerExists`]: this topic already has a handler.
    pub fn serve(
        self,
        node: &ClusterTransport,
        handler: impl Fn(&Peer, T) + Send + Sync + 'static,
    ) -> Result<(), HandlerExists>
    where
        T: DeserializeOwned + 'static,
    {
        let handler = move |from: &Peer, payload: &[u8]| {
            cbor::decode(payload).map(|message| handler(from, message))
        };
        node.handlers().gossip.topics.set(RequestKind::Gossip, self.name, Box::new(handler))?;
        let _ = node.handlers().gossip.has_topics.set(());
        Ok(())
    }

    /// Like [`serve`](Self::serve), and lends the handler `state`.
    ///
    /// # Errors
    /// [`HandlerExists`]: this topic already has a handler.
    pub fn serve_with<S: Send + Sync + 'static>(
        self,
        node: &ClusterTransport,
        state: S,
        handler: impl Fn(&S, &Peer, T) + Send + Sync + 'static,
    ) -> Result<(), HandlerExists>
    where
        T: DeserializeOwned + 'static,
    {
        self.serve(node, move |from, message| handler(&state, from, message))
    }
}

fn peer(node: &WeakTransport, to: &Address) -> Result<Arc<PeerCore>, SendError<()>> {
    let peer = node.recent_core_of(to).map_err(|error| no_peer(error, ()))?;
    check_context(node, &peer).map(|()| peer)
}

/// An older peer that is not connected yet fails to decode the message instead.
fn check_context(node: &WeakTransport, to: &PeerCore) -> Result<(), SendError<()>> {
    if node.context.has_values() && to.lacks_contexts() {
        Err(SendError::Unsupported(()))
    } else {
        Ok(())
    }
}

/// An encoded message on its way into a queue. The thread keeps the memory for its next one.
struct Payload(BytesMut);

/// A thread keeps no larger buffer.
const MAX_SCRATCH: usize = 160 * 1024;

thread_local! {
    static SCRATCH: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

#[inline]
fn buffer() -> Payload {
    let kept = SCRATCH.try_with(Cell::take).ok().flatten();
    Payload(kept.unwrap_or_else(|| BytesMut::with_capacity(cbor::SMALL)))
}

impl Drop for Payload {
    #[inline]
    fn drop(&mut self) {
        if self.0.capacity() <= MAX_SCRATCH {
            self.0.clear();
            let _ = SCRATCH.try_with(|scratch| scratch.set(Some(std::mem::take(&mut self.0))));
        }
    }
}

/// Fills an empty `payload`, and returns serde's [work](cbor::encode_with) on it.
fn encode<T: Serialize>(
    topic: &str,
    node: &WeakTransport,
    message: &T,
    payload: &mut BytesMut,
) -> Result<usize, SendError<()>> {
    match cbor::encode_with(Arrays::Packed, message, payload) {
        Ok(work) => {
            if node.context.has_values() {
                *payload = with_context(node.context.values(), payload);
            }
            Ok(work)
        }
        Err(FrameError::TooLarge { len, max }) => {
            Err(SendError::TooLarge { message: (), len, max })
        }
        Err(error) => Err(SendError::Encode { message: (), error: format!("`{topic}`: {error}") }),
    }
}

fn frame<'a>(topic: &'a str, payload: &'a [u8]) -> RemoteTellRef<'a> {
    RemoteTellRef { target_path: topic, manifest: MANIFEST, payload, sender_path: None }
}

/// Why a message was not queued.
fn refusal(error: &SendError<()>) -> CallError {
    match error {
        &SendError::TooLarge { len, max, .. } => CallError::TooLarge { len, max },
        SendError::Encode { error, .. } => CallError::Encode(error.clone()),
        SendError::Unsupported(()) => CallError::Unsupported,
        SendError::Full { scope, .. } => CallError::LaneFull(*scope),
        SendError::Quarantined(()) => {
            CallError::Unreachable { reason: AssociationError::Quarantined, sent: false }
        }
        _ => CallError::ShuttingDown,
    }
}

/// Why `peer` has not confirmed a message that was queued.
fn unconfirmed(why: Unconfirmed, peer: &Peer) -> CallError {
    let LostTell { reason, cause, sent } = match why {
        Unconfirmed::Lost(lost) => lost,
        Unconfirmed::Cycle(cycle) => return CallError::Cycle { cycle },
    };
    match reason {
        LostReason::HandlerFailed => match cause.as_deref() {
            Some(refused @ CallError::Refused(_)) => refused.clone(),
            // Released programs expect this variant for these causes.
            Some(cause) => CallError::Failed(cause.to_string()),
            None => CallError::Failed("the message was not handled: see the peer's log".into()),
        },
        LostReason::Expired if sent => CallError::DeadlinePassed,
        LostReason::Expired => CallError::NotConnected(peer.0.status().why_not_connected()),
        LostReason::PeerRestarted => CallError::ConnectionLost(AssociationError::Reset),
        LostReason::ShutDown if sent => CallError::ConnectionLost(AssociationError::ShuttingDown),
        LostReason::ShutDown => CallError::ShuttingDown,
        LostReason::Quarantined => {
            CallError::Unreachable { reason: AssociationError::Quarantined, sent }
        }
    }
}
