//! [`Handlers`]: all that the application has set to receive with.

use std::sync::Arc;

use crate::gossip::GossipHandlers;
use crate::request::Pipeline;
use crate::request::table::Table;
use crate::rpc::call::handler::CallHandler;
use crate::rpc::feed::server::FeedHandler;
use crate::rpc::stream::handler::StreamHandler;
use crate::rpc::typed_stream::TypedStreamHandler;
use crate::tell::routes::Routes;

pub(crate) struct Handlers {
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) tells: Arc<Routes>,
    pub(crate) gossip: GossipHandlers,
    pub(crate) calls: Table<CallHandler>,
    pub(crate) streams: Table<StreamHandler>,
    pub(crate) typed_streams: Table<TypedStreamHandler>,
    pub(crate) feeds: Arc<Table<FeedHandler>>,
}

impl Default for Handlers {
    fn default() -> Self {
        let pipeline = Arc::<Pipeline>::default();
        let (gossip, calls, streams, typed_streams, feeds) = Default::default();
        let tells = Routes::new(&pipeline);
        Self { pipeline, tells, gossip, calls, streams, typed_streams, feeds }
    }
}

impl Handlers {
    /// Drops the inbox for gossip, because the node has ended.
    pub(crate) fn end(&self) {
        self.gossip.inbox.remove();
    }

    /// Whether the peer may open more than one bidirectional stream.
    pub(crate) fn accept_bidi(&self) -> bool {
        let none =
            self.calls.is_empty() && self.streams.is_empty() && self.typed_streams.is_empty();
        !(none && self.feeds.is_empty() && self.pipeline.serving.initialized())
    }
}
