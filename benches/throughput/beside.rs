//! Gossip and calls beside full tell lanes, and beside everything that a connection carries at once.
//!
//! | case | what goes on meanwhile |
//! |---|---|
//! | `beside/tells` | 16 tasks that send tells of 1 KiB as fast as their lanes take them |
//! | `beside/everything` | the same; 255 calls of 64 bytes at a time; four streams at full speed, and one whose reader stands still |
//! | `quinn/beside/streams` | calls over bare quinn, beside 16 streams of it at full speed |
//!
//! Gossip is a number every 5 ms. Calls of 64 bytes are made one after the other, every 5 ms too. The figures are the
//! 99th percentiles over all rounds, which alternate between the cases.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_quic::{
    Address, ByteStream, ClusterTransport, DevCa, Peer, RemoteTellRef, gossip_inbox,
};
use quinn::VarInt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use crate::measure::{SET_UP, within};
use crate::options::Options;
use crate::report::{Figure, Report, percentile, progress};
use crate::{Error, calls, ours};

const CASES: [&str; 2] = ["beside/tells", "beside/everything"];
const EVERY: Duration = Duration::from_millis(5);
const QUESTION: [u8; 64] = [0x5a; 64];

/// How long to wait until the connection has reached its speed.
const START: Duration = Duration::from_millis(500);

/// How long gossip that has not come yet is waited for.
const LATE: Duration = Duration::from_secs(2);

/// Two nodes, of which the first sends to the second.
struct Pair {
    peer: Peer,
    /// How long each gossip message took, in milliseconds.
    delays: mpsc::UnboundedReceiver<f64>,
    epoch: Instant,
    _nodes: [ClusterTransport; 2],
}

async fn pair(ca: &DevCa) -> Result<Pair, Error> {
    let identity = ours::identity(ca)?;
    let node = || ClusterTransport::bind(ours::config()?, &identity).map_err(Error::from);
    let (a, b) = (node()?, node()?);
    let epoch = Instant::now();
    let (inbox, mut gossip) = gossip_inbox::<u64>(1024);
    b.start(inbox, std::sync::Arc::new(|_: &Address, _: RemoteTellRef<'_>| {}))?;
    let (took, delays) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(sent) = gossip.recv().await {
            let _ = took.send((epoch.elapsed().as_nanos() as f64 - sent.message as f64) / 1e6);
        }
    });
    b.on_call_bytes("echo", |_: Peer, question: Bytes| async move { Ok::<_, String>(question) })?;
    let read = |mut stream: ByteStream| async move {
        let mut buf = vec![0; 64 * 1024];
        while stream.read(&mut buf).await? > 0 {}
        Ok::<_, std::io::Error>(())
    };
    b.on_stream("read", read)?;
    let stalled = |stream: ByteStream| async move {
        std::future::pending::<()>().await;
        drop(stream);
    };
    b.on_stream("stalled", stalled)?;
    let peer = a.peer(b.address())?;
    within(SET_UP, "an association", peer.connect()).await??;
    Ok(Pair { peer, delays, epoch, _nodes: [a, b] })
}

/// Starts the traffic that gossip and calls are measured beside. It goes on until the result is dropped.
async fn load(peer: &Peer, everything: bool) -> Result<JoinSet<()>, Error> {
    let mut tasks = JoinSet::new();
    for target in 0..16 {
        let (peer, target_path) = (peer.clone(), format!("/user/target-{target}"));
        tasks.spawn(async move {
            let tell = RemoteTellRef {
                target_path: &target_path,
                manifest: "bench",
                payload: &[0x5a; 1024],
                sender_path: None,
            };
            while peer.tell_when_ready(tell).await.is_ok() {}
        });
    }
    if everything {
        for _ in 0..255 {
            let peer = peer.clone();
            tasks.spawn(async move { while peer.call_bytes("echo", QUESTION).await.is_ok() {} });
        }
        for name in ["read", "read", "read", "read", "stalled"] {
            let mut stream = peer.open_stream(name).await?;
            tasks.spawn(async move { while stream.write_all(&[0x5a; 64 * 1024]).await.is_ok() {} });
        }
    }
    sleep(START).await;
    Ok(tasks)
}

