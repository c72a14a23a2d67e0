//! [`Topic`]: typed tells, and the encoding that [`GossipTopic`] shares.
//!
//! Small typed messages each carry their field names, which the receiver must match. The profile is flat: serde, copies, the
//! allocator and encryption lead it. A topic's reference counts and its read of the clock cost less than a tenth of the
//! rate.

mod gossip;

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout_at;

pub use self::gossip::GossipTopic;
use super::declaration;
use crate::admission::DEFAULT_TIMEOUT;
use crate::error::{CallError, HandlerExists, SendError};
use crate::messaging::tell::dead_letters::DeadLetter;
use crate::messaging::tell::handler::Handler;
use crate::payload::cbor;
use crate::payload::scratch::Scratch;
use crate::peer::pipeline::intercept::Outcome;
use crate::peer::status::Choice;
use crate::peer::{Peer, PeerCore};
use crate::transport::{ClusterTransport, WeakTransport, no_peer};
use crate::util::tasks::after;
use crate::util::yielding::{SERDE_UNIT, consume_budget, use_budget, wait_for_budget};
use crate::wire::FrameError;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;
use crate::wire::typed::{MANIFEST, is_topic, put_with_context, split_context};

/// So many messages use up one unit of tokio's budget. With a unit for each, a turn would end before small ones fill a system call.
const TELLS_PER_UNIT: u32 = 3;

