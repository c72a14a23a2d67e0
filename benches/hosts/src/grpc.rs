//! The `grpc` group: one generated service on a node's connection, and on tonic's own transport with TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use cluster_quic::ClusterTransport;
use harness::report::{Report, Table, median};
use harness::{Options, call_rate, interleave};
use interop::{Message, TestClient, TestServer};
use kit::pki::{Ca, Leaf};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};

use crate::grpc_service::{CONNECTION_WINDOW, FRAME, Ready, STREAM_WINDOW};
use crate::network::{Network, Path};
use crate::subject::config;
use crate::wan::Link;

/// The sizes of payloads, in bytes.
const SMALL: u64 = 64;
const LARGE: u64 = 64 * 1024;

const NARROW: Link =
    Link { mbit: 20, rtt: Duration::from_millis(20), queue: Duration::from_millis(100) };

const LONG: Link =
    Link { mbit: 200, rtt: Duration::from_millis(60), queue: Duration::from_millis(100) };

#[derive(Clone, Copy)]
enum Work {
    Calls {
        callers: usize,
    },
    Download {
        size: u64,
    },
    /// A download of large messages on the `LONG` link.
    LongDownload,
    Upload {
        size: u64,
    },
    /// The median time of a small call on the `NARROW` link.
    Latency {
        uploads: usize,
    },
    /// One call after another, while so many server streams are open.
    CallsBesideStreams {
        streams: usize,
    },
}

const ROWS: [(&str, &str, Work); 11] = [
    ("call-64-callers", "calls/s", Work::Calls { callers: 64 }),
    ("call-serial", "calls/s", Work::Calls { callers: 1 }),
    ("download-64B", "messages/s", Work::Download { size: SMALL }),
    ("download-64KiB", "messages/s", Work::Download { size: LARGE }),
    ("upload-64B", "messages/s", Work::Upload { size: SMALL }),
    ("upload-64KiB", "messages/s", Work::Upload { size: LARGE }),
    ("call-beside-1000-streams", "calls/s", Work::CallsBesideStreams { streams: 1000 }),
    ("call-beside-10000-streams", "calls/s", Work::CallsBesideStreams { streams: 10_000 }),
    ("download-long-link", "messages/s", Work::LongDownload),
    ("narrow-idle", "ms", Work::Latency { uploads: 0 }),
    ("narrow-4-uploads", "ms", Work::Latency { uploads: 4 }),
];

#[derive(Clone, Copy)]
enum Subject {
    Ours,
    Tonic,
}

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let mut table = Table::new(["row", "unit", "cluster-quic", "tonic", "ratio"]);
    for (name, unit, work) in ROWS {
        if !options.selects(&format!("grpc-{name}")) {
            continue;
        }
        let (path, rounds, measure) = match work {
            Work::Latency { .. } => (Path::Wan(NARROW), 1, Duration::from_secs(4)),
            Work::LongDownload => (Path::Wan(LONG), 1, Duration::from_secs(4)),
            _ => (Path::Lan { mtu: 1500 }, 5, Duration::from_secs(1)),
        };
        let (network, measure) = (Network::new(path)?, options.time_or(measure));
        let round = |subject: &Subject| round(*subject, &network, work, measure);
        let rounds =
            interleave(name, options.rounds(rounds), &[Subject::Ours, Subject::Tonic], round)?;
        let [ours, tonic] = [0, 1].map(|n| median(rounds[n].clone()));
        table.push([
            name.into(),
            unit.into(),
            format!("{ours:.0}"),
            format!("{tonic:.0}"),
            format!("{:.2}", ours / tonic),
        ]);
    }
    report.table("gRPC", "", table);
    Ok(())
}

