//! The library as a program's transport.

use std::error::Error;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Buf, Bytes};
use cluster_quic::tonic::Channel;
use cluster_quic::{
    ByteStream, ClusterTransport, Duplex, Feed, GossipTopic, Method, Topic, Upload,
};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::application::{Application, Outcome, Request, RequestId, Transport};
use crate::program::{HandlerId, Items, Kind};
use crate::{grpc, nodes, zeros};

pub(crate) type AnyError = Box<dyn Error + Send + Sync>;

#[derive(Clone, Serialize, Deserialize)]
struct Item(RequestId, #[serde(with = "cluster_quic::shared_bytes")] Bytes);

type Call = Method<Item, Item>;
type Download = Feed<Item, Item>;
type Store = Upload<RequestId, Item, Item>;
type Exchange = Duplex<RequestId, Item, Item>;

pub(crate) struct Library {
    nodes: Vec<ClusterTransport>,
    /// The time limit of each call.
    within: Duration,
}

impl Library {
    /// Starts new nodes for the program.
    pub(crate) async fn start(application: &Arc<Application>, within: Duration) -> Arc<Self> {
        let (_, nodes) = nodes::start(&application.program);
        Self::on(nodes, application, within).await
    }

    /// Sets the program's handlers on `nodes`, and connects the pairs that it may use.
    pub(crate) async fn on(
        nodes: Vec<ClusterTransport>,
        application: &Arc<Application>,
        within: Duration,
    ) -> Arc<Self> {
        let program = &application.program;
        for node in &nodes {
            for (id, handler) in program.handlers.iter().enumerate() {
                serve(node, name(id), handler.kind, Arc::clone(application));
            }
            grpc::serve(node, application);
            if program.settings.interceptors {
                intercept(node);
            }
        }
        for from in 1..nodes.len() {
            for to in [0, program.next_node(from)] {
                nodes[from].peer(nodes[to].address()).unwrap().connect().await.unwrap();
            }
        }
        Arc::new(Self { nodes, within })
    }

    /// Returns the bytes of the response.
    async fn exchange(&self, request: Request) -> Result<usize, AnyError> {
        let Request { id, items, .. } = request;
        let node = &self.nodes[request.from];
        let to = self.nodes[request.to].address();
        let name = name(request.handler);
        let item = Item(id, zeros(items.len));
        Ok(match request.kind {
            Kind::Call => Call::new(name).call(node, to, &item).within(self.within).await?.1.len(),
            Kind::RawCall => {
                let payload = [&(id as u64).to_be_bytes()[..], &item.1].concat();
                node.peer(to)?.call_shared(name, payload.into()).within(self.within).await?.len()
            }
            Kind::Tell => Topic::new(name).tell_when_ready(node, to, &item).await.map(|()| 0)?,
            Kind::Gossip => GossipTopic::new(name).send(node, to, &item).map(|()| 0)?,
            Kind::Feed => {
                let subscribing =
                    Download::new(name).subscribe(node, to, &item).within(self.within);
                count_bytes(subscribing.await?).await?
            }
            Kind::Upload => {
                let mut upload = Store::new(name).open(node, to, &id).await?;
                for _ in 0..items.count {
                    upload.send(&item).await?;
                }
                upload.finish().await?.1.len()
            }
            Kind::Duplex => {
                let (mut sender, receiver) = Exchange::new(name).open(node, to, &id).await?;
                for _ in 0..items.count {
                    sender.send(&item).await?;
                }
                sender.finish().await?;
                count_bytes(receiver).await?
            }
            Kind::ByteStream => {
                let mut stream = node.peer(to)?.open_stream(name).await?;
                stream.write_u64(id as u64).await?;
                write_items(&mut stream, items).await?;
                read_to_end(&mut stream).await?
            }
            Kind::GrpcUnary | Kind::GrpcDownload | Kind::GrpcUpload | Kind::GrpcDuplex => {
                Box::pin(grpc::exchange(Channel::new(node, to), request)).await?
            }
        })
    }
}

impl Transport for Library {
    fn send(self: Arc<Self>, request: Request) -> BoxFuture<'static, Outcome> {
        Box::pin(async move {
            let bytes = self.exchange(request).await.map_err(|error| error.to_string())?;
            assert_eq!(bytes, request.response.bytes(), "{request:?}");
            Ok(())
        })
    }
}

