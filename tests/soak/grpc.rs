//! All four kinds of gRPC, with the requests and responses of the other calls.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::tonic::Channel;
use cluster_quic::{CallError, ClusterTransport};
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use interop::{Message, Responses, Test, TestClient, TestServer};
use tokio::task::yield_now;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::handlers;
use crate::member::Context;
use crate::operation::{Cause, Failure};

/// The size of a stream's messages, in bytes.
const PIECE: usize = 50_000;

struct Service(Arc<Context>);

pub(crate) fn serve(node: &ClusterTransport, cx: Arc<Context>) {
    let service = TestServer::new(Service(cx)).max_decoding_message_size(usize::MAX);
    cluster_quic::tonic::serve(node, service).unwrap();
}

fn message(payload: Vec<u8>) -> Message {
    Message { payload: payload.into(), ..Message::default() }
}

fn pieces(whole: &[u8]) -> impl Stream<Item = Message> + use<> {
    stream::iter(Vec::from_iter(whole.chunks(PIECE).map(|piece| message(piece.into()))))
}

async fn join(pieces: Streaming<Message>) -> Result<Vec<u8>, Status> {
    pieces.map_ok(|piece| Vec::from(piece.payload)).try_concat().await
}

#[tonic::async_trait]
impl Test for Service {
    type DownloadStream = Responses;
    type DuplexStream = Responses;

    async fn unary(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let (_, mut extensions, request) = request.into_parts();
        let response =
            handlers::call(Arc::clone(&self.0), extensions.remove().unwrap(), request.payload);
        Ok(Response::new(message(response.await.into_vec())))
    }

    async fn download(&self, request: Request<Message>) -> Result<Response<Responses>, Status> {
        Ok(self.unary(request).await?.map(|whole| pieces(&whole.payload).map(Ok).boxed()))
    }

    async fn upload(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Message>, Status> {
        let (metadata, extensions, pieces) = request.into_parts();
        self.unary(Request::from_parts(metadata, extensions, message(join(pieces).await?))).await
    }

    async fn duplex(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Responses>, Status> {
        Ok(self.upload(request).await?.map(|whole| pieces(&whole.payload).map(Ok).boxed()))
    }
}

/// The `id` chooses the kind of RPC.
pub(crate) async fn exchange(
    cx: &Context,
    to: usize,
    bytes: Vec<u8>,
    id: u64,
    limit: Duration,
) -> Result<Vec<u8>, Status> {
    let mut client = TestClient::new(Channel::new(&cx.node, &cx.addresses[to]))
        .max_decoding_message_size(usize::MAX);
    let mut request = Request::new(bytes);
    request.set_timeout(limit);
    // A request that is complete at once would travel as a call.
    let streamed = |bytes: Vec<u8>| pieces(&bytes).then(|piece| yield_now().map(|()| piece));
    match id % 4 {
        0 => Ok(client.unary(request.map(message)).await?.into_inner().payload.into()),
        1 => join(client.download(request.map(message)).await?.into_inner()).await,
        2 => Ok(client.upload(request.map(streamed)).await?.into_inner().payload.into()),
        _ => join(client.duplex(request.map(streamed)).await?.into_inner()).await,
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let is_refused = matches!(
            std::error::Error::source(&status).and_then(|error| error.downcast_ref()),
            Some(CallError::Unreachable { reason: AssociationError::PortClosed, sent: false, .. })
        );
        let cause = match status.code() {
            Code::Unavailable if is_refused => Cause::PortClosed,
            Code::DeadlineExceeded | Code::ResourceExhausted => Cause::Deadline,
            Code::Unavailable => Cause::Broken,
            _ => Cause::Wrong,
        };
        Self::new(cause, status)
    }
}