/// Declares a kind of *tell*: a one-way message of the type `T`, which the receiver acknowledges.
///
/// One node sets a handler with [`serve`](Self::serve), and others send to it with [`tell`](Self::tell). The sender names each
/// receiver; nobody subscribes. A sender's messages on one topic arrive in order, and exactly once while both processes live,
/// even across reconnects, unless an outage is longer than [`retention`](crate::ConfigBuilder::retention).
///
/// Messages are encoded as CBOR, so `T` can [change in a rolling upgrade](crate::manual::guide#payloads).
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
    /// Queues a message for the node at `to`, which may be this node itself. Never waits for the network or the peer. If there is
    /// no connection yet, the node connects.
    ///
    /// The message is encoded on the calling thread. If it has more than 16 MiB, it is also compressed there, which takes about
    /// 10 ms for each MiB, even if the result is then refused as too large. Send such data with [`Peer::open_stream`].
    ///
    /// `node` is the sending node: a `&ClusterTransport`, a `&WeakTransport`, or the handle that
    /// [`with_context`](ClusterTransport::with_context) returns. You can pass a `&Peer` as `to`.
    ///
    /// # Delivery
    /// `Ok` means only that the message is queued. It stays queued until the receiver has handled and acknowledged it, and is
    /// resent after a reconnect if necessary. To wait for the acknowledgement, call [`flush`](ClusterTransport::flush).
    ///
    /// A queued message can still be lost, for example if its handler fails, the peer crashes, or the peer stays unreachable
    /// for [`retention`](crate::ConfigBuilder::retention) (60 s by default). The sending node reports each loss with
    /// [`Event::TellsLost`](crate::Event::TellsLost) and at the next flush. To get the lost messages back, use
    /// [`on_dead_letter`](ClusterTransport::on_dead_letter). The queue is only in memory, so it does not survive a crash of the
    /// sender.
    ///
    /// # Errors
    /// After an error, the message was not queued.
    ///
    /// * [`SendError::Full`]: a budget for queued tells is exhausted. Use [`tell_when_ready`](Self::tell_when_ready) to wait
    ///   instead.
    /// * [`SendError::Encode`] or [`SendError::TooLarge`]: the message cannot be encoded, or is too large.
    /// * [`SendError::Quarantined`]: the peer is [quarantined](Peer::quarantine).
    /// * [`SendError::ShuttingDown`]: this node is shutting down.
    /// * [`SendError::Peer`]: the peer is new, and this node already knows too many peers.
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
        let (peer, mut payload) = (peer(&node, to)?, Scratch::new());
        encode(self.name, &node, message, &mut payload.0)?;
        Peer::new(peer).send(&frame(self.name, &payload.0))
    }

    /// Like [`tell`](Self::tell), but applies backpressure: it waits while a budget is exhausted, or while the topic's lane has
    /// 1 MiB of unsent tells. It returns when the message is queued, not when it is handled.
    ///
    /// The wait has no time limit, so it lasts for as long as the receiver's handler is stuck. Add a timeout if that matters.
    ///
    /// Senders that wait for the same lane proceed in the order in which they arrived. So keep polling the future or drop it,
    /// because it holds up the senders behind it.
    ///
    /// Cancel-safe: if you drop the future before it completes, the message was not sent.
    ///
    /// # Errors
    /// The errors of [`tell`](Self::tell), except `Full`. A quarantine of the peer or a shutdown of this node ends the wait
    /// with an error.
    ///
    /// [`SendError::Cycle`] means that tell handlers have waited for each other for 5 s and the budgets are exhausted.
    /// [`Peer::flush`] explains how such deadlocks are detected.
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
        let node = node.into();
        let (peer, mut payload) = (peer(&node, to).inspect_err(|_| use_budget(1))?, Scratch::new());
        if peer.topic_tells.fetch_add(1, Ordering::Relaxed) % TELLS_PER_UNIT == 0 {
            use_budget(1);
        }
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

    /// Sends a message to each of `members`, and waits up to 10 s until all have handled it. Returns the members that have not
    /// confirmed the message, each with the reason. It does not wait for a member that is [unreachable](Peer::is_reachable).
    ///
    /// Unless a member's error [`is_unhandled`](CallError::is_unhandled), that member may have handled the message, or may
    /// still do so. These errors have a special meaning here:
    ///
    /// * [`Refused`](CallError::Refused): the member's interceptor refused the message. The error holds the interceptor's
    ///   reason.
    /// * [`NoHandler`](CallError::NoHandler): the member does not serve the topic.
    /// * [`QuestionRefused`](CallError::QuestionRefused): it cannot decode the message.
    /// * [`Failed`](CallError::Failed): its handler failed.
    /// * [`Cycle`](CallError::Cycle): the member's handler [is waiting for the caller](Peer::flush). For example, the topic's
    ///   own handler broadcasts to a list that includes its own node.
    ///
    /// A member may report any of the first three as `Failed` if another tell fails just before
    /// or after the message, if the nodes reconnect meanwhile, or if hundreds of tells fail.
    ///
    /// If the message is lost, the next [flush](Peer::flush) to that member also reports the loss.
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
        consume_budget().await;
        let node = node.into();
        let mut payload = Scratch::new();
        let encoded = encode(self.name, &node, message, &mut payload.0);
        let send = |member: &Address| {
            let peer = node.peer_or_self(member)?;
            encoded.as_ref().map_err(SendError::to_call_error)?;
            peer.core.expire_goodbye();
            let tell = frame(self.name, &payload.0);
            let receipt = peer.send_confirmed(&tell).map_err(|error| error.to_call_error())?;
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
                        Ok(receipt) => receipt.map_err(|why| why.into_error(&peer)),
                        Err(_) => Err(CallError::DeadlinePassed),
                    },
                    reason = peer.core.unreachable(false, Choice::OnlyThisPeer) => {
                        Err(CallError::Unreachable { reason, sent: true })
                    }
                }
            };
            failed.extend(confirmed.await.err().map(|error| (member, error)));
        }
        failed
    }

    /// Sets this topic's handler on `node`. The handler gets the sender and the message, and returns `()` or a `Result`.
    ///
    /// The sender gets its acknowledgement when the handler has finished. One sender's messages for this topic are handled one
    /// after another. Those of other senders, and those for other topics, are handled concurrently. Topics wait for each other only
    /// if more of them are busy than there are [`tell_lanes`](crate::ConfigBuilder::tell_lanes).
    ///
    /// # Failures
    /// In each of these cases the sender gets [`Event::TellsLost`](crate::Event::TellsLost), and its next flush fails:
    ///
    /// * **The handler returns an error or panics.** This node logs the failure, and continues with the next tell.
    /// * **The message cannot be decoded.** The sender also gets it back as a [dead letter](Self::decode_dead_letter).
    /// * **The node does not serve the topic.** The message becomes a dead letter too. It never goes to
    ///   [`on_tell`](ClusterTransport::on_tell).
    ///
    /// While a node is starting, a message waits for its handler: until the node has set its first tell handler, and then for
    /// 3 s more. If setting all handlers takes longer, configure [`defer_serving`](crate::ConfigBuilder::defer_serving).
    ///
    /// # Rules for the handler
    /// * **Do not block** a worker thread of the runtime. Put blocking work into tokio's `spawn_blocking`.
    /// * **Do not capture a [`ClusterTransport`].** The node owns the handler, so that handle would keep the node alive after
    ///   you drop yours. Capture the result of [`downgrade`](ClusterTransport::downgrade) instead.
    /// * **Prefer [`tell`](Self::tell) for sending.** Handlers that flush to each other, or wait in `tell_when_ready`, can
    ///   deadlock. [`Peer::flush`] says which of these deadlocks the nodes detect.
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

    /// Like [`serve`](Self::serve), but also passes the handler a clone of `state`.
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

    /// Decodes the message in a [dead letter](ClusterTransport::on_dead_letter). Returns `None` if the letter does not belong
    /// to this topic.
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

fn peer(node: &WeakTransport, to: &Address) -> Result<Arc<PeerCore>, SendError<()>> {
    node.recent_core_of(to).map_err(|error| no_peer(error, ()))
}

/// Fills an empty `payload`, and returns serde's [work](cbor::encode_counting) on it.
fn encode<T: Serialize>(
    topic: &str,
    node: &WeakTransport,
    message: &T,
    payload: &mut BytesMut,
) -> Result<usize, SendError<()>> {
    let encode = |buf: &mut BytesMut| cbor::encode_counting(message, buf);
    let values = node.context.values();
    match if values.is_empty() {
        encode(payload)
    } else {
        put_with_context(values, payload, encode)
    } {
        Ok(work) => Ok(work),
        Err(FrameError::TooLarge { len, max }) => {
            Err(SendError::TooLarge { message: (), len, max })
        }
        Err(error) => Err(SendError::Encode { message: (), error: format!("`{topic}`: {error}") }),
    }
}

fn frame<'a>(topic: &'a str, payload: &'a [u8]) -> RemoteTellRef<'a> {
    RemoteTellRef { target_path: topic, manifest: MANIFEST, payload, sender_path: None }
}
