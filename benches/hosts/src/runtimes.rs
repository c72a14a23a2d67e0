//! The `runtimes` group: what each [`Runtime`] costs, and how late gossip is while a handler computes.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_quic::{ClusterTransport, Config, GossipTopic, Method, Runtime, Topic};
use comfy_table::{Table, presets};
use kit::bench::report::{median, percentile};
use kit::pki::Ca;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::options::Options;

const MODES: [Runtime; 3] =
    [Runtime::Current, Runtime::Dedicated { threads: 1 }, Runtime::Isolated];
const COMPUTES: Duration = Duration::from_secs(5);

/// Computes for so long.
const WORK: Method<Duration, ()> = Method::new("work");
const NOTE: Topic<u64> = Topic::new("note");
/// Has the time at which it was sent.
const BEAT: GossipTopic<Duration> = GossipTopic::new("beat");

pub(crate) fn is_selected(options: &Options) -> bool {
    options.matches("runtimes")
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if !is_selected(options) {
        return Ok(());
    }
    let (count, measure) = options.rounds_and_time(3, Duration::from_secs(1));
    let mut rounds = Vec::new();
    for _ in 0..count {
        rounds.push(MODES.iter().map(|mode| round(*mode, measure)).collect::<Result<Vec<_>>>()?);
    }
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header([
        "runtime",
        "serial call, µs",
        "64 callers, calls/s",
        "small tells, 1000/s",
        "gossip p99 while a handler computes, ms",
    ]);
    for (n, mode) in MODES.iter().enumerate() {
        let figure = |column: usize| median(rounds.iter().map(|round| round[n][column]).collect());
        let figures = (0..4).map(|column| format!("{:.1}", figure(column)));
        table.add_row([format!("{mode:?}")].into_iter().chain(figures));
    }
    println!("\n### Runtimes\n\n{table}");
    Ok(())
}

fn round(mode: Runtime, measure: Duration) -> Result<[f64; 4]> {
    let identity = Ca::new("bench").identity(&["127.0.0.1"]);
    let start = || {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let config = Config::builder("bench").runtime(mode).build()?;
        anyhow::Ok((
            runtime.block_on(async { ClusterTransport::bind(config, &identity) })?,
            runtime,
        ))
    };
    let ((server, _serving), (client, calling)) = (start()?, start()?);
    let (epoch, delays) = (Instant::now(), Arc::new(Mutex::new(Vec::new())));
    WORK.serve(&server, async |_, time| {
        let begin = Instant::now();
        while begin.elapsed() < time {}
        Ok(())
    })?;
    NOTE.serve(&server, async |_, _| {})?;
    BEAT.serve_with(&server, Arc::clone(&delays), move |delays, _, sent| {
        delays.lock().unwrap().push((epoch.elapsed() - sent).as_secs_f64() * 1e3);
    })?;
    let to = server.address().clone();
    let measuring = calling.spawn(async move {
        let rate = async |callers| {
            let (mut tasks, begin) = (JoinSet::new(), Instant::now());
            for (client, to) in std::iter::repeat_n((client.clone(), to.clone()), callers) {
                tasks.spawn(async move {
                    let mut calls = 0.0;
                    while begin.elapsed() < measure {
                        WORK.call(&client, &to, &Duration::ZERO).await?;
                        calls += 1.0;
                    }
                    anyhow::Ok(calls)
                });
            }
            anyhow::Ok(
                tasks.join_all().await.into_iter().sum::<Result<f64>>()?
                    / begin.elapsed().as_secs_f64(),
            )
        };
        client.peer(&to)?.connect().await?;
        let (serial, concurrent) = (rate(1).await?, rate(64).await?);

        let (mut tells, begin) = (0, Instant::now());
        while tells % 1024 > 0 || begin.elapsed() < measure {
            NOTE.tell_when_ready(&client, &to, &tells).await?;
            tells += 1;
        }
        client.flush(&to).await?;
        let tells = tells as f64 / begin.elapsed().as_secs_f64();

        let computing = tokio::spawn(WORK.call(&client, &to, &COMPUTES));
        while !computing.is_finished() {
            BEAT.send(&client, &to, &epoch.elapsed())?;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        computing.await??;
        tokio::time::sleep(Duration::from_millis(200)).await;
        Ok([1e6 / serial, concurrent, tells / 1e3, percentile(&delays.lock().unwrap(), 99.0)])
    });
    calling.block_on(measuring)?
}
