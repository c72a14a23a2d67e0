//! gRPC calls and server streams, with the requests and responses of the other calls.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::tonic::Channel;
use futures_util::{StreamExt, TryStreamExt, stream};
use interop::{Message, Responses, Test, TestClient, TestServer};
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
        let whole = self.unary(request).await?.into_inner().payload;
        let pieces = Vec::from_iter(whole.chunks(PIECE).map(|piece| Ok(message(piece.into()))));
        Ok(Response::new(stream::iter(pieces).boxed()))
    }

    async fn upload(&self, _: Request<Streaming<Message>>) -> Result<Response<Message>, Status> {
        Err(Status::unimplemented("typed uploads stand for these"))
    }

    async fn duplex(&self, _: Request<Streaming<Message>>) -> Result<Response<Responses>, Status> {
        Err(Status::unimplemented("typed duplex streams stand for these"))
    }
}

pub(crate) async fn exchange(
    cx: &Context,
    to: usize,
    bytes: Vec<u8>,
    is_stream: bool,
    limit: Duration,
) -> Result<Vec<u8>, Status> {
    let mut client = TestClient::new(Channel::new(&cx.node, &cx.addresses[to]))
        .max_decoding_message_size(usize::MAX);
    let mut request = Request::new(message(bytes));
    request.set_timeout(limit);
    if !is_stream {
        return Ok(client.unary(request).await?.into_inner().payload.into());
    }
    client
        .download(request)
        .await?
        .into_inner()
        .map_ok(|piece| Vec::from(piece.payload))
        .try_concat()
        .await
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let cause = match status.code() {
            Code::DeadlineExceeded | Code::ResourceExhausted => Cause::Deadline,
            Code::Unavailable => Cause::Broken,
            _ => Cause::Wrong,
        };
        Self::new(cause, status)
    }
}
