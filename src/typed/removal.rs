//! Removes a handler of any kind.

use super::{feed, stream};
use crate::error::HandlerId;
use crate::transport::ClusterTransport;

impl ClusterTransport {
    /// Removes the handler of a declaration, or any other that a [`HandlerId`] names. Returns whether there was one.
    ///
    /// What it is busy with goes on. Later requests fail with `NoHandler`, and tells come back as dead letters, until you set another.
    ///
    /// ```
    /// use cluster_quic::{HandlerId, Topic};
    ///
    /// # fn example(node: &cluster_quic::ClusterTransport) {
    /// const EVICT: Topic<u64> = Topic::new("cache/evict");
    ///
    /// node.remove_handler(EVICT);
    /// node.remove_handler(HandlerId::DeadLetters);
    /// # }
    /// ```
    pub fn remove_handler<'a>(&self, handler: impl Into<HandlerId<'a>>) -> bool {
        let handlers = self.handlers();
        match handler.into() {
            HandlerId::Call(name) => handlers.calls.remove(name),
            HandlerId::ByteStream(name) => handlers.streams.remove(name),
            HandlerId::Feed(name) => feed::remove(self, name),
            HandlerId::TypedStream(name) => handlers.streams.remove(&stream::path(name)),
            HandlerId::TellsAt(prefix) => handlers.remove_route(prefix),
            HandlerId::Tells => handlers.tells.remove(),
            HandlerId::GossipTopic(name) => handlers.topics.remove(name),
            HandlerId::Gossip => handlers.gossip.remove(),
            HandlerId::DeadLetters => self.remove_dead_letter_hook(),
            HandlerId::IncomingInterceptor => handlers.incoming.remove(),
            HandlerId::OutgoingInterceptor => handlers.outgoing.remove(),
        }
    }
}