fn name(handler: HandlerId) -> &'static str {
    static NAMES: LazyLock<[String; 16]> =
        LazyLock::new(|| std::array::from_fn(|id| format!("handler-{id}")));
    &NAMES[handler]
}

fn intercept(node: &ClusterTransport) {
    let proceed = async |request: cluster_quic::handles::Intercepted| {
        let _ = request.proceed().await;
        Ok::<_, String>(())
    };
    node.intercept_incoming(proceed).and(node.intercept_outgoing(proceed)).unwrap();
}

fn serve(node: &ClusterTransport, name: &'static str, kind: Kind, app: Arc<Application>) {
    let served = match kind {
        Kind::Call => Call::new(name).serve_with(node, app, async |app, _, Item(id, payload)| {
            Ok(Item(id, zeros(app.handle(id, payload.len()).await.len)))
        }),
        Kind::RawCall => node.on_call_bytes(name, move |_, mut payload: Bytes| {
            let app = Arc::clone(&app);
            let id = payload.get_u64() as RequestId;
            async move { Ok::<_, String>(zeros(app.handle(id, payload.len()).await.len)) }
        }),
        Kind::Tell => Topic::new(name).serve_with(node, app, async |app, _, Item(id, payload)| {
            app.handle(id, payload.len()).await;
        }),
        Kind::Gossip => GossipTopic::new(name).serve(node, move |_, Item(id, payload)| {
            app.handle(id, payload.len()).now_or_never().expect("it has no steps");
        }),
        // A subscription must begin within 10 s, so the steps are part of the stream.
        Kind::Feed => {
            Download::new(name).serve_with(node, app, async |app, _, Item(id, payload)| {
                let handled = stream::once(async move { app.handle(id, payload.len()).await });
                Ok(handled.flat_map(move |items| {
                    stream::repeat(Item(id, zeros(items.len))).take(items.count)
                }))
            })
        }
        Kind::Upload => Store::new(name).serve_with(node, app, async |app, _, id, items| {
            let bytes = count_bytes(items).await?;
            Ok(Item(id, zeros(app.handle(id, bytes).await.len)))
        }),
        Kind::Duplex => {
            Exchange::new(name).serve_with(node, app, async |app, _, id, items, mut sender| {
                let bytes = count_bytes(items).await?;
                let response = app.handle(id, bytes).await;
                for _ in 0..response.count {
                    sender.send(&Item(id, zeros(response.len))).await?;
                }
                Ok(())
            })
        }
        Kind::ByteStream => node.on_stream(name, move |mut stream: ByteStream| {
            let app = Arc::clone(&app);
            async move {
                let id = stream.read_u64().await? as RequestId;
                let bytes = read_to_end(&mut stream).await?;
                write_items(&mut stream, app.handle(id, bytes).await).await
            }
        }),
        Kind::GrpcUnary | Kind::GrpcDownload | Kind::GrpcUpload | Kind::GrpcDuplex => Ok(()),
    };
    served.unwrap();
}

async fn count_bytes<E>(items: impl Stream<Item = Result<Item, E>>) -> Result<usize, E> {
    let mut items = pin!(items);
    let mut bytes = 0;
    while let Some(item) = items.next().await {
        bytes += item?.1.len();
    }
    Ok(bytes)
}

async fn write_items(stream: &mut ByteStream, items: Items) -> std::io::Result<()> {
    for _ in 0..items.count {
        stream.write_all(&zeros(items.len)).await?;
    }
    stream.shutdown().await
}

async fn read_to_end(stream: &mut ByteStream) -> std::io::Result<usize> {
    Ok(tokio::io::copy(stream, &mut tokio::io::sink()).await? as usize)
}
