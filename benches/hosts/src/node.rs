//! A node's process. All work runs on its one tokio worker; the main thread only reads requests.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use harness::report::median;
use harness::{Load, Subject};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::control::{AT_ONCE, Api, Calls, Flood, Kind, Request, Setup, Timing};
use crate::meter;
use crate::subject::{self, Caller, Ours, SMALL, Tcp, Tonic, Transport};

/// A request fails if it takes this much longer than planned.
const TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_PAUSE: Duration = Duration::from_millis(10);

pub(crate) fn main() -> Result<()> {
    let mut lines = std::io::stdin().lines();
    let setup: Setup = serde_json::from_str(&lines.next().context("no setup")??)?;
    subject::install_crypto()?;
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).thread_name(&setup.role).enable_all().build()?;
    let (sender, requests) = mpsc::unbounded_channel();
    let serving = match setup.subject {
        Kind::Ours | Kind::Earlier => runtime.spawn(serve::<Ours>(setup, requests)),
        Kind::Tcp => runtime.spawn(serve::<Tcp>(setup, requests)),
        Kind::Tonic => runtime.spawn(serve::<Tonic>(setup, requests)),
    };
    runtime.spawn(async {
        if let Err(error) = serving.await.unwrap_or_else(|panic| Err(panic.into())) {
            println!("{}", json!({ "Err": format!("{error:#}") }));
        }
    });
    for line in lines {
        sender.send(serde_json::from_str(&line?)?)?;
    }
    // The controlling process has gone.
    std::process::exit(1)
}

async fn serve<S: Transport>(
    setup: Setup,
    mut requests: mpsc::UnboundedReceiver<Request>,
) -> Result<()> {
    let (node, address) = S::listen(&setup)?;
    println!("{}", json!({ "Ok": address }));
    let mut peers = Vec::new();
    while let Some(request) = requests.recv().await {
        let limit = match request {
            Request::Calls(_, timing) => TIMEOUT + timing.measure,
            _ => TIMEOUT,
        };
        let response = timeout(limit, handle(&node, &mut peers, request)).await??;
        println!("{}", json!({ "Ok": response }));
    }
    Ok(())
}

async fn handle<S: Transport>(
    node: &S,
    peers: &mut Vec<S::Connection>,
    request: Request,
) -> Result<Value> {
    Ok(match request {
        Request::Connect(addresses) => {
            for address in addresses {
                peers.push(node.connect(address).await?);
            }
            Value::Null
        }
        Request::Flood { sender, load } => {
            S::start_gossip(peers, sender);
            for peer in peers.drain(..) {
                match load {
                    Flood::Tells(size) => meter::spawn(flood(peer, sender, size)),
                    Flood::TellsAtOnce(size) => {
                        for (sender, peer) in (0..).zip(S::share(peer, AT_ONCE)) {
                            meter::spawn(flood(peer, sender, size));
                        }
                    }
                    Flood::Stream => meter::spawn(S::send_stream(peer)),
                    Flood::Topic(shape) => spawn_endless(node.typed(peer, Api::Topic, shape)),
                    Flood::Feed(_) => {}
                }
            }
            Value::Null
        }
        Request::ServeTyped => json!(node.serve_typed()?),
        Request::Subscribe(shape) => {
            spawn_endless(node.typed(peers.pop().context("not connected")?, Api::Feed, shape));
            Value::Null
        }
        Request::Calls(calls, timing) => {
            let peer = peers.pop().context("not connected")?;
            json!(match calls {
                Calls::Method(shape) => node.typed(peer, Api::Method(timing), shape).await?,
                _ => measure_calls(&S::caller(peer), calls, timing).await?,
            })
        }
        Request::Snapshot => json!(meter::snapshot()?),
        Request::GossipDelays { senders, sent } => json!(meter::gossip_delays(senders, sent).await),
    })
}

async fn flood(mut to: impl Subject, sender: u8, size: usize) -> Result<()> {
    to.send_tells(Load::endless(sender, size)).await?;
    bail!("the receiver ended the flood")
}

fn spawn_endless(work: impl Future<Output = Result<f64>> + Send + 'static) {
    meter::spawn(async { work.await.map(drop) });
}

async fn measure_calls(caller: &impl Caller, calls: Calls, timing: Timing) -> Result<f64> {
    let (size, pause, tasks) = match calls {
        Calls::First(size) => return timed_call(caller, &vec![0x5a; size].into()).await,
        Calls::Idle => (SMALL, Some(IDLE_PAUSE), 1),
        Calls::Serial(size) => (size, None, 1),
        Calls::Concurrent(tasks) => (SMALL, None, tasks),
        Calls::AtOnce(size) => (size, None, AT_ONCE),
        Calls::Method(_) => bail!("a method takes no raw bytes"),
    };
    let run = |duration| async move {
        let end = Instant::now() + duration;
        let tasks: JoinSet<_> =
            (0..tasks).map(|_| call_until(caller.clone(), size, pause, end)).collect();
        tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()
    };
    run(timing.warm_up).await?;
    let start = Instant::now();
    let times = run(timing.measure).await?.concat();
    Ok(match calls {
        Calls::Concurrent(_) | Calls::AtOnce(_) => {
            times.len() as f64 / start.elapsed().as_secs_f64()
        }
        _ => median(times),
    })
}

async fn call_until(
    caller: impl Caller,
    size: usize,
    pause: Option<Duration>,
    end: Instant,
) -> Result<Vec<f64>> {
    let request = vec![0x5a; size].into();
    let mut times = Vec::new();
    while times.is_empty() || Instant::now() < end {
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        times.push(timed_call(&caller, &request).await?);
    }
    Ok(times)
}

/// In seconds.
async fn timed_call(caller: &impl Caller, request: &Bytes) -> Result<f64> {
    let start = Instant::now();
    let response = caller.request(request.clone()).await?;
    ensure!(response[..] == subject::response(request), "a call got a wrong response");
    Ok(start.elapsed().as_secs_f64())
}
