//! Passes each bidirectional stream that the peer opens to the server for its kind of request.

use std::sync::Arc;

use super::Shared;
use crate::backend::BackendLink;
use crate::error::CallError;
use crate::messaging::handlers::Handlers;
use crate::messaging::rpc::call::batch;
use crate::messaging::rpc::call::handler::CallHandler;
use crate::messaging::rpc::call::server::{Callee, Server};
use crate::messaging::rpc::feed::client::Items;
use crate::messaging::rpc::feed::legacy::server::Feeds;
use crate::messaging::rpc::messages::read_exact;
use crate::messaging::rpc::stream::server::Arrived;
use crate::messaging::rpc::{feed, typed_stream};
use crate::peer::PeerCore;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::table::Entry;
use crate::wire::batch::{OPENING, read_opening};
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
            let mut fields = [0; OPENING];
            if len != 1 + OPENING || read_exact(&mut arriving, &mut fields[..]).await.is_err() {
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
    stream: Arrived<L>,
) {
    let node = &peer.node;
    if let Some(token) = feed::pushed::token_of(stream.name()) {
        return match handlers.grpc.awaited.take(peer, token) {
            Some(caller) => drop(caller.send(Items::of_pushed(stream.accept_as_own()))),
            None => stream.refuse(&CallError::NoHandler),
        };
    }
    // These responses belong to calls that the node has accepted, so it serves them during a shutdown too.
    if stream.name() == feed::legacy::GRPC_STREAM && handlers.grpc.parked.is_used() {
        let feeds = Feeds::Parked(Arc::clone(&handlers.grpc.parked));
        return stream.spawn(move |stream| feed::legacy::server::serve(stream.accept(), feeds));
    }
    let pipeline = Arc::clone(&handlers.pipeline);
    let may_have_feeds = !handlers.feeds.is_empty() || !pipeline.serving.initialized();
    let is_feeds = may_have_feeds && stream.name() == feed::legacy::STREAM;
    let is_feed = may_have_feeds && stream.name() == feed::STREAM;
    // Each subscription waits for a deferred start by itself, because its deadline counts from when it is read.
    let started = is_feed || is_feeds || pipeline.started(node).await.is_ok();
    let name = typed_stream::name_of(stream.name());
    let typed = name.and_then(|name| handlers.typed_stream(name));
    if !started || !node.is_running() {
        stream.refuse(&pipeline.reject(CallError::ShuttingDown));
    } else if is_feed {
        stream.without_limit().spawn(move |stream| async move {
            feed::server::serve(stream.accept(), &pipeline, &handlers.feeds).await;
        });
    } else if is_feeds {
        let feeds = Feeds::Declared(pipeline, Arc::clone(&handlers.feeds));
        stream.spawn(move |stream| feed::legacy::server::serve(stream.accept(), feeds));
    } else if let Some(cancel) = typed.map(|entry| entry.handler.cancel) {
        // gRPC's client cannot send its request again.
        let is_declared = name.is_some_and(|name| handlers.typed_streams.get(name).is_some());
        let stream = if is_declared { stream.with_retries() } else { stream };
        stream.spawn(move |stream| async move {
            typed_stream::serve(stream.accept(), cancel, &pipeline, |name| {
                handlers.typed_stream(name)
            })
            .await
        });
    } else if handlers.streams.get_for_path(stream.name(), |_| true).is_some() {
        stream.spawn(|stream| async move { stream.serve(&pipeline, &handlers.streams).await });
    } else {
        stream.refuse(&pipeline.reject(CallError::NoHandler));
    }
}
