//! A node that compiles against the latest release, and the present code. It prints its address, and then one line for each
//! command on its input. It exits if anything arrives damaged, twice or out of order.

mod atomr;
mod groups;
mod grpc;
mod services;
mod typed;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{ByteStream, ClusterTransport, Config, DevCa, Peer, Received, RemoteTell};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

const DEADLINE: Duration = Duration::from_secs(60);

/// What has arrived.
#[derive(Default)]
struct Ledger {
    gossip: u32,
    tells: HashMap<String, u32>,
    calls: HashSet<u32>,
    uploads: HashSet<u32>,
}

#[derive(Default)]
struct State {
    ledger: Mutex<Ledger>,
    stalled: watch::Sender<bool>,
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    // The node would catch a handler's panic.
    std::panic::set_hook(Box::new(|panic| {
        println!("{}", panic.to_string().replace('\n', " "));
        std::process::exit(1);
    }));
    let args: Vec<_> = std::env::args().collect();
    let ca = DevCa::load(&args[1]).unwrap().unwrap();
    let identity = || ca.identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder(&args[2]).bind(([127, 0, 0, 1], 0).into());
    let config = services::configure(config, &args[3]);
    let node = ClusterTransport::bind(config.build().unwrap(), &identity()).unwrap();
    match &*args[3] {
        "cluster" => return atomr::run_cluster(&node).await,
        "daemon" => return atomr::run_daemon(&node).await,
        _ => {}
    }
    let state: &State = Box::leak(Box::default());
    serve(&node, state);
    typed::serve(&node);
    services::serve(&node);
    groups::serve(&node);
    grpc::serve(&node);
    println!("{}", node.address());

    let mut lines = std::io::stdin().lines().map(Result::unwrap);
    let peer = node.peer(&lines.next().unwrap().parse().unwrap()).unwrap();
    println!("ok");
    for line in lines {
        if let Some(figure) = report(&line, &peer, &state.ledger.lock().unwrap()) {
            println!("{figure}");
            continue;
        }
        let (command, count) = line.split_once(' ').unwrap_or((&line, "0"));
        let count: u32 = count.parse().unwrap();
        match command {
            "dial" => peer.connect().await.unwrap(),
            "flush" => peer.flush().await.unwrap(),
            "renew" => node.renew(&identity()).unwrap(),
            "stall" | "resume" => _ = state.stalled.send_replace(command == "stall"),
            "gossip" => (0..count).for_each(|n| peer.send_gossip(&n).unwrap()),
            "tell" => tell(&peer, count, 1, false).await,
            "tell-and-break" => tell(&peer, count, 8, true).await,
            "call" => concurrently(count, |n| call(peer.clone(), n, n as usize)).await,
            "call-large" => concurrently(count, |n| call(peer.clone(), n, 4 << 20)).await,
            "call-nested" => assert_eq!(nest(peer.clone(), count as u8).await, count as u8),
            "raw-values" => send_raw_values(&peer).await,
            "stream" => concurrently(count, |n| stream(peer.clone(), n)).await,
            "upload" => upload(&peer, count).await,
            "typed" => typed::send(&node, peer.address(), count).await,
            "context" | "typed-streams" | "large-packets" => {
                services::run(command, &node, &peer, count).await
            }
            "batches" | "group" | "node-context" => groups::run(command, &node, &peer).await,
            "grpc" => grpc::run(&node, &peer).await,
            "shutdown" => assert!(node.shutdown(DEADLINE).await.is_clean()),
            _ => panic!("unknown command {command}"),
        }
        println!("ok");
    }
}

fn report(query: &str, peer: &Peer, ledger: &Ledger) -> Option<String> {
    Some(match query {
        "gossip?" => ledger.gossip.to_string(),
        "tells?" => ledger.tells.values().sum::<u32>().to_string(),
        "calls?" => ledger.calls.len().to_string(),
        "uploads?" => ledger.uploads.len().to_string(),
        "resent?" => (peer.stats().tells().resent_frames > 0).to_string(),
        "certificate?" => format!("{:?}", peer.connection().map(|info| info.certificates)),
        "typed?" => typed::report(),
        "carrier?" => format!("{:?}", peer.stats().link.unwrap().carrier),
        _ => return None,
    })
}

