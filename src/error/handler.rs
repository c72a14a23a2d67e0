//! The names of a node's handlers, and the error for a second one.

use std::fmt;

/// Identifies one of a node's handlers or hooks, as for [`remove_handler`](crate::ClusterTransport::remove_handler). Each
/// declaration converts into the id of its handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandlerId<'a> {
    /// The handler of a [`Method`](crate::Method), or a raw call handler such as that of `on_call`.
    Call(&'a str),
    /// A handler that was set with `on_stream`.
    ByteStream(&'a str),
    /// The handler of a [`Feed`](crate::Feed).
    Feed(&'a str),
    /// The handler of an [`Upload`](crate::Upload) or a [`Duplex`](crate::Duplex).
    TypedStream(&'a str),
    /// The handler of a [`Topic`](crate::Topic), or a handler that was set with `on_tell_at`.
    TellsAt(&'a str),
    /// The default handler for raw tells, which `on_tell`, `on_tell_blocking` or `on_tell_sink` sets.
    Tells,
    /// The handler of a [`GossipTopic`](crate::GossipTopic).
    GossipTopic(&'a str),
    /// The inbox of `on_gossip`.
    Gossip,
    /// The hook of `on_dead_letter`.
    DeadLetters,
    /// The hook of `intercept_incoming`.
    IncomingInterceptor,
    /// The hook of `intercept_outgoing`.
    OutgoingInterceptor,
    /// A gRPC service of the feature `tonic`, by its name, such as `helloworld.Greeter`. That of `serve_routes` has the empty name.
    Grpc(&'a str),
}

impl fmt::Display for HandlerId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(name) => write!(f, "the call `{name}`"),
            Self::ByteStream(name) => write!(f, "the byte stream `{name}`"),
            Self::Feed(name) => write!(f, "the feed `{name}`"),
            Self::TypedStream(name) => write!(f, "the stream `{name}`"),
            Self::TellsAt(name) => write!(f, "tells to `{name}`"),
            Self::Grpc("") => f.write_str("all other gRPC services"),
            Self::Grpc(name) => write!(f, "the gRPC service `{name}`"),
            Self::Tells => f.write_str("tells"),
            Self::GossipTopic(name) => write!(f, "the gossip topic `{name}`"),
            Self::Gossip => f.write_str("gossip"),
            Self::DeadLetters => f.write_str("dead letters"),
            Self::IncomingInterceptor => f.write_str("intercepting incoming requests"),
            Self::OutgoingInterceptor => f.write_str("intercepting outgoing requests"),
        }
    }
}

/// The node already has this handler, which the error's message names. To replace a handler,
/// [remove](crate::ClusterTransport::remove_handler) it first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a handler is already registered for {handler}")]
#[non_exhaustive]
pub struct HandlerExists {
    handler: String,
}

impl HandlerExists {
    pub(crate) fn new(id: HandlerId<'_>) -> Self {
        Self { handler: id.to_string() }
    }
}
