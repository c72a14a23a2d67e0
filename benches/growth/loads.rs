//! Loads in which the multiplied things are busy themselves.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_quic::handles::{Opening, Subscription};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Feed, Method};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use harness::Options;
use harness::report::{Table, Target, judged, progress};
use kit::seeds::simulate;
use kit::star::Star;
use serde_bytes::ByteBuf;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::timed;

const ECHO: Method<ByteBuf, ByteBuf> = Method::new("echo");
/// Sends so many items of a length.
const ROWS: Feed<(usize, usize), ByteBuf> = Feed::new("rows");

const SECOND: Duration = Duration::from_secs(1);

struct Load {
    word: &'static str,
    description: &'static str,
    counts: [usize; 2],
    /// For the ratio of their CPU times.
    target: f64,
    cpu_time: fn(usize) -> Result<Duration>,
}

const LOADS: [Load; 3] = [
    Load {
        word: "calls",
        description: "small calls at once to one peer",
        counts: [10_000, 100_000],
        target: 15.0,
        cpu_time: |count| simulate(async || calls_at_once(count).await),
    },
    Load {
        word: "feeds",
        description: "busy feeds share 100 Mbit/s for a second",
        counts: [200, 30_000],
        target: 3.0,
        cpu_time: |count| simulate(async || busy_feeds(count).await),
    },
    Load {
        word: "stalled",
        description: "stalled feeds beside one of 20 MB, with a total of 256 MiB",
        counts: [200, 4000],
        target: 2.0,
        cpu_time: |count| simulate(async || beside_stalled_feeds(count).await),
    },
];

pub(crate) fn table(options: &Options) -> Result<Table> {
    let mut table = Table::new(["how many", "of what", "CPU time, s", "ratio"]);
    for load in LOADS.iter().filter(|load| options.selects(&format!("load-{}", load.word))) {
        progress(load.description);
        let [few, many] = load.counts.map(load.cpu_time);
        let (few, many) = (few?.as_secs_f64(), many?.as_secs_f64());
        table.push([
            format!("{} and {}", load.counts[0], load.counts[1]),
            load.description.into(),
            format!("{few:.3} and {many:.3}"),
            judged(many / few, Some(Target::AtMost(load.target))),
        ]);
    }
    progress("");
    Ok(table)
}

async fn calls_at_once(count: usize) -> Result<Duration> {
    let (simulation, config) = (Simulation::new(1, Link::new()), Config::builder("bench").build()?);
    let client = simulation.start(config.clone(), "client")?;
    let server = simulation.start(config, "server")?;
    ECHO.serve(&server, async |_, bytes| Ok(bytes))?;
    client.peer(server.address())?.connect().await?;
    let call = |_| ECHO.call(&client, server.address(), &vec![0; 100].into());
    timed(async {
        for response in (0..count).map(call).collect::<JoinSet<_>>().join_all().await {
            response?;
        }
        Ok(())
    })
    .await
}

fn serve_rows(node: &ClusterTransport) -> Result<()> {
    let rows = async |_, (count, len)| Ok(stream::repeat(vec![0; len].into()).take(count));
    Ok(ROWS.serve(node, rows)?)
}

async fn busy_feeds(count: usize) -> Result<Duration> {
    const SECONDS: u32 = 5;
    let mut star = Star::new(1, 100.0, |config| config);
    serve_rows(&star.server)?;
    let to = star.client().await.address().clone();
    let subscribe =
        |_| ROWS.subscribe(&star.last(), &to, &(usize::MAX, 1000)).within(3600 * SECOND);
    let read = |opening: Opening<_>| async move {
        let items: Subscription<ByteBuf> = opening.await?;
        anyhow::Ok(items.count().await)
    };
    let mut readers: JoinSet<_> = (0..count).map(subscribe).map(read).collect();
    sleep(10 * SECOND).await;
    let time = timed(async {
        sleep(SECONDS * SECOND).await;
        Ok(())
    });
    let time = time.await?;
    ensure!(readers.try_join_next().is_none(), "a feed has ended");
    Ok(time / SECONDS)
}

async fn beside_stalled_feeds(count: usize) -> Result<Duration> {
    // Here the small node subscribes.
    let mut star = Star::new(1, 10_000.0, |config| config.total_memory(256 << 20));
    star.client().await;
    serve_rows(&star.last())?;
    let subscribe = |items| ROWS.subscribe(&star.server, star.last().address(), &(items, 10_000));
    let _stalled = try_join_all((0..count).map(|_| subscribe(usize::MAX))).await?;
    sleep(5 * SECOND).await;
    timed(async {
        ensure!(subscribe(2000).await?.count().await == 2000);
        Ok(())
    })
    .await
}
