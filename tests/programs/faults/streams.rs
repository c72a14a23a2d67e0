//! Opens and serves streams of every kind, and has each side follow its [`Script`].

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::handles::Opening;
use cluster_quic::tonic::{Channel, serve_routes};
use cluster_quic::{Address, ByteStream, ClusterTransport, Duplex, Feed, Upload};
use futures_util::future::join;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use interop::{Message, Responses, Test, TestClient, TestServer};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::halves::{Item, Keeper, Kept, Receiver, Sender, text};
use super::script::{Script, ScriptId};
use crate::application::Outcome;
use crate::program::Kind;

const FEED: Feed<ScriptId, Item> = Feed::new("scripted/feed");
const UPLOAD: Upload<ScriptId, Item, ()> = Upload::new("scripted/upload");
const DUPLEX: Duplex<ScriptId, Item, Item> = Duplex::new("scripted/duplex");
/// The name of a byte stream is this, and the id of its script.
const BYTES: &str = "scripted/bytes/";
/// The metadata that holds the id of a gRPC stream's script.
const SCRIPT_KEY: &str = "script";

/// One node's application.
#[derive(Clone)]
pub(crate) struct Scripted {
    scripts: Arc<[Script]>,
    keeper: Keeper,
}

impl Scripted {
    pub(crate) fn new(scripts: &[Script], kept: &Arc<Kept>) -> Self {
        Self { scripts: scripts.into(), keeper: Keeper::new(kept) }
    }

    /// Runs the caller's side of one stream. Returns its first error.
    pub(crate) async fn call(
        &self,
        node: &ClusterTransport,
        to: &Address,
        id: ScriptId,
    ) -> Outcome {
        let limit = self.scripts[id].caller.timeout;
        timeout(limit, self.open_and_run(node, to, id)).await.map_err(text)?
    }

    async fn open_and_run(&self, node: &ClusterTransport, to: &Address, id: ScriptId) -> Outcome {
        let Script { kind, caller, handler, within, .. } = self.scripts[id];
        let (sender, receiver) = match kind {
            Kind::Feed => {
                let items = open(FEED.subscribe(node, to, &id), within).await?;
                (Sender::Absent, Receiver::of_items(items))
            }
            Kind::Upload => {
                let upload = open(UPLOAD.open(node, to, &id), within).await?;
                (Sender::Upload(Box::new(upload)), Receiver::absent())
            }
            Kind::Duplex => {
                let (sender, items) = open(DUPLEX.open(node, to, &id), within).await?;
                (Sender::Duplex(Box::new(sender)), Receiver::of_items(items))
            }
            Kind::ByteStream => {
                let peer = node.peer(to).map_err(text)?;
                split(peer.open_stream(&format!("{BYTES}{id}")).await.map_err(text)?)
            }
            _ => self.open_grpc(Channel::new(node, to), id).await.map_err(text)?,
        };
        let sending = self.keeper.send(caller, sender);
        let (sent, read) = join(sending, self.keeper.read(caller, receiver, handler.sends)).await;
        read.and(sent)
    }

    async fn open_grpc(
        &self,
        channel: Channel,
        id: ScriptId,
    ) -> Result<(Sender, Receiver), Status> {
        let Script { kind, within, .. } = self.scripts[id];
        let mut client = TestClient::new(channel);
        let (sender, items) = Sender::channel();
        let messages = request(items.map(message), id, within);
        Ok(match kind {
            Kind::GrpcDownload => {
                let responses = client.download(request(Message::default(), id, within)).await?;
                (Sender::Absent, receiver(responses.into_inner()))
            }
            Kind::GrpcUpload => {
                let response = async move { client.upload(messages).await };
                (sender, receiver(stream::once(response).map_ok(Response::into_inner)))
            }
            Kind::GrpcDuplex => (sender, receiver(client.duplex(messages).await?.into_inner())),
            _ => unreachable!("{kind:?} is no stream"),
        })
    }

