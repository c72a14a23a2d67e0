//! 100 000 entities that are kept alive on three members: their timers, their start after a crash, and a client's asks.
//!
//! ```text
//! cargo bench --bench service
//! ```
//!
//! All nodes live in this process and talk over 127.0.0.1. It reads its CPU time from `/proc`, so it needs Linux.
//!
//! * **timers**: the CPU time of the process in 10 s without a message. Each entity has no timer, one that is an hour away, or one each second.
//! * **asks**: 1 or 64 tasks ask the entities in turn, from a fourth member that only sends, or from a client.
//! * **crash**: from the end of a member's runtime until its listed keys have started elsewhere.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{
    Cluster, ClusterClient, Entities, Entity, EntityKind, EntityRef, Instance, ReplyTo, Trigger,
};
use cluster_quic::{Address, ClusterTransport, Config, DevCa, Identity};
use futures_util::future::try_join_all;
use harness::report::{Report, Table, median};
use harness::{Options, interleave};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::time::sleep;

const ROUNDS: usize = 5;
const COUNT: usize = 100_000;
const TIMEOUT: Duration = Duration::from_secs(60);
const QUIET_TIME: Duration = Duration::from_secs(10);

/// The unit of the times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

static STARTS: AtomicUsize = AtomicUsize::new(0);

#[derive(Serialize, Deserialize)]
enum Message {
    Ping(ReplyTo<()>),
    SetInterval(Option<Duration>, ReplyTo<()>),
    Tick,
}

struct Worker(Option<Trigger>);

impl Entity for Worker {
    type Msg = Message;

    async fn handle(&mut self, instance: &Instance<Self>, message: Message) {
        match message {
            Message::Ping(reply) => reply.send(()),
            Message::SetInterval(interval, reply) => {
                self.0.take().inspect(Trigger::cancel);
                self.0 = interval
                    .map(|it| instance.tell_every(it, || Message::Tick).expect("it has no other"));
                reply.send(());
            }
            Message::Tick => {}
        }
    }
}

/// It is the seed if it gets none.
async fn join(identity: &Identity, seed: Option<&Address>) -> Result<(Cluster, Address)> {
    let node = ClusterTransport::bind(Config::builder("bench").build()?, identity)?;
    let system = ActorSystem::create("bench", Default::default()).await?;
    let cluster = Cluster::builder(&system, &node).join([seed.unwrap_or(node.address())])?;
    cluster.joined().await?;
    Ok((cluster, node.address().clone()))
}

fn declare(cluster: &Cluster, kind: EntityKind) -> Result<Entities<Message>> {
    let kind = kind.start_keys(async || Ok((0..COUNT).map(|key| key.to_string()).collect()));
    Ok(cluster.entities(kind, async |instance: Instance<Worker>| {
        instance.keep_alive(true);
        STARTS.fetch_add(1, Relaxed);
        Ok(Worker(None))
    })?)
}

fn references(workers: &Entities<Message>) -> Result<&'static [EntityRef<Message>]> {
    Ok((0..COUNT).map(|key| workers.get(key.to_string())).collect::<Result<Vec<_>, _>>()?.leak())
}

/// So many `askers` share the `targets`. Returns asks per second.
async fn asks(
    targets: &'static [EntityRef<Message>],
    askers: usize,
    message: impl Fn(ReplyTo<()>) -> Message + Copy + Send + 'static,
) -> Result<f64> {
    let begun = Instant::now();
    let tasks = targets.chunks(targets.len().div_ceil(askers)).map(|targets| {
        tokio::spawn(async move {
            for target in targets {
                target.ask(message, TIMEOUT).await?;
            }
            anyhow::Ok(())
        })
    });
    try_join_all(tasks).await?.into_iter().collect::<Result<()>>()?;
    Ok(targets.len() as f64 / begun.elapsed().as_secs_f64())
}

fn cpu_time() -> Result<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").context("no name in /proc/self/stat")?;
    let user_and_system = fields.split(' ').skip(11).take(2).map(str::parse::<u32>);
    Ok(CLOCK_TICK * user_and_system.sum::<Result<u32, _>>()?)
}

/// Returns the times of the first and of the last start from now on, and how many there were.
async fn starts() -> Result<(Duration, Duration, usize)> {
    let (begun, before) = (Instant::now(), STARTS.load(Relaxed));
    let (mut times, mut count) = (Vec::new(), 0);
    while times.last().is_none_or(|last| begun.elapsed() < *last + Duration::from_secs(3)) {
        ensure!(begun.elapsed() < TIMEOUT, "the entities do not start");
        sleep(Duration::from_millis(5)).await;
        if std::mem::replace(&mut count, STARTS.load(Relaxed) - before) != count {
            times.push(begun.elapsed());
        }
    }
    Ok((times[0], times[times.len() - 1], count))
}

fn main() -> Result<()> {
    let options = Options::parse("usage: cargo bench --bench service -- [OPTION]...");
    harness::run(&options, Report::new("service", "Timers, listed keys and clients"), |report| {
        ensure!(options.selects("service"), "there is only the case `service`");
        let (runtime, of_victim) = (Runtime::new()?, Runtime::new()?);
        let _entered = runtime.enter();
        let identity = DevCa::new("bench")?.identity(&["127.0.0.1"])?;
        let (first, seed) = runtime.block_on(join(&identity, None))?;
        let [second, sender, victim] =
            [&runtime, &runtime, &of_victim].map(|it| it.block_on(join(&identity, Some(&seed))));
        let hosts = [first, second?.0, victim?.0];
        for host in &hosts {
            declare(host, EntityKind::new("worker"))?;
        }
        let (sender, _) = sender?;
        let of_member = references(&declare(&sender, EntityKind::new("worker").role("none"))?)?;
        let client = ClusterClient::connect(&ClusterTransport::client(&identity)?, [&seed])?;
        let of_client = references(&client.entities("worker")?)?;
        runtime.block_on(starts())?;

        let mut rows = Vec::new();
        let timers = [("each second", Some(1)), ("an hour away", Some(3600)), ("none", None)];
        for (name, seconds) in timers {
            let set = move |reply| Message::SetInterval(seconds.map(Duration::from_secs), reply);
            runtime.block_on(asks(of_member, 64, set))?;
            let before = cpu_time()?;
            std::thread::sleep(QUIET_TIME);
            rows.push([name.into(), format!("{:.0?}", cpu_time()? - before)]);
        }
        report.table("Timers", "", Table::new(["timer of each", "CPU time in 10 s"]).rows(rows));

        let mut rows = Vec::new();
        for (name, askers, count) in [("one after another", 1, 5000), ("64 askers", 64, COUNT)] {
            let rounds =
                interleave(name, options.rounds(ROUNDS), &[of_client, of_member], |&targets| {
                    runtime.block_on(asks(&targets[..count], askers, Message::Ping))
                })?;
            let medians = Vec::from_iter(rounds.into_iter().map(median));
            let (client, member) = (medians[0], medians[1]);
            rows.push([
                name.into(),
                format!("{client:.0}"),
                format!("{member:.0}"),
                format!("{:.2}", client / member),
            ]);
        }
        report.table("Asks a second", "", Table::new(["", "client", "member", "ratio"]).rows(rows));

        of_victim.shutdown_background();
        let (first, last, count) = runtime.block_on(starts())?;
        let row = [count.to_string(), format!("{first:.1?}"), format!("{last:.1?}")];
        report.table(
            "A host crashes",
            "",
            Table::new(["entities", "first start", "last start"]).rows([row]),
        );
        Ok(())
    })
}
