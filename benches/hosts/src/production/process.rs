//! A client or a server of the `production` group. It reads a [`Setup`] and then [`Work`], as lines of JSON.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster_quic::group::Group;
use cluster_quic::handles::Intercepted;
use cluster_quic::{
    Address, CallContext, ClusterTransport, Config, Identity, Method, Runtime, Topic, Upload,
    WeakTransport,
};
use harness::call_rate;
use interop::{Message, TestClient, TestServer};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;
use tokio::sync::watch;
use tonic::metadata::MetadataValue;
use tonic::service::InterceptorLayer;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Server, ServerTlsConfig};
use tower::util::MapFutureLayer;

use crate::control::Credentials;

const PAYLOAD_BYTES: usize = 100;
const CALLERS: usize = 64;
const VALUES: [(&str, &str); 2] = [("request", "0af7651916cd43dd"), ("tenant", "example")];

const ECHO: Method<ByteBuf, ByteBuf> = Method::new("echo");
const NOTE: Topic<ByteBuf> = Topic::new("note");
/// Returns the number of items.
const STORE: Upload<(), ByteBuf, u64> = Upload::new("store");

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Equipment {
    Bare,
    Interceptors,
    Context,
    Isolated,
    /// Those three, `total_memory`, and reports of the metrics.
    Everything,
    Tonic,
    /// With an interceptor and metrics on both sides, and two values of metadata.
    TonicEquipped,
}

impl Equipment {
    pub(super) fn is_tonic(self) -> bool {
        matches!(self, Self::Tonic | Self::TonicEquipped)
    }

    fn has(self, part: Self) -> bool {
        self == part || self == Self::Everything
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) equipment: Equipment,
    pub(super) ip: IpAddr,
    pub(super) credentials: Credentials,
    /// `None` for the server itself.
    pub(super) server: Option<SocketAddr>,
}

/// Runs for so long, and returns the messages per second.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Work {
    Calls(Duration),
    Topic(Duration),
    Upload(Duration),
    /// One idempotent call to a group, which gains the client itself as a second member once the server has the call.
    GroupCall,
}

#[derive(Clone)]
enum Client {
    Ours { node: ClusterTransport, sender: WeakTransport, to: Address },
    Tonic { channel: Channel, is_equipped: bool },
}

pub(crate) fn main() -> Result<()> {
    let mut lines = std::io::stdin().lines();
    let setup: Setup = serde_json::from_str(&lines.next().context("no setup")??)?;
    crate::subject::install_crypto()?;
    metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder()?;
    let role = if setup.server.is_some() { "sender" } else { "receiver" };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).thread_name(role).enable_all().build()?;
    let _entered = runtime.enter();
    let start = if setup.equipment.is_tonic() { start_tonic } else { start_ours };
    let (address, client) = start(setup)?;
    println!("{}", json!({ "Ok": address }));
    for line in lines {
        let work = client.clone().run(serde_json::from_str(&line?)?);
        println!(
            "{}",
            json!(runtime.block_on(runtime.spawn(work))?.map_err(|error| error.to_string()))
        );
    }
    // The controlling process has gone.
    std::process::exit(1)
}

fn start_ours(Setup { equipment, ip, credentials, server }: Setup) -> Result<(SocketAddr, Client)> {
    let mut config = Config::builder("bench").bind((ip, 0).into());
    if equipment.has(Equipment::Isolated) {
        config = config.runtime(Runtime::Isolated);
    }
    if equipment == Equipment::Everything {
        config = config.total_memory(1 << 30);
    }
    let Credentials { chain, key, ca } = credentials;
    let identity = Identity::from_pem(chain.as_bytes(), key.as_bytes(), ca.as_bytes())?;
    let node = ClusterTransport::bind(config.build()?, &identity)?;
    if equipment.has(Equipment::Interceptors) {
        node.intercept_incoming(Intercepted::proceed)?;
        node.intercept_outgoing(Intercepted::proceed)?;
    }
    if equipment == Equipment::Everything {
        let reporter = cluster_quic::metrics::Reporter::new(&node, Default::default());
        tokio::spawn(reporter.publish_every(Duration::from_millis(500)));
    }
    let mut context = CallContext::new();
    if equipment.has(Equipment::Context) {
        context = VALUES
            .into_iter()
            .try_fold(context, |context, (name, value)| context.with(name, value))?;
    }
    ECHO.serve(&node, async |_, bytes| Ok(bytes))?;
    NOTE.serve(&node, async |_, _| {})?;
    STORE.serve(&node, async |_, (), mut items| {
        let mut count = 0;
        while items.recv().await.transpose()?.is_some() {
            count += 1;
        }
        Ok(count)
    })?;
    let own = SocketAddr::new(ip, node.address().port());
    let to = Address::of_system("bench", &server.unwrap_or(own).to_string())?;
    Ok((own, Client::Ours { sender: node.with_context(&context), node, to }))
}

