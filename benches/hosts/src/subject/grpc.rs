//! tonic, [tuned](crate::grpc_service) for throughput. Tells and the chunks of a byte stream are messages of a client-streaming call.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use bytes::{Bytes, BytesMut};
use harness::{Load, MANIFEST, Sending, Subject};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
};
use tonic::{Request, Response, Status, Streaming};

use super::{CHUNK, Caller, TARGET_PATH, Transport, response, tcp, typed};
use crate::control::{Api, Setup, Shape};
use crate::grpc_service::{
    CONNECTION_WINDOW, Done, FRAME, Node, NodeClient, NodeServer, Ready, STREAM_WINDOW, Tell,
    payload,
};
use crate::meter;

pub(crate) struct Tonic(ClientTlsConfig);

impl Transport for Tonic {
    type Connection = Connection;

    fn listen(setup: &Setup) -> Result<(Self, SocketAddr)> {
        let identity = Identity::from_pem(&setup.credentials.chain, &setup.credentials.key);
        let root = Certificate::from_pem(&setup.credentials.ca);
        let listener = tcp::listener(setup)?;
        let address = listener.local_addr()?;
        let tls = ServerTlsConfig::new().identity(identity.clone()).client_ca_root(root.clone());
        let serving = Server::builder()
            .tls_config(tls)?
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME)
            .add_service(NodeServer::new(Service))
            .add_service(typed::grpc::server())
            .serve_with_incoming(TcpListenerStream::new(listener));
        meter::spawn(async { Ok(serving.await?) });
        Ok((Self(ClientTlsConfig::new().ca_certificate(root).identity(identity)), address))
    }

    async fn connect(&self, to: SocketAddr) -> Result<Self::Connection> {
        let endpoint =
            Endpoint::from_shared(format!("https://{to}"))?.tls_config(self.0.clone())?;
        let endpoint = endpoint
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME);
        Ok(Connection(endpoint.connect().await?))
    }

    fn share(to: Self::Connection, tasks: usize) -> Vec<Self::Connection> {
        vec![to; tasks]
    }

    async fn send_stream(Connection(to): Connection) -> Result<()> {
        NodeClient::new(to)
            .tell(Ready(std::iter::repeat(untargeted(vec![0x5a; CHUNK].into()))))
            .await?;
        bail!("the server ended the call")
    }

    fn caller(Connection(to): Connection) -> impl Caller {
        NodeClient::new(to)
    }

    fn typed(
        &self,
        Connection(to): Connection,
        api: Api,
        shape: Shape,
    ) -> impl Future<Output = Result<f64>> + 'static {
        typed::grpc::run(to, api, shape)
    }
}

#[derive(Clone)]
pub(crate) struct Connection(Channel);

impl Subject for Connection {
    fn send_tells(&mut self, load: Load) -> Sending<'_> {
        Box::pin(async move {
            let mut payloads = BytesMut::new();
            let tells = load.stamps().map(move |stamp| Tell {
                target_path: TARGET_PATH.into(),
                manifest: MANIFEST.into(),
                payload: payload(&mut payloads, stamp, load.payload),
            });
            NodeClient::new(self.0.clone()).tell(Ready(tells)).await?;
            Ok(())
        })
    }
}

impl Caller for NodeClient<Channel> {
    async fn request(&self, request: Bytes) -> Result<Bytes> {
        Ok(self.clone().call(untargeted(request)).await?.into_inner().payload)
    }
}

struct Service;

#[tonic::async_trait]
impl Node for Service {
    async fn tell(&self, tells: Request<Streaming<Tell>>) -> Result<Response<Done>, Status> {
        let mut tells = tells.into_inner();
        while let Some(tell) = tells.message().await? {
            match tell.target_path.as_str() {
                "" => meter::record_stream(tell.payload.len()),
                _ => meter::record_tell(&tell.payload),
            }
        }
        Ok(Response::new(Done {}))
    }

    async fn call(&self, request: Request<Tell>) -> Result<Response<Tell>, Status> {
        let response = response(&request.get_ref().payload);
        Ok(Response::new(untargeted(Bytes::copy_from_slice(&response))))
    }
}

fn untargeted(payload: Bytes) -> Tell {
    Tell { payload, ..Tell::default() }
}
