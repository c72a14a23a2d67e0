//! [`GossipTopic`]: typed gossip. Its messages are encoded as a topic's are.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{encode, frame, peer};
use crate::error::{HandlerExists, SendError};
use crate::payload::cbor;
use crate::payload::scratch::Scratch;
use crate::peer::Peer;
use crate::peer::pipeline::table::RequestKind;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::typed::declaration;
use crate::wire::address::Address;

/// Declares a kind of *gossip*: a best-effort message of the type `T`, such as a heartbeat, that never waits behind tells.
///
/// Messages are encoded as CBOR, so `T` can [change in a rolling upgrade](crate::manual::guide#payloads).
///
/// Gossip topics work alongside a membership adapter and [`send_gossip`](Peer::send_gossip). Each topic has its own queue of
/// [`gossip_budget`](crate::ConfigBuilder::gossip_budget) bytes for each peer, so a busy topic displaces only its own messages.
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
    /// Queues a message for the node at `to`, which may be this node itself. Never waits for the network or the peer. If the
    /// topic's queue for that peer is full, its oldest messages are dropped. Encoding costs the calling thread as much as in
    /// [`Topic::tell`](crate::Topic::tell).
    ///
    /// Gossip is not acknowledged, and a message that is in flight at a disconnect is lost. So send the latest state
    /// periodically.
    ///
    /// While the peer is unreachable, a message stays queued for up to [`retention`](crate::ConfigBuilder::retention), and may
    /// reach the peer after a restart. So put a timestamp into messages that can become stale.
    ///
    /// # Errors
    /// * [`SendError::Encode`] or [`SendError::TooLarge`]: the message cannot be encoded, or is too large.
    /// * [`SendError::ShuttingDown`]: this node is shutting down.
    /// * [`SendError::Peer`]: the peer is new, and this node already knows too many peers.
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
        let (peer, mut payload) = (peer(&node, to)?, Scratch::new());
        encode(self.name, &node, message, &mut payload.0)?;
        Peer::new(peer).send_topic(self.name, &frame(self.name, &payload.0))
    }

    /// Like [`send`](Self::send), for each of `members`. Returns the members for which the message could not be queued, each
    /// with the error.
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

    /// Sets this topic's handler on `node`. The handler gets the sender and the message. It must not block, because all gossip
    /// from that peer waits for it.
    ///
    /// A message that cannot be decoded is dropped. This node reports it with
    /// [`Event::FrameRefused`](crate::Event::FrameRefused), and the sender is not told.
    ///
    /// The node owns the handler, so a handler that captures a [`ClusterTransport`] keeps the node alive. Capture the result of
    /// [`downgrade`](ClusterTransport::downgrade) instead.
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

    /// Like [`serve`](Self::serve), but also passes the handler a reference to `state`.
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