    /// gRPC is served as the fallback route, which leaves the service's name to a later program.
    pub(crate) fn serve(&self, node: &ClusterTransport) {
        FEED.serve_fallible_with(node, self.clone(), async |this, _, id| {
            Ok(this.responses(id, Receiver::absent()).map_ok(Item))
        })
        .unwrap();
        UPLOAD
            .serve_with(node, self.clone(), async |this, _, id, items| {
                this.handle(id, Sender::Absent, Receiver::of_items(items)).await
            })
            .unwrap();
        DUPLEX
            .serve_with(node, self.clone(), async |this, _, id, items, sender| {
                this.handle(id, Sender::Duplex(Box::new(sender)), Receiver::of_items(items)).await
            })
            .unwrap();
        for id in 0..self.scripts.len() {
            let this = self.clone();
            let handler = move |stream| {
                let this = this.clone();
                let (sender, receiver) = split(stream);
                async move { this.handle(id, sender, receiver).await.map_err(io::Error::other) }
            };
            node.on_stream(&format!("{BYTES}{id}"), handler).unwrap();
        }
        serve_routes(node, TestServer::new(self.clone())).unwrap();
    }

    async fn handle(self, id: ScriptId, sender: Sender, receiver: Receiver) -> Outcome {
        let Script { caller, handler, exit, .. } = self.scripts[id];
        let sending = self.keeper.send(handler, sender);
        let reading = self.keeper.read(handler, receiver, caller.sends);
        let _ = timeout(handler.timeout, join(sending, reading)).await;
        exit.take()
    }

    /// The handler runs within this stream, so that the library sees its panic and can cancel it.
    fn responses(self, id: ScriptId, receiver: Receiver) -> impl Stream<Item = Outcome<Bytes>> {
        let (sender, items) = Sender::channel();
        let handling = stream::once(self.handle(id, sender, receiver));
        stream::select(items.map(Ok), handling.filter_map(|exit| ready(exit.err().map(Err))))
    }

    fn grpc_responses(&self, id: ScriptId, receiver: Receiver) -> Response<Responses> {
        self.clone().responses(id, receiver).map_ok(message).map_err(Status::aborted).boxed().into()
    }
}

#[tonic::async_trait]
impl Test for Scripted {
    type DownloadStream = Responses;
    type DuplexStream = Responses;

    async fn unary(&self, _: Request<Message>) -> Result<Response<Message>, Status> {
        Err(Status::unimplemented("scripts are for streams"))
    }

    async fn download(&self, request: Request<Message>) -> Result<Response<Responses>, Status> {
        Ok(self.grpc_responses(script_of(&request), Receiver::absent()))
    }

    async fn upload(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Message>, Status> {
        let id = script_of(&request);
        let handling = self.clone().handle(id, Sender::Absent, receiver(request.into_inner()));
        handling.await.map_err(Status::aborted)?;
        Ok(Message::default().into())
    }

    async fn duplex(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Responses>, Status> {
        Ok(self.grpc_responses(script_of(&request), receiver(request.into_inner())))
    }
}

async fn open<T>(opening: Opening<T, String>, within: Option<Duration>) -> Outcome<T> {
    match within {
        Some(limit) => opening.within(limit).await,
        None => opening.await,
    }
    .map_err(text)
}

fn split(stream: ByteStream) -> (Sender, Receiver) {
    let (reader, writer) = stream.into_split();
    (Sender::Bytes(writer), Receiver::of_bytes(reader))
}

fn request<T>(body: T, id: ScriptId, within: Option<Duration>) -> Request<T> {
    let mut request = Request::new(body);
    request.metadata_mut().insert(SCRIPT_KEY, id.into());
    if let Some(limit) = within {
        request.set_timeout(limit);
    }
    request
}

fn script_of<T>(request: &Request<T>) -> ScriptId {
    request.metadata().get(SCRIPT_KEY).unwrap().to_str().unwrap().parse().unwrap()
}

fn message(payload: Bytes) -> Message {
    Message { payload, ..Message::default() }
}

fn receiver(messages: impl Stream<Item = Result<Message, Status>> + Send + 'static) -> Receiver {
    Receiver::of_items(messages.map_ok(|message| Item(message.payload)))
}
