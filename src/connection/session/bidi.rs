//! Passes each bidirectional stream that the peer opens to the server for its kind of request.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::Shared;
use crate::config::Runtime;
use crate::error::CallError;
use crate::handlers::Handlers;
use crate::link::Link;
use crate::node::Node;
use crate::peer::channel::Channel;
use crate::request::Pipeline;
use crate::request::table::Table;
use crate::rpc::call::batch;
use crate::rpc::call::handler::CallHandler;
use crate::rpc::call::server::{Callee, Server};
use crate::rpc::messages::read_exact;
use crate::rpc::stream::server::Arrived;
use crate::rpc::{feed, typed_stream};
use crate::wire::batch::{BatchId, OPENING, read_opening};
use crate::wire::bidi::{Kind, announced};
use crate::wire::frame::PREFIX;

/// Reads what a stream is for, and serves it. Errors concern this stream alone: dropping it tells the peer.
pub(super) async fn serve<L: Link>(
    shared: &Arc<Shared<L>>,
    out: L::SendHalf,
    mut arriving: L::ReceiveHalf,
) {
    let mut head = [0; PREFIX + 1];
    if read_exact(&mut arriving, &mut head[..]).await.is_err() {
        return;
    }
    let ([prefix @ .., kind], handlers) = (head, &shared.handlers);
    match (Kind::from_byte(kind), announced(prefix)) {
        (Some(Kind::Call(tier)), Some(len)) => {
            Server { callee: shared, tier }.serve(out, arriving, len - 1).await;
        }
        (Some(kind @ (Kind::Batch | Kind::Moved)), Some(len)) if len == 1 + OPENING => {
            let mut fields = [0; OPENING];
            if read_exact(&mut arriving, &mut fields[..]).await.is_err() {
                return;
            }
            let (id, number) = read_opening(fields);
            if kind == Kind::Batch {
                Box::pin(serve_batch(shared, (id, number), out, arriving)).await;
            } else {
                batch::client::on_moved(&shared.peer, id, number, arriving);
            }
        }
        (Some(Kind::Bytes(tier)), Some(len)) => {
            let arrived = Arrived::read(shared, out, arriving, len - 1, tier);
            // Boxed, to keep the future of every call small.
            Box::pin(async {
                if let Some(stream) = arrived.await {
                    serve_stream(Arc::clone(handlers), &shared.peer.node, stream).await;
                }
            })
            .await;
        }
        // A later version may open other kinds of streams. Dropping the stream refuses it.
        _ => {}
    }
}

impl<L: Link> Callee for Arc<Shared<L>> {
    type Link = L;

    fn channel(&self) -> &Channel<L> {
        &self.channel
    }

    fn pipeline(&self) -> &Pipeline {
        &self.handlers.pipeline
    }

    fn handlers(&self) -> &Table<CallHandler> {
        &self.handlers.calls
    }
}

async fn serve_batch<L: Link>(
    shared: &Arc<Shared<L>>,
    opening: (BatchId, u8),
    out: L::SendHalf,
    arriving: L::ReceiveHalf,
) {
    let (node, serving) =
        (&shared.peer.node, batch::server::serve(Arc::clone(shared), opening, out, arriving));
    if node.config.runtime == Runtime::Isolated {
        // A response must not wait for a later handler that blocks the application's thread.
        let mut task = JoinSet::new();
        task.spawn_on(serving, &node.runtime);
        task.join_next().await;
    } else {
        serving.await;
    }
}

async fn serve_stream<L: Link>(handlers: Arc<Handlers>, node: &Node, stream: Arrived<L>) {
    let pipeline = Arc::clone(&handlers.pipeline);
    let may_have_feeds = !handlers.feeds.is_empty() || !pipeline.serving.initialized();
    let is_feeds = may_have_feeds && stream.name() == feed::STREAM;
    // Each subscription waits for a deferred start by itself, because its deadline counts from when it is read.
    let started = is_feeds || pipeline.started(node).await.is_ok();
    let typed =
        typed_stream::name_of(stream.name()).and_then(|name| handlers.typed_streams.get(name));
    if !started || !node.is_running() {
        stream.refuse(&pipeline.reject(CallError::ShuttingDown));
    } else if is_feeds {
        let feeds = Arc::clone(&handlers.feeds);
        stream.spawn(move |stream| feed::server::serve(stream.accept(), pipeline, feeds));
    } else if let Some(cancel) = typed.map(|entry| entry.handler.cancel) {
        stream.spawn(move |stream| async move {
            typed_stream::serve(stream.accept(), cancel, &pipeline, &handlers.typed_streams).await
        });
    } else if handlers.streams.get_for_path(stream.name(), |_| true).is_some() {
        stream.spawn(|stream| async move { stream.serve(&pipeline, &handlers.streams).await });
    } else {
        stream.refuse(&pipeline.reject(CallError::NoHandler));
    }
}
