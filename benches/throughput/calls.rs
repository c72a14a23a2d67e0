//! Calls and byte streams, beside bidirectional streams of bare quinn that do the same.
//!
//! | case | what |
//! |---|---|
//! | `call/idle` | a call of 64 bytes at a time on an idle association, until the answer is there |
//! | `call/64-callers` | 64 tasks, each with one call of 64 bytes after the other |
//! | `stream/bulk` | 1 GB in one stream (100 MB if quick), until the other side has read all of it; and the memory that it takes |
//!
//! `quinn/...` is bare quinn. The rounds of the two are interleaved, and a ratio is the median of the rounds' ratios.

use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_quic::{ByteStream, ClusterTransport, DevCa, Peer};
use kit::process;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use crate::bare::{self, Ends};
use crate::measure::{SET_UP, within};
use crate::options::Options;
use crate::report::{Figure, Report, median, progress};
use crate::{Error, ours};

const CASES: [&str; 3] = ["idle", "64-callers", "bulk"];
const CALLERS: usize = 64;
const QUESTION: [u8; 64] = [0x5a; 64];
const PIECE: usize = 64 * 1024;

/// Between two calls on an idle association.
const PAUSE: Duration = Duration::from_millis(10);

/// Asks questions and sends bytes, over either transport.
#[derive(Clone)]
pub(crate) enum Caller {
    Ours(Peer),
    Quinn(Connection),
}

impl Caller {
    pub(crate) async fn call(&self) -> Result<(), Error> {
        let answer = match self {
            Self::Ours(peer) => peer.call_bytes("echo", QUESTION).await?,
            Self::Quinn(connection) => {
                let (mut to, mut from) = connection.open_bi().await?;
                to.write_chunk(Bytes::from_static(&QUESTION)).await?;
                to.finish()?;
                from.read_to_end(PIECE).await?.into()
            }
        };
        if answer[..] == QUESTION { Ok(()) } else { Err("another answer".into()) }
    }

    /// Sends `bytes` bytes, and waits until the other side says that it has read them.
    async fn send(&self, bytes: usize) -> Result<(), Error> {
        let piece = vec![0x5a; PIECE];
        let pieces = bytes / PIECE;
        match self {
            Self::Ours(peer) => {
                let mut stream = peer.open_stream("bulk").await?;
                for _ in 0..pieces {
                    stream.write_all(&piece).await?;
                }
                stream.shutdown().await?;
                stream.read_u8().await?;
            }
            Self::Quinn(connection) => {
                let (mut to, mut from) = connection.open_bi().await?;
                for _ in 0..pieces {
                    to.write_all(&piece).await?;
                }
                to.finish()?;
                from.read_u8().await?;
            }
        }
        Ok(())
    }
}

pub(crate) async fn read_all(stream: &mut (impl AsyncReadExt + Unpin)) -> std::io::Result<()> {
    let mut buf = vec![0; PIECE];
    while stream.read(&mut buf).await? > 0 {}
    Ok(())
}

async fn ours(ca: &DevCa) -> Result<(Caller, [ClusterTransport; 2]), Error> {
    let identity = ours::identity(ca)?;
    let node = || ClusterTransport::bind(ours::config()?, &identity).map_err(Error::from);
    let (a, b) = (node()?, node()?);
    b.on_call_bytes("echo", |_: Peer, question: Bytes| async move { Ok::<_, String>(question) })?;
    let take = |mut stream: ByteStream| async move {
        read_all(&mut stream).await?;
        stream.write_u8(1).await?;
        stream.shutdown().await
    };
    b.on_stream("bulk", take)?;
    let peer = a.peer(b.address())?;
    within(SET_UP, "an association", peer.connect()).await??;
    Ok((Caller::Ours(peer), [a, b]))
}

pub(crate) async fn quinn(ca: &DevCa) -> Result<(Caller, Ends), Error> {
    let ends = bare::connect(ca).await?;
    let (here, there) = (ends[0].1.clone(), ends[1].1.clone());
    there.set_max_concurrent_bi_streams(VarInt::from_u32(300));
    tokio::spawn(async move {
        while let Ok((to, from)) = there.accept_bi().await {
            tokio::spawn(answer(to, from));
        }
    });
    Ok((Caller::Quinn(here), ends))
}

