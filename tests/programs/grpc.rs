//! The four kinds of gRPC, through tonic's generated client and server. A message's `sizes` holds the id of its request.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use cluster_quic::ClusterTransport;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use hyper_util::rt::TokioIo;
use interop::{Message, Responses, Test, TestClient, TestServer};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use crate::application::{self, Application, Outcome, RequestId, Transport};
use crate::program::{Items, Kind, NodeId};
use crate::{MIB, zeros};

struct Service(Arc<Application>);

fn service(application: &Arc<Application>) -> TestServer<Service> {
    TestServer::new(Service(Arc::clone(application))).max_decoding_message_size(usize::MAX)
}

pub(crate) fn serve(node: &ClusterTransport, application: &Arc<Application>) {
    cluster_quic::tonic::serve(node, service(application)).unwrap();
}

/// tonic's transport with its defaults, over a pipe for each client and server.
pub(crate) struct Tonic {
    service: TestServer<Service>,
    channels: Mutex<BTreeMap<(NodeId, NodeId), Channel>>,
}

impl Tonic {
    pub(crate) fn new(application: &Arc<Application>) -> Arc<Self> {
        Arc::new(Self { service: service(application), channels: Mutex::default() })
    }

    fn connect(&self) -> Channel {
        let service = self.service.clone();
        let connector = tower::service_fn(move |_| {
            let (client, server) = tokio::io::duplex(MIB);
            let incoming = stream::iter([io::Result::Ok(server)]).chain(stream::pending());
            tokio::spawn(Server::builder().serve_with_incoming(service.clone(), incoming));
            async { io::Result::Ok(TokioIo::new(client)) }
        });
        Endpoint::from_static("http://pipe").connect_with_connector_lazy(connector)
    }
}

impl Transport for Tonic {
    fn send(self: Arc<Self>, request: application::Request) -> BoxFuture<'static, Outcome> {
        let mut channels = self.channels.lock().unwrap();
        let channel =
            channels.entry((request.from, request.to)).or_insert_with(|| self.connect()).clone();
        Box::pin(async move {
            let bytes = exchange(channel, request).await.map_err(|status| status.to_string())?;
            assert_eq!(bytes, request.response.bytes(), "{request:?}");
            Ok(())
        })
    }
}

/// Returns the bytes of the response.
pub(crate) async fn exchange(
    channel: impl GrpcService<Body, ResponseBody = Body>,
    request: application::Request,
) -> Result<usize, Status> {
    let application::Request { id, kind, items, .. } = request;
    let mut client = TestClient::new(channel).max_decoding_message_size(usize::MAX);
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