/// How long gossip and calls took during one round.
async fn round(pair: &mut Pair, time: Duration) -> Result<[Vec<f64>; 2], Error> {
    let (mut gossip, mut calls) = (Vec::new(), Vec::new());
    let count = (time.as_secs_f64() / EVERY.as_secs_f64()) as usize;
    let (peer, epoch) = (pair.peer.clone(), pair.epoch);
    let calling = tokio::spawn(async move {
        let mut tick = interval(EVERY);
        for _ in 0..count {
            tick.tick().await;
            let begun = Instant::now();
            peer.call_bytes("echo", QUESTION).await?;
            calls.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        Ok::<_, Error>(calls)
    });
    let mut tick = interval(EVERY);
    for _ in 0..count {
        tick.tick().await;
        let now = epoch.elapsed().as_nanos() as u64;
        pair.peer.send_gossip(&now).map_err(|error| error.to_string())?;
    }
    while gossip.len() < count {
        let took = timeout(LATE, pair.delays.recv()).await;
        gossip.push(took.map_err(|_| "gossip did not arrive")?.ok_or("the node ended")?);
    }
    Ok([gossip, calling.await??])
}

/// How long calls over bare quinn take beside 16 streams at full speed.
async fn bare_round(ca: &DevCa, time: Duration) -> Result<Vec<f64>, Error> {
    let (caller, ends) = calls::quinn(ca).await?;
    let [(_, here), (_, there)] = &ends;
    let (here, there) = (here.clone(), there.clone());
    there.set_max_concurrent_uni_streams(VarInt::from_u32(16));
    let mut load = JoinSet::new();
    load.spawn(async move {
        while let Ok(mut stream) = there.accept_uni().await {
            tokio::spawn(async move { calls::read_all(&mut stream).await });
        }
    });
    for _ in 0..16 {
        let mut stream = here.open_uni().await?;
        load.spawn(async move { while stream.write_all(&[0x5a; 64 * 1024]).await.is_ok() {} });
    }
    sleep(START).await;
    let (mut calls, mut tick) = (Vec::new(), interval(EVERY));
    for _ in 0..(time.as_secs_f64() / EVERY.as_secs_f64()) as usize {
        tick.tick().await;
        let begun = Instant::now();
        caller.call().await?;
        calls.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    Ok(calls)
}

pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Error> {
    if !CASES.iter().any(|case| options.names.select(case)) {
        return Ok(());
    }
    let ca = DevCa::new("throughput")?;
    let mut delays: [[Vec<f64>; 2]; 2] = Default::default();
    let mut bare = Vec::new();
    for n in 1..=options.rounds {
        progress(&format!("quinn/beside/streams: round {n} of {}", options.rounds));
        bare.extend(bare_round(&ca, options.round).await?);
        for (case, delays) in CASES.iter().zip(&mut delays) {
            progress(&format!("{case}: round {n} of {}", options.rounds));
            let mut pair = pair(&ca).await?;
            let load = load(&pair.peer, *case == CASES[1]).await?;
            let both = round(&mut pair, options.round).await?;
            drop(load);
            delays.iter_mut().zip(both).for_each(|(all, more)| all.extend(more));
        }
    }
    progress("");
    let mut figures = Vec::new();
    for (case, delays) in CASES.into_iter().zip(delays) {
        let [gossip, call] = delays.map(|delays| percentile(&delays, 99.0));
        figures.push(Figure::new(case, "gossip p99", "ms", gossip));
        figures.push(Figure::new(case, "call p99", "ms", call));
    }
    let call = percentile(&bare, 99.0);
    figures.push(Figure::new("quinn/beside/streams", "call p99", "ms", call));
    report.add_table("gossip and calls beside others", figures);
    Ok(())
}
