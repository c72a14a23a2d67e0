//! The `runtimes` group: what each [`Runtime`] costs, and how late gossip is while a handler computes.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_quic::{ClusterTransport, Config, GossipTopic, Method, Runtime, Topic};
use harness::report::{Report, Table, median, percentile};
use harness::{Options, call_rate, interleave};
use kit::pki::Ca;

const MODES: [Runtime; 3] =
    [Runtime::Current, Runtime::Dedicated { threads: 1 }, Runtime::Isolated];
const COMPUTES: Duration = Duration::from_secs(5);

/// Computes for so long.
const WORK: Method<Duration, ()> = Method::new("work");
const NOTE: Topic<u64> = Topic::new("note");
/// Has the time at which it was sent.
const BEAT: GossipTopic<Duration> = GossipTopic::new("beat");

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    if !options.selects("runtimes") {
        return Ok(());
    }
    let measure = options.time_or(Duration::from_secs(1));
    let rounds = interleave("runtimes", options.rounds(3), &MODES, |mode| round(*mode, measure))?;
    let mut table = Table::new([
        "runtime",
        "serial call, µs",
        "64 callers, calls/s",
        "small tells, 1000/s",
        "gossip p99 while a handler computes, ms",
    ]);
    for (mode, rounds) in MODES.iter().zip(rounds) {
        let figure = |column: usize| median(rounds.iter().map(|round| round[column]).collect());
        let figures = (0..4).map(|column| format!("{:.1}", figure(column)));
        table.push([format!("{mode:?}")].into_iter().chain(figures));
    }
    report.table("Runtimes", "", table);
    Ok(())
}

fn round(mode: Runtime, measure: Duration) -> Result<[f64; 4]> {
    let identity = Ca::new("bench").identity(&["127.0.0.1"]);
    let start = || {
        let runtime = harness::runtime(1)?;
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
        let rate = |callers| {
            let (client, to) = (client.clone(), to.clone());
            let call = move |_| {
                let call = WORK.call(&client, &to, &Duration::ZERO);
                async { Ok(call.await?) }
            };
            call_rate(std::iter::repeat_n(call, callers), measure)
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
