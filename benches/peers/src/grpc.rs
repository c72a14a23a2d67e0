//! gRPC by tonic: one channel, hence one HTTP/2 connection over TCP and TLS; tells are messages of a
//! client-streaming call, and gossip those of a second call on the same channel. gRPC has no priorities.
//!
//! The stream of tells makes them as the connection asks for them, so there is no channel between, and
//! always has one ready, so that tonic puts many into one buffer (`YIELD`). The receiver's windows and frames
//! are larger than HTTP/2's defaults of 64 KiB and 16 KiB.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cluster_quic::DevCa;
use kit::bench::counter::{Load, Sending, target_path};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
};
use tonic::{Request, Response, Status, Streaming};

use crate::Error;
use crate::grpc_service::{
    CONNECTION_WINDOW, Done, FRAME, Node, NodeClient, NodeServer, Ready, STREAM_WINDOW, Tell,
    payload,
};
use crate::subject::{MANIFEST, Probe, Receiver, Subject};

pub(crate) struct Grpc {
    client: NodeClient<Channel>,
    gossip: mpsc::UnboundedSender<Tell>,
    receiver: Arc<Receiver>,
}

/// The receiving node.
struct Receiving(Arc<Receiver>);

#[tonic::async_trait]
impl Node for Receiving {
    async fn tell(&self, tells: Request<Streaming<Tell>>) -> Result<Response<Done>, Status> {
        let mut tells = tells.into_inner();
        while let Some(tell) = tells.message().await? {
            self.0.tells.record(&tell.target_path, &tell.payload);
        }
        Ok(Response::new(Done {}))
    }

    async fn call(&self, request: Request<Tell>) -> Result<Response<Tell>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn gossip(&self, messages: Request<Streaming<Tell>>) -> Result<Response<Done>, Status> {
        let mut messages = messages.into_inner();
        while let Some(message) = messages.message().await? {
            self.0.hear(&message.payload);
        }
        Ok(Response::new(Done {}))
    }
}

impl Grpc {
    pub(crate) async fn new(ca: &DevCa) -> Result<Self, Error> {
        let issued = ca.issue(&["127.0.0.1"])?;
        let identity = Identity::from_pem(&issued.chain, &issued.key);
        let root = Certificate::from_pem(ca.certificate());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let receiver = Receiver::new();
        let serving = Server::builder()
            .tls_config(
                ServerTlsConfig::new().identity(identity.clone()).client_ca_root(root.clone()),
            )?
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME)
            .add_service(NodeServer::new(Receiving(Arc::clone(&receiver))));
        let incoming = TcpListenerStream::new(listener).map(|stream| {
            // As with a listener of tonic's own.
            stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
        });
        tokio::spawn(async move {
            if let Err(error) = serving.serve_with_incoming(incoming).await {
                eprintln!("tonic's server ended: {error}");
            }
        });
        let channel = Endpoint::from_shared(format!("https://{address}"))?
            .tls_config(ClientTlsConfig::new().ca_certificate(root).identity(identity))?
            .tcp_nodelay(true)
            .connect()
            .await?;
        let client = NodeClient::new(channel);
        let (gossip, messages) = mpsc::unbounded_channel();
        let mut gossiping = client.clone();
        tokio::spawn(async move {
            // Ends with the sender.
            if let Err(error) = gossiping.gossip(UnboundedReceiverStream::new(messages)).await {
                eprintln!("tonic's gossip call ended: {error}");
            }
        });
        Ok(Self { client, gossip, receiver })
    }
}

impl Subject for Grpc {
    fn send(self: Arc<Self>, load: Load) -> Sending {
        let mut client = self.client.clone();
        let mut payloads = BytesMut::new();
        let tells = (0..load.tells).map(move |sequence| Tell {
            target_path: target_path(0),
            manifest: MANIFEST.into(),
            payload: payload(&mut payloads, sequence, load.payload),
        });
        Box::pin(async move {
            client.tell(Ready(tells)).await?;
            Ok(())
        })
    }

    fn gossip(&self, probe: Probe) -> Result<(), Error> {
        let message = Tell {
            target_path: "/gossip".into(),
            manifest: MANIFEST.into(),
            payload: Bytes::copy_from_slice(&probe),
        };
        self.gossip.send(message).map_err(|_| "tonic's gossip call has ended".into())
    }

    fn call(&self) -> Option<Sending> {
        let mut client = self.client.clone();
        let request = Tell {
            target_path: String::new(),
            manifest: String::new(),
            payload: Bytes::from_static(&[0x5a; 64]),
        };
        Some(Box::pin(async move { Ok(client.call(request).await.map(drop)?) }))
    }

    fn receiver(&self) -> &Receiver {
        &self.receiver
    }
}
