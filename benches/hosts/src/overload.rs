//! The `overload` group: goodput and latency against offered load, at a server that can run only so many calls at a time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cluster_quic::{ClusterTransport, Config, Method};
use harness::Options;
use harness::report::{Axis, Plot, Report, Series, Table, Unit, chart, percentile, write_file};
use kit::pki::{Ca, Leaf};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming};

use crate::grpc_service::{Done, Node, NodeClient, NodeServer, Tell};

const LIMIT: u32 = 32;
const SERVICE_TIME: Duration = Duration::from_millis(100);
const DEADLINE: Duration = Duration::from_secs(1);
const WARM_UP: Duration = Duration::from_secs(3);
/// As multiples of the capacity.
const LOADS: [f64; 5] = [0.5, 1.0, 2.0, 5.0, 10.0];

#[derive(Clone, Copy, PartialEq)]
enum Variant {
    Ours,
    /// Calls wait in order, as with tower's `ConcurrencyLimit`.
    TonicQueue,
    /// Calls never wait, as with tower's `LoadShed`.
    TonicShed,
}

const VARIANTS: [(Variant, &str); 3] = [
    (Variant::Ours, "cluster-quic"),
    (Variant::TonicQueue, "tonic, queue"),
    (Variant::TonicShed, "tonic, no queue"),
];

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Answered,
    /// The error says that no handler has run.
    Refused,
    Failed,
}

struct Figures {
    /// As a share of the capacity.
    goodput: f64,
    /// Of the answered calls and of the others, in seconds: p50 and p99.
    latencies: [[f64; 2]; 2],
    /// The share of the errors after which a retry is safe.
    safe: f64,
}

fn selected(options: &Options) -> impl Iterator<Item = usize> {
    [1, 20].into_iter().filter(|clients| options.selects(&format!("overload-{clients}clients")))
}

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let measure = options.time_or(Duration::from_secs(2));
    for clients in selected(options) {
        let mut table = Table::new([
            "load",
            "variant",
            "goodput, %",
            "p50 / p99, ms",
            "of errors, ms",
            "safe errors, %",
        ]);
        let mut rows = Vec::new();
        for (load, (variant, name)) in
            LOADS.into_iter().flat_map(|load| VARIANTS.map(|variant| (load, variant)))
        {
            let figures = round(variant, clients, load, measure)?;
            let [answered, failed] =
                figures.latencies.map(|[p50, p99]| format!("{:.0} / {:.0}", p50 * 1e3, p99 * 1e3));
            let [goodput, safe] =
                [figures.goodput, figures.safe].map(|share| format!("{:.0}", share * 100.0));
            table.push(
                [load.to_string(), name.into(), goodput, answered, failed, safe]
                    .map(|cell| cell.replace("NaN", "-")),
            );
            rows.push((variant, load, figures));
        }
        let title = format!("Overload by {clients} client(s)");
        let Some(section) = report.table(&title, "", table) else { continue };
        let mut plot = |file: &str, y: Axis, value: fn(&Figures) -> f64| {
            let series = VARIANTS.map(|(variant, name)| {
                let own = rows.iter().filter(|(of, ..)| *of == variant);
                Series::new(name, own.map(|(_, load, figures)| (*load, value(figures))).collect())
            });
            let x = Axis::linear("offered load, as a share of the capacity", Unit::Share);
            let svg = chart::points(&Plot::new(&title, x, y), &series);
            section.chart(&svg);
            write_file(&format!("overload-{file}-{clients}.svg"), &svg)
        };
        plot("goodput", Axis::linear("goodput", Unit::Share), |figures| figures.goodput)?;
        plot(
            "latency",
            Axis::linear("median latency of answered calls", Unit::Seconds),
            |figures| figures.latencies[0][0],
        )?;
    }
    Ok(())
}

