//! The four kinds of gRPC, through tonic's generated client and server. A message's `sizes` holds the id of its request.

use std::sync::Arc;

use cluster_quic::tonic::Channel;
use cluster_quic::{Address, ClusterTransport};
use futures_util::{Stream, StreamExt, stream};
use interop::{Message, Responses, Test, TestClient, TestServer};
use tonic::{Request, Response, Status, Streaming};

use crate::application::{self, Application, RequestId};
use crate::program::{Items, Kind};
use crate::zeros;

struct Service(Arc<Application>);

pub(crate) fn serve(node: &ClusterTransport, application: &Arc<Application>) {
    let service = TestServer::new(Service(Arc::clone(application)));
    cluster_quic::tonic::serve(node, service.max_decoding_message_size(usize::MAX)).unwrap();
}

/// Returns the bytes of the response.
pub(crate) async fn exchange(
    node: &ClusterTransport,
    to: &Address,
    request: application::Request,
) -> Result<usize, Status> {
    let application::Request { id, kind, items, .. } = request;
    let mut client = TestClient::new(Channel::new(node, to)).max_decoding_message_size(usize::MAX);
    Ok(match kind {
        Kind::GrpcUnary => client.unary(message(id, items)).await?.get_ref().payload.len(),
        Kind::GrpcUpload => client.upload(messages(id, items)).await?.get_ref().payload.len(),
        Kind::GrpcDownload => {
            read(client.download(message(id, items)).await?.into_inner()).await?.1
        }
        _ => read(client.duplex(messages(id, items)).await?.into_inner()).await?.1,
    })
}

fn message(id: RequestId, items: Items) -> Message {
    Message { payload: zeros(items.len), sizes: vec![id as u64], ..Message::default() }
}

fn messages(id: RequestId, items: Items) -> impl Stream<Item = Message> {
    stream::repeat(message(id, items)).take(items.count)
}

fn id_and_bytes(message: &Message) -> (RequestId, usize) {
    (message.sizes[0] as RequestId, message.payload.len())
}

/// Returns the request's id, and the bytes of all messages.
async fn read(mut messages: Streaming<Message>) -> Result<(RequestId, usize), Status> {
    let mut all = (0, 0);
    while let Some(message) = messages.message().await? {
        let (id, bytes) = id_and_bytes(&message);
        all = (id, all.1 + bytes);
    }
    Ok(all)
}

#[tonic::async_trait]
impl Test for Service {
    type DownloadStream = Responses;
    type DuplexStream = Responses;

    async fn unary(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let (id, bytes) = id_and_bytes(request.get_ref());
        Ok(message(id, self.0.handle(id, bytes).await).into())
    }

    async fn download(&self, request: Request<Message>) -> Result<Response<Responses>, Status> {
        let (id, bytes) = id_and_bytes(request.get_ref());
        Ok(messages(id, self.0.handle(id, bytes).await).map(Ok).boxed().into())
    }

    async fn upload(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Message>, Status> {
        let (id, bytes) = read(request.into_inner()).await?;
        Ok(message(id, self.0.handle(id, bytes).await).into())
    }

    async fn duplex(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Responses>, Status> {
        let (id, bytes) = read(request.into_inner()).await?;
        Ok(messages(id, self.0.handle(id, bytes).await).map(Ok).boxed().into())
    }
}