fn serve(node: &ClusterTransport, state: &'static State) {
    let ledger = || state.ledger.lock().unwrap();
    let (inbox, mut gossip) = mpsc::unbounded_channel::<u32>();
    node.on_gossip(inbox).unwrap();
    tokio::spawn(async move {
        while let Some(n) = gossip.recv().await {
            assert_eq!(n, ledger().gossip);
            ledger().gossip += 1;
        }
    });
    let on_tell = move |tell: Received| async move {
        state.stalled.subscribe().wait_for(|stalled| !stalled).await.unwrap();
        if tell.manifest() == "value" {
            assert!(tell.decode::<Vec<u8>>().unwrap().iter().all(|byte| *byte == 1));
            return;
        }
        if tell.manifest() == "break" {
            tell.peer().disconnect();
        }
        let mut ledger = ledger();
        let next = ledger.tells.entry(tell.target_path().into()).or_default();
        assert_eq!(number(tell.payload()), *next, "{}", tell.target_path());
        *next += 1;
    };
    node.on_tell(on_tell).unwrap();
    let on_nest = async |peer, depth: Bytes| Ok::<_, String>([nest(peer, depth[0]).await]);
    node.on_call_bytes("nest", on_nest).unwrap();
    node.on_call("len", async |_, data: Vec<u8>| data.len()).unwrap();
    let echo = move |_, request: bytes::Bytes| async move {
        assert!(ledger().calls.insert(number(&request)));
        Ok::<_, String>(request)
    };
    node.on_call_bytes("echo", echo).unwrap();
    let copy = |stream: ByteStream| async move {
        let (mut reader, mut writer) = stream.into_split();
        tokio::io::copy(&mut reader, &mut writer).await.unwrap();
        writer.shutdown().await
    };
    node.on_stream("copy", copy).unwrap();
    let disk = Arc::new(tokio::sync::Mutex::new(()));
    let store = move |mut stream: ByteStream| {
        let disk = Arc::clone(&disk);
        async move {
            let mut bytes = Vec::new();
            stream.read_to_end(&mut bytes).await.unwrap();
            drop(stream);
            let _turn = disk.lock().await;
            sleep(Duration::from_millis(20)).await;
            assert!(ledger().uploads.insert(number(&bytes)));
        }
    };
    node.on_stream("store", store).unwrap();
}

/// A number, and about `len` bytes that depend on it. Their period is prime, so that swapped chunks show.
fn payload(n: u32, len: usize) -> Vec<u8> {
    let period: Vec<_> = (0..251).map(|i| (n + i) as u8).collect();
    [&n.to_be_bytes()[..], &period.repeat(len / 251)].concat()
}

fn number(bytes: &[u8]) -> u32 {
    let n = u32::from_be_bytes(*bytes.first_chunk().unwrap());
    assert!(bytes == payload(n, bytes.len() - 4), "payload {n} is damaged");
    n
}

/// With `breaks`, the receiver and the sender take turns to close the connection under the tells.
async fn tell(peer: &Peer, count: u32, paths: u32, breaks: bool) {
    // With breaks, a further command continues the numbers of the last one.
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let first =
        if breaks { NEXT.fetch_add(count, std::sync::atomic::Ordering::Relaxed) } else { 0 };
    for n in first..first + count {
        let manifest = if breaks && n % 4000 == 1000 { "break" } else { "" };
        let tell = RemoteTell::new(format!("/{}", n % paths), manifest, payload(n / paths, 1024));
        peer.tell_when_ready(tell).await.unwrap();
        if breaks && n % 4000 == 3000 {
            peer.disconnect();
            peer.flush().await.unwrap();
        }
    }
}

async fn call(peer: Peer, n: u32, len: usize) {
    let request = payload(n, len);
    assert!(peer.call_bytes("echo", &request).within(DEADLINE).await.unwrap() == request);
}

async fn nest(peer: Peer, depth: u8) -> u8 {
    let Some(rest) = depth.checked_sub(1) else { return 0 };
    peer.call_bytes("nest", [rest]).within(DEADLINE).await.unwrap()[0] + 1
}

async fn send_raw_values(peer: &Peer) {
    for data in (0..600).map(|len| vec![1_u8; len]) {
        assert_eq!(peer.call::<usize>("len", &data).within(DEADLINE).await, Ok(data.len()));
        peer.tell(RemoteTell::typed("/value", "value", &data).unwrap()).unwrap();
    }
    peer.flush().await.unwrap();
}

async fn stream(peer: Peer, n: u32) {
    let (mut reader, mut writer) = peer.open_stream("copy").await.unwrap().into_split();
    let (sent, mut received) = (payload(n, 2 << 20), Vec::new());
    let write = async {
        writer.write_all(&sent).await?;
        writer.shutdown().await
    };
    tokio::try_join!(write, reader.read_to_end(&mut received)).unwrap();
    assert!(received == sent);
}

async fn upload(peer: &Peer, count: u32) {
    for n in 0..count {
        let mut stream = peer.open_stream("store").await.unwrap();
        stream.write_all(&payload(n, 1024)).await.unwrap();
        stream.shutdown().await.unwrap();
    }
}

async fn concurrently<F: Future<Output = ()> + Send + 'static>(count: u32, job: impl Fn(u32) -> F) {
    (0..count).map(job).collect::<JoinSet<_>>().join_all().await;
}
