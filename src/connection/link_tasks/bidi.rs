//! Passes each bidirectional stream that the peer opens to the server for its kind of request.

use std::sync::Arc;

use super::Shared;
use crate::backend::BackendLink;
use crate::error::CallError;
use crate::messaging::handlers::Handlers;
use crate::messaging::rpc::call::batch;
use crate::messaging::rpc::call::handler::CallHandler;
use crate::messaging::rpc::call::server::{Callee, Server};
use crate::messaging::rpc::messages::read_exact;
use crate::messaging::rpc::stream::server::Arrived;
use crate::messaging::rpc::{feed, typed_stream};
use crate::peer::PeerCore;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::table::Entry;
use crate::wire::batch::{Malformed, OPENING, read_opening};
use crate::wire::bidi::{Kind, announced};
use crate::wire::frame::PREFIX;

/// Reads what a stream is for, and serves it. Errors concern this stream alone: dropping it tells the peer.
pub(super) async fn serve<L: BackendLink>(
    shared: &Arc<Shared<L>>,
    out: L::SendHalf,
    mut arriving: L::ReceiveHalf,
) {
    let mut head = [0; PREFIX + 1];
    if read_exact(&mut arriving, &mut head[..]).await.is_err() {
        return;
    }
    let [prefix @ .., kind] = head;
    // A later version may open other kinds of streams. Dropping the stream refuses it.
    let (Some(kind), Some(len)) = (Kind::from_byte(kind), announced(prefix)) else { return };
    match kind {
        Kind::Batch | Kind::Moved => {
            if len != 1 + OPENING {
                return batch::server::log_malformed(&shared.peer.address, Malformed::Opening(len));
            }
            let mut fields = [0; OPENING];
            if read_exact(&mut arriving, &mut fields[..]).await.is_err() {
                return;
            }
            let (id, number) = read_opening(fields);
            if kind == Kind::Batch {
                Box::pin(batch::server::serve(Arc::clone(shared), (id, number), out, arriving))
                    .await;
            } else {
                batch::client::on_moved(&shared.peer, id, number, arriving);
            }
        }
        Kind::Call(tier) | Kind::ExpectsContinue(tier) => {
            let expects_continue = kind != Kind::Call(tier);
            Server { callee: shared, tier }.serve(out, arriving, len - 1, expects_continue).await;
        }
        // Boxed, to keep the future of every call small.
        Kind::Bytes(tier) => {
            Box::pin(async {
                if let Some(stream) = Arrived::read(shared, out, arriving, len - 1, tier).await {
                    serve_stream(Arc::clone(&shared.handlers), &shared.peer, stream).await;
                }
            })
            .await;
        }
    }
}

impl<L: BackendLink> Callee for Arc<Shared<L>> {
    type Link = L;

    fn negotiated(&self) -> &NegotiatedLink<L> {
        &self.negotiated
    }

    fn pipeline(&self) -> &Pipeline {
        &self.handlers.pipeline
    }

    fn has_handlers(&self) -> bool {
        self.handlers.has_calls()
    }

    fn handler(&self, name: &str) -> Option<Arc<Entry<CallHandler>>> {
        self.handlers.call(name)
    }
}

async fn serve_stream<L: BackendLink>(
    handlers: Arc<Handlers>,
    peer: &PeerCore,
    arrived: Arrived<L>,
) {
    let (node, name) = (&peer.node, &*arrived.stream.name);
    if let Some(token) = feed::pushed::token_of(name) {
        return match handlers.grpc.awaited.take(peer, token) {
            // Before its call, nothing shows that an RPC will need a stream.
            Some(caller) if !peer.memory.may_open_stream() => {
                let _ = caller.send(Err(CallError::TooMany));
                arrived.stream.refuse(&CallError::TooMany);
            }
            Some(caller) => drop(caller.send(Ok(feed::pushed::receive(arrived.accept_as_own())))),
            None => arrived.stream.refuse(&CallError::NoHandler),
        };
    }
    let pipeline = Arc::clone(&handlers.pipeline);
    let may_have_feeds = !handlers.feeds.is_empty() || !pipeline.serving.initialized();
    let is_feed = may_have_feeds && name == feed::STREAM;
    // Each subscription waits for a deferred start by itself, because its deadline counts from when it is read.
    let started = is_feed || pipeline.started(node).await.is_ok();
    let declared = typed_stream::name_of(name);
    let typed = declared.and_then(|name| handlers.typed_stream(name));
    if !started || !node.is_running() {
        arrived.stream.refuse(&pipeline.reject(CallError::ShuttingDown));
    } else if is_feed {
        arrived.spawn(move |stream| async move {
            feed::server::serve(stream, &pipeline, &handlers.feeds).await;
        });
    } else if let Some(cancel) = typed.map(|entry| entry.handler.cancel) {
        // gRPC's client cannot send its request again.
        let is_grpc = declared.is_none_or(|name| handlers.typed_streams.get(name).is_none());
        let arrived = if is_grpc { arrived } else { arrived.with_retries() };
        arrived.spawn(move |stream| async move {
            let lookup = |name: &str| handlers.typed_stream(name);
            typed_stream::serve(stream, cancel, &pipeline, lookup).await;
        });
    } else if handlers.streams.get_for_path(name, |_| true).is_some() {
        arrived.spawn(|stream| async move { stream.serve(&pipeline, &handlers.streams).await });
    } else {
        arrived.stream.refuse(&pipeline.reject(CallError::NoHandler));
    }
}