fn start_tonic(
    Setup { equipment, ip, credentials, server }: Setup,
) -> Result<(SocketAddr, Client)> {
    let identity = tonic::transport::Identity::from_pem(credentials.chain, credentials.key);
    let root = Certificate::from_pem(credentials.ca);
    let incoming = TcpIncoming::bind((ip, 0).into())?.with_nodelay(Some(true));
    let own = incoming.local_addr()?;
    let channel = Endpoint::from_shared(format!("https://{}", server.unwrap_or(own)))?
        .tls_config(ClientTlsConfig::new().ca_certificate(root.clone()).identity(identity.clone()))?
        .connect_lazy();
    let mut builder = Server::builder()
        .tls_config(ServerTlsConfig::new().identity(identity).client_ca_root(root))?;
    let service = TestServer::new(interop::Server::default());
    let is_equipped = equipment == Equipment::TonicEquipped;
    if is_equipped {
        let mut builder =
            builder.layer(MapFutureLayer::new(measured)).layer(InterceptorLayer::new(Ok));
        tokio::spawn(builder.add_service(service).serve_with_incoming(incoming));
    } else {
        tokio::spawn(builder.add_service(service).serve_with_incoming(incoming));
    }
    Ok((own, Client::Tonic { channel, is_equipped }))
}

/// Counts an RPC and its duration, as a node does.
async fn measured<F: Future>(rpc: F) -> F::Output {
    let begin = Instant::now();
    metrics::counter!("calls_total", "method" => "unary").increment(1);
    let result = rpc.await;
    metrics::histogram!("duration_seconds", "method" => "unary").record(begin.elapsed());
    result
}

fn add_metadata(mut request: tonic::Request<()>) -> tonic::Result<tonic::Request<()>> {
    for (name, value) in VALUES {
        request.metadata_mut().insert(name, MetadataValue::from_static(value));
    }
    Ok(request)
}

impl Client {
    async fn run(self, work: Work) -> Result<f64> {
        let payload = ByteBuf::from(vec![7; PAYLOAD_BYTES]);
        let (node, sender, to) = match (self, work) {
            (Self::Ours { node, sender, to }, _) => (node, sender, to),
            (Self::Tonic { channel, is_equipped }, Work::Calls(time)) => {
                return tonic_calls(channel, is_equipped, time).await;
            }
            (Self::Tonic { .. }, _) => anyhow::bail!("tonic only makes calls"),
        };
        if !matches!(work, Work::GroupCall) {
            ECHO.call(&sender, &to, &payload).await?;
        }
        let (begin, mut sent) = (Instant::now(), 0);
        let goes_on = |sent: u64, time| !sent.is_multiple_of(1024) || begin.elapsed() < time;
        match work {
            Work::Calls(time) => {
                let call = move |_| {
                    let call = ECHO.call(&sender, &to, &payload);
                    async { Ok(call.await.map(drop)?) }
                };
                return call_rate(std::iter::repeat_n(call, CALLERS), time).await;
            }
            Work::Topic(time) => {
                while goes_on(sent, time) {
                    NOTE.tell_when_ready(&sender, &to, &payload).await?;
                    sent += 1;
                }
                node.flush(&to).await?;
            }
            Work::Upload(time) => {
                let mut upload = STORE.open(&sender, &to, &()).await?;
                while goes_on(sent, time) {
                    upload.send(&payload).await?;
                    sent += 1;
                }
                anyhow::ensure!(upload.finish().await? == sent, "items are missing");
            }
            Work::GroupCall => {
                let (members, watched) = watch::channel(vec![to]);
                let group = Group::watch(&node, watched, Vec::clone);
                let join = async { members.send_modify(|all| all.push(node.address().clone())) };
                tokio::join!(biased; group.any(ECHO.idempotent(), &payload), join).0?;
                sent += 1;
            }
        }
        Ok(sent as f64 / begin.elapsed().as_secs_f64())
    }
}

async fn tonic_calls(channel: Channel, is_equipped: bool, time: Duration) -> Result<f64> {
    let message = Message::new(PAYLOAD_BYTES as u64, &[PAYLOAD_BYTES as u64]);
    let call = move |_| {
        let (channel, message) = (channel.clone(), message.clone());
        async move {
            if is_equipped {
                measured(TestClient::with_interceptor(channel, add_metadata).unary(message))
                    .await?;
            } else {
                TestClient::new(channel).unary(message).await?;
            }
            Ok(())
        }
    };
    call(0).await?;
    call_rate(std::iter::repeat_n(call, CALLERS), time).await
}
