//! [`Handlers`]: all that the application has set to receive with.

use std::future::ready;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};

use crate::messaging::gossip::GossipHandlers;
use crate::messaging::rpc::call::handler::{CallHandler, Response};
use crate::messaging::rpc::feed::pushed::Awaited;
use crate::messaging::rpc::feed::server::FeedHandler;
use crate::messaging::rpc::stream::handler::StreamHandler;
use crate::messaging::rpc::typed_stream::TypedStreamHandler;
use crate::messaging::tell::routes::Routes;
use crate::payload::cbor;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::table::{Entry, Registration, RequestKind, Table};
use crate::wire::call::{LIST, response};

pub(crate) struct Handlers {
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) tells: Arc<Routes>,
    pub(crate) gossip: GossipHandlers,
    pub(crate) calls: Table<CallHandler>,
    /// Apart from `calls`, because a node without those grants its peers fewer streams.
    list: Arc<Entry<CallHandler>>,
    pub(crate) streams: Table<StreamHandler>,
    pub(crate) typed_streams: Table<TypedStreamHandler>,
    pub(crate) feeds: Table<FeedHandler>,
    pub(crate) grpc: GrpcHandlers,
}

/// Each gRPC service is in both tables, under its name. An RPC is a call if its request is complete at once, and a stream otherwise.
#[derive(Default)]
pub(crate) struct GrpcHandlers {
    pub(crate) calls: Table<CallHandler>,
    pub(crate) streams: Table<TypedStreamHandler>,
    pub(crate) awaited: Arc<Awaited>,
}

/// One handler in the response to [`LIST`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Served {
    /// `call`, `feed`, `typed_stream`, `byte_stream`, `grpc`, `tell` or `gossip`.
    pub kind: String,
    /// `None` for the handler of all other tells.
    pub name: Option<String>,
}

impl Handlers {
    pub(crate) fn new() -> Arc<Self> {
        let pipeline = Arc::<Pipeline>::default();
        let (gossip, calls, streams, typed_streams, feeds, grpc) = Default::default();
        let tells = Routes::new(&pipeline);
        Arc::new_cyclic(|handlers: &Weak<Self>| {
            let handlers = handlers.clone();
            let handler = CallHandler::new(
                Ok,
                move |_, _| ready(handlers.upgrade().map(|all| all.served()).unwrap_or_default()),
                |served| {
                    let encoded = response(|buf| cbor::encode_sharing(&Ok::<_, ()>(served), buf));
                    encoded.map(Response::Typed).map_err(|error| error.to_string())
                },
            );
            let list = Arc::new(Entry::new(RequestKind::Call, Some(LIST), handler));
            Self { pipeline, tells, gossip, calls, list, streams, typed_streams, feeds, grpc }
        })
    }

    /// The application's handler of this name, or else the node's own.
    pub(crate) fn call(&self, name: &str) -> Option<Arc<Entry<CallHandler>>> {
        let own = || (name == LIST).then(|| Arc::clone(&self.list));
        self.calls.get(name).or_else(own).or_else(|| self.grpc.calls.get_service(name))
    }

    pub(crate) fn typed_stream(&self, name: &str) -> Option<Arc<Entry<TypedStreamHandler>>> {
        self.typed_streams.get(name).or_else(|| self.grpc.streams.get_service(name))
    }

    /// Whether the application has set a handler for any call.
    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.is_empty() || !self.grpc.calls.is_empty()
    }

    fn by_kind(&self) -> [(&'static str, Vec<Registration>); 7] {
        [
            ("call", self.calls.registrations()),
            ("feed", self.feeds.registrations()),
            ("typed_stream", self.typed_streams.registrations()),
            ("byte_stream", self.streams.registrations()),
            ("grpc", self.grpc.calls.registrations()),
            ("tell", self.tells.registrations()),
            ("gossip", self.gossip.topics.registrations()),
        ]
    }

    fn served(&self) -> Vec<Served> {
        let by_kind = self.by_kind();
        let all = by_kind.iter().flat_map(|(kind, all)| all.iter().map(move |one| (*kind, one)));
        all.map(|(kind, one)| Served { kind: kind.into(), name: one.name().map(Into::into) })
            .collect()
    }

    /// Drops the inbox for gossip, because the node has ended.
    pub(crate) fn end(&self) {
        self.gossip.inbox.remove();
    }

    /// Whether the peer may open more than one bidirectional stream.
    pub(crate) fn accept_bidi(&self) -> bool {
        let none = !self.has_calls() && self.streams.is_empty() && self.typed_streams.is_empty();
        !(none && self.feeds.is_empty() && self.pipeline.serving.initialized())
    }
}