/// Answers a short question with itself, and anything longer with a byte.
async fn answer(mut to: SendStream, mut from: RecvStream) -> Result<(), Error> {
    let mut question = vec![0; 2 * QUESTION.len()];
    let mut len = 0;
    while len < question.len() {
        match from.read(&mut question[len..]).await? {
            Some(more) => len += more,
            None => {
                question.truncate(len);
                to.write_chunk(question.into()).await?;
                return Ok(to.finish()?);
            }
        }
    }
    read_all(&mut from).await?;
    to.write_u8(1).await?;
    Ok(to.finish()?)
}

/// Microseconds per call, calls per second, or megabytes per second.
async fn round(case: &str, caller: &Caller, options: &Options) -> Result<f64, Error> {
    match case {
        "idle" => {
            let mut times = Vec::new();
            for _ in 0..if options.quick { 20 } else { 100 } {
                sleep(PAUSE).await;
                let begun = Instant::now();
                caller.call().await?;
                times.push(begun.elapsed().as_secs_f64() * 1e6);
            }
            Ok(median(times))
        }
        "64-callers" => {
            let begun = Instant::now();
            let end = begun + options.round;
            let mut callers = JoinSet::new();
            for _ in 0..CALLERS {
                let caller = caller.clone();
                callers.spawn(async move {
                    let mut calls = 0;
                    while Instant::now() < end {
                        caller.call().await?;
                        calls += 1;
                    }
                    Ok::<u32, Error>(calls)
                });
            }
            let mut calls = 0;
            while let Some(made) = callers.join_next().await {
                calls += made??;
            }
            Ok(f64::from(calls) / begun.elapsed().as_secs_f64())
        }
        _ => {
            let bytes = if options.quick { 100_000_000 } else { 1_000_000_000 };
            let begun = Instant::now();
            caller.send(bytes).await?;
            Ok(bytes as f64 / begun.elapsed().as_secs_f64() / 1e6)
        }
    }
}

pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Error> {
    let ca = DevCa::new("throughput")?;
    let ((ours, _nodes), (quinn, _ends)) = (ours(&ca).await?, quinn(&ca).await?);
    let mut figures = Vec::new();
    for case in CASES.into_iter().filter(|case| options.names.select(case)) {
        let (mut own, mut base, mut more) = (Vec::new(), Vec::new(), 0);
        for n in 0..=options.rounds {
            progress(&format!("calls: {case}, round {n} of {}", options.rounds));
            let limit = Duration::from_secs(120);
            let own_round = within(limit, case, round(case, &ours, options));
            // Reading the memory takes time, which would count in short calls.
            let (rate, memory) =
                if case == "bulk" { with_memory(own_round).await } else { (own_round.await, 0) };
            let pair = [rate??, within(limit, case, round(case, &quinn, options)).await??];
            // The first round warms up.
            if n > 0 {
                own.push(pair[0]);
                base.push(pair[1]);
                more = more.max(memory);
            }
        }
        let ratio = median(own.iter().zip(&base).map(|(own, base)| own / base).collect());
        let (own, base) = (median(own), median(base));
        let (name, metric, unit) = match case {
            "idle" => ("call/idle", "round trip", "us"),
            "64-callers" => ("call/64-callers", "rate", "calls/s"),
            _ => ("stream/bulk", "rate", "MB/s"),
        };
        let against = format!("quinn/{}", name);
        figures.push(Figure::new(&against, metric, unit, base));
        figures.push(Figure::new(name, metric, unit, own).against(&against, ratio));
        if case == "bulk" {
            let more = more as f64 / 1e6;
            figures.push(Figure::new(name, "memory in use beyond that before", "MB", more));
        }
    }
    progress("");
    if !figures.is_empty() {
        report.add_table("calls and streams", figures);
    }
    Ok(())
}

/// Also returns how much more memory the process used meanwhile than before, in bytes.
async fn with_memory<T>(work: impl Future<Output = T>) -> (T, u64) {
    let before = process::memory("RssAnon").unwrap_or(0);
    let mut most = before;
    let mut work = pin!(work);
    let mut look = interval(Duration::from_millis(50));
    loop {
        tokio::select! {
            done = &mut work => return (done, most - before),
            _ = look.tick() => most = most.max(process::memory("RssAnon").unwrap_or(0)),
        }
    }
}
