//! Sets the inbox for raw gossip. That happens in this layer because atomr's adapter filters what a daemon receives.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::HandlerExists;
use crate::messaging::sink::{GossipInbox, GossipReceiver, TellSink};
use crate::transport::ClusterTransport;

impl ClusterTransport {
    /// Sets the inbox for raw gossip of the type `G`, which peers send with [`Peer::send_gossip`](crate::Peer::send_gossip).
    ///
    /// Prefer a [`GossipTopic`](crate::GossipTopic). A node has only one inbox for raw gossip, and a membership adapter needs
    /// that inbox for itself.
    ///
    /// The node encodes each message again, and compares a checksum with the sender's. It reports a message that it would misread as
    /// [`FrameRefused`](crate::Event::FrameRefused). That happens if the sender has another type, or if `G` skips an earlier variant.
    ///
    /// `inbox` is the sender of a tokio channel. If you need to know who sent each message, make the inbox with
    /// [`gossip_inbox`](crate::raw::gossip_inbox) instead. The channel closes when the node has ended.
    ///
    /// ```
    /// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
    /// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
    /// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
    /// let (inbox, mut news) = tokio::sync::mpsc::channel::<String>(64);
    /// b.on_gossip(inbox)?;
    /// a.peer(b.address())?.send_gossip("a node joined")?;
    /// assert_eq!(news.recv().await.as_deref(), Some("a node joined"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`HandlerExists`]: gossip already has an inbox.
    pub fn on_gossip<G: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        inbox: impl Into<GossipInbox<G>>,
    ) -> Result<(), HandlerExists> {
        let receiver: Box<dyn GossipReceiver> = Box::new(inbox.into());
        #[cfg(feature = "atomr")]
        let receiver = super::atomr::filter::wrap(self, receiver);
        self.set_gossip_receiver(receiver)
    }

    /// Calls [`on_gossip`](Self::on_gossip) and [`on_tell_sink`](Self::on_tell_sink), like the method of this name in
    /// `atomr-cluster`. It does not start the node, which has been running since `bind`.
    ///
    /// In new code, prefer a [`GossipTopic`](crate::GossipTopic) and a [`Topic`](crate::Topic).
    ///
    /// # Errors
    /// [`HandlerExists`]: the node already has a gossip inbox or a default tell handler.
    pub fn start<G: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        inbox: impl Into<GossipInbox<G>>,
        sink: impl Into<TellSink>,
    ) -> Result<(), HandlerExists> {
        self.on_gossip(inbox)?;
        self.on_tell_sink(sink)
    }
}