fn round(subject: Subject, network: &Network, work: Work, measure: Duration) -> Result<f64> {
    let (ca, server) = (Ca::new("bench"), interop::Server::default());
    let [calling, serving] = [0, 1].map(|host| network.enter(host, || harness::runtime(1)));
    let (calling, serving) = (calling?, serving?);
    let to = SocketAddr::new(network.addresses[1], 0);
    let service = TestServer::new(server.clone());
    if let Subject::Ours = subject {
        let [client, node] = [(0, &calling), (1, &serving)].map(|(host, runtime)| {
            let ip = network.addresses[host];
            let identity = ca.identity(&[&ip.to_string()]);
            network.enter(host, || {
                runtime.block_on(async {
                    anyhow::Ok(ClusterTransport::bind(config(ip)?.build()?, &identity)?)
                })
            })
        });
        let (client, node) = (client?, node?);
        cluster_quic::tonic::serve(&node, service)?;
        let channel = cluster_quic::tonic::Channel::new(&client, node.address());
        return calling.block_on(calling.spawn(drive(
            TestClient::new(channel),
            server,
            work,
            measure,
        )))?;
    }
    let Leaf { chain, key, .. } = ca.issue(&[&to.ip().to_string()], |_| {});
    let (identity, root) = (Identity::from_pem(chain, key), Certificate::from_pem(ca.pem()));
    let incoming = serving.block_on(serving.spawn(async move { TcpIncoming::bind(to) }))??;
    let endpoint = Endpoint::from_shared(format!("https://{}", incoming.local_addr()?))?
        .tls_config(ClientTlsConfig::new().ca_certificate(root.clone()).identity(identity.clone()))?
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME);
    let router = Server::builder()
        .tls_config(ServerTlsConfig::new().identity(identity).client_ca_root(root))?
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME)
        .add_service(service);
    serving.spawn(router.serve_with_incoming(incoming.with_nodelay(Some(true))));
    let driving = async move {
        drive(TestClient::new(endpoint.connect().await?), server, work, measure).await
    };
    calling.block_on(calling.spawn(driving))?
}

async fn drive<T>(
    client: TestClient<T>,
    server: interop::Server,
    work: Work,
    measure: Duration,
) -> Result<f64>
where
    T: GrpcService<
            Body,
            Future: Send,
            ResponseBody: tonic::codegen::Body<Data = Bytes> + Send + 'static,
        >,
    T: Clone + Send + Sync + 'static,
    <T::ResponseBody as tonic::codegen::Body>::Error: Into<tonic::codegen::StdError> + Send,
{
    let call = {
        let (client, request) = (client.clone(), Message::new(SMALL, &[SMALL]));
        move |_| {
            let (mut client, request) = (client.clone(), request.clone());
            async move { Ok(client.unary(request).await.map(drop)?) }
        }
    };
    call(0).await?;
    let mut endless = JoinSet::new();
    let mut upload = |size| {
        let (mut client, messages) =
            (client.clone(), Ready(std::iter::repeat(Message::new(size, &[]))));
        endless.spawn(async move { client.upload(messages).await.map(drop) });
    };
    let figure = match work {
        Work::Calls { callers } => call_rate(std::iter::repeat_n(call, callers), measure).await?,
        Work::Download { .. } | Work::LongDownload => {
            let size = if let Work::Download { size } = work { size } else { LARGE };
            let request = Message { repeats: true, ..Message::new(0, &[size]) };
            let mut messages = client.clone().download(request).await?.into_inner();
            let received = Arc::new(AtomicU64::new(0));
            let counted = Arc::clone(&received);
            endless.spawn(async move {
                while messages.message().await?.is_some() {
                    counted.fetch_add(1, Relaxed);
                }
                Ok(())
            });
            rate(&received, measure).await
        }
        Work::Upload { size } => {
            upload(size);
            rate(&server.counts().received, measure).await
        }
        Work::Latency { uploads } => {
            (0..uploads).for_each(|_| upload(LARGE));
            sleep(measure).await;
            let (mut times, begin) = (Vec::new(), Instant::now());
            while begin.elapsed() < measure {
                let sent = Instant::now();
                call(0).await?;
                times.push(sent.elapsed().as_secs_f64() * 1e3);
            }
            median(times)
        }
        Work::CallsBesideStreams { streams } => {
            for _ in 0..streams {
                let request = Message { sleep_ms: 3_600_000, ..Message::new(0, &[SMALL]) };
                let mut messages = client.clone().download(request).await?.into_inner();
                anyhow::ensure!(messages.message().await?.is_some());
                endless.spawn(async move { messages.message().await.map(drop) });
            }
            call_rate(std::iter::once(call), measure).await?
        }
    };
    match endless.try_join_next() {
        Some(end) => anyhow::bail!("a stream has ended: {end:?}"),
        None => Ok(figure),
    }
}

/// How fast `count` grows after a warm-up, per second.
async fn rate(count: &AtomicU64, measure: Duration) -> f64 {
    sleep(measure / 3).await;
    let (before, begin) = (count.load(Relaxed), Instant::now());
    sleep(measure).await;
    (count.load(Relaxed) - before) as f64 / begin.elapsed().as_secs_f64()
}