fn round(variant: Variant, clients: usize, load: f64, measure: Duration) -> Result<Figures> {
    let runtime = || harness::runtime(1);
    let (serving, calling, ca) = (runtime()?, runtime()?, Ca::new("bench"));
    if variant == Variant::Ours {
        const WORK: Method<(), ()> = Method::new("work");
        let identity = ca.identity(&["127.0.0.1"]);
        let start = |runtime: &Runtime| {
            let _inside = runtime.enter();
            anyhow::Ok(ClusterTransport::bind(Config::builder("bench").build()?, &identity)?)
        };
        let server = start(&serving)?;
        WORK.max_concurrency(LIMIT).serve(&server, async |_, ()| {
            sleep(SERVICE_TIME).await;
            Ok(())
        })?;
        let nodes = (0..clients).map(|_| start(&calling)).collect::<Result<Vec<_>>>()?;
        return Ok(calling.block_on(offer(load, measure, |n| {
            let call = WORK.call(&nodes[n % clients], server.address(), &()).within(DEADLINE);
            async move {
                match call.await {
                    Ok(()) => Outcome::Answered,
                    Err(error) if error.is_unhandled() => Outcome::Refused,
                    Err(_) => Outcome::Failed,
                }
            }
        })));
    }
    let Leaf { chain, key, .. } = ca.issue(&["127.0.0.1"], |_| {});
    let (identity, root) = (Identity::from_pem(chain, key), Certificate::from_pem(ca.pem()));
    let tls = ServerTlsConfig::new().identity(identity.clone()).client_ca_root(root.clone());
    let address = serving.block_on(serve(tls, variant == Variant::TonicQueue))?;
    let tls = ClientTlsConfig::new().ca_certificate(root).identity(identity);
    let endpoint = Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls)?;
    let channels = (0..clients)
        .map(|_| calling.block_on(endpoint.connect()))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(calling.block_on(offer(load, measure, |n| {
        let (mut client, mut request) =
            (NodeClient::new(channels[n % clients].clone()), Request::new(Tell::default()));
        request.set_timeout(DEADLINE);
        async move {
            match tokio::time::timeout(DEADLINE, client.call(request)).await {
                Ok(Ok(_)) => Outcome::Answered,
                Ok(Err(status)) if status.code() == tonic::Code::ResourceExhausted => {
                    Outcome::Refused
                }
                _ => Outcome::Failed,
            }
        }
    })))
}

/// Starts calls at a constant rate, whatever becomes of them. Counts those that end after the warm-up, while the load lasts.
async fn offer<F>(load: f64, measure: Duration, call: impl Fn(usize) -> F) -> Figures
where
    F: Future<Output = Outcome> + Send + 'static,
{
    let (mut calls, mut ticks) = (JoinSet::new(), interval((SERVICE_TIME / LIMIT).div_f64(load)));
    let begin = Instant::now() + WARM_UP;
    let counted = begin..begin + measure;
    for n in 0.. {
        let (due, call) = (ticks.tick().await, call(n));
        if due >= counted.end {
            break;
        }
        calls.spawn(async move { (call.await, due, Instant::now()) });
    }
    let mut ended = calls.join_all().await;
    ended.retain(|(.., at)| counted.contains(at));
    let count = |wanted| ended.iter().filter(|(outcome, ..)| *outcome == wanted).count() as f64;
    let latencies = [true, false].map(|answered| {
        let of_kind =
            ended.iter().filter(|(outcome, ..)| (*outcome == Outcome::Answered) == answered);
        let took: Vec<_> = of_kind.map(|(_, due, at)| (*at - *due).as_secs_f64()).collect();
        [50.0, 99.0].map(|percent| percentile(&took, percent))
    });
    Figures {
        goodput: count(Outcome::Answered)
            / f64::from(LIMIT)
            / measure.div_duration_f64(SERVICE_TIME),
        latencies,
        safe: count(Outcome::Refused) / (count(Outcome::Refused) + count(Outcome::Failed)),
    }
}

async fn serve(tls: ServerTlsConfig, queues: bool) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let service =
        NodeServer::from_arc(Arc::new(Limited { permits: Semaphore::new(LIMIT as usize), queues }));
    let connections = tokio_stream::StreamExt::map(TcpListenerStream::new(listener), |stream| {
        stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
    });
    tokio::spawn(
        Server::builder().tls_config(tls)?.add_service(service).serve_with_incoming(connections),
    );
    Ok(address)
}

struct Limited {
    permits: Semaphore,
    queues: bool,
}

#[tonic::async_trait]
impl Node for Limited {
    async fn call(&self, request: Request<Tell>) -> Result<Response<Tell>, Status> {
        let permit = if self.queues {
            self.permits.acquire().await.ok()
        } else {
            self.permits.try_acquire().ok()
        };
        let _permit = permit.ok_or_else(|| Status::resource_exhausted(""))?;
        sleep(SERVICE_TIME).await;
        Ok(Response::new(request.into_inner()))
    }

    async fn tell(&self, _: Request<Streaming<Tell>>) -> Result<Response<Done>, Status> {
        Err(Status::unimplemented("this group has only calls"))
    }
}
