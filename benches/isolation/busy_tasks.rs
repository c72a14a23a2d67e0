//! Gossip's delay beside the application's own tasks, between two processes on loopback with default settings.
//!
//! | case | the load |
//! |---|---|
//! | `computes-after-gossip` | one task on four workers sends gossip, and then computes for 1.5 s |
//! | `computes-after-stream` | the same after a write to a byte stream |
//! | `1000-actors`, `100000-entities` | a flood of small tells to those, in turn |
//!
//! A plain thread of each process gossips every 5 ms, so that no probe waits for a task of the benchmark. A probe carries the wall
//! clock's time, and its delay ends in the handler of its topic.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result};
use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{ActorHandle, Cluster, Entities, Entity, EntityKind, Instance};
use cluster_quic::{Address, ClusterTransport, Config, GossipTopic, Method};
use harness::Options;
use harness::report::{Figure, Report, Table, percentile, progress};
use kit::Folder;
use kit::process::Process;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Builder;
use tokio::time::sleep;

const PROBE: GossipTopic<SystemTime> = GossipTopic::new("probe");
/// Makes the callee gossip to the caller.
const BEGIN: Method<(), ()> = Method::new("begin");
/// Takes the delays that the callee has measured, in milliseconds.
const DELAYS: Method<(), Vec<f64>> = Method::new("delays");

/// Set in the receiving process, to the folder of the certificates.
const RECEIVER: &str = "CLUSTER_QUIC_RECEIVER";

const GOSSIP_INTERVAL: Duration = Duration::from_millis(5);
const COMPUTATION: Duration = Duration::from_millis(1500);
const LIMIT: Duration = Duration::from_secs(120);
const ACTORS: usize = 1000;
const ENTITIES: usize = 100_000;

#[derive(Clone, Copy)]
enum Load {
    ComputesAfterGossip,
    ComputesAfterStream,
    Actors,
    Entities,
}

struct Case {
    name: &'static str,
    load: Load,
    workers: usize,
    /// The most that gossip's p99 may be.
    target_millis: f64,
}

const CASES: [Case; 4] = [
    Case {
        name: "computes-after-gossip",
        load: Load::ComputesAfterGossip,
        workers: 4,
        target_millis: 100.0,
    },
    Case {
        name: "computes-after-stream",
        load: Load::ComputesAfterStream,
        workers: 4,
        target_millis: 100.0,
    },
    Case { name: "1000-actors", load: Load::Actors, workers: 2, target_millis: 50.0 },
    Case { name: "100000-entities", load: Load::Entities, workers: 2, target_millis: 50.0 },
];

pub(crate) fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let time = options.time_or(Duration::from_secs(if options.quick { 2 } else { 10 }));
    let mut table = Table::new(["case", "p50 ms", "p99 ms", "max ms", "tells/s"]);
    for case in CASES {
        let name = format!("tasks/{}", case.name);
        if !options.selects(&name) {
            continue;
        }
        progress(&name);
        let runtime =
            Builder::new_multi_thread().worker_threads(case.workers).enable_all().build()?;
        let Outcome { mut delays, tells_per_second } = runtime.block_on(run(case.load, time))?;
        delays.sort_by(f64::total_cmp);
        let mut row = vec![name.clone()];
        for (metric, percent) in [("gossip p50", 50.0), ("gossip p99", 99.0), ("gossip max", 100.0)]
        {
            let delay = percentile(&delays, percent);
            report.figure(Figure::new(&name, metric, "ms", delay));
            row.push(format!("{delay:.1}"));
        }
        row.push(format!("{tells_per_second:.0}"));
        table.push(row);
        let p99 = percentile(&delays, 99.0);
        if p99 > case.target_millis {
            println!("missed: {name}: gossip p99 {p99:.1} ms, at most {} ms", case.target_millis);
        }
    }
    let text =
        "Two processes gossip to each other while the application's tasks keep a runtime busy.";
    report.table("tasks", text, table);
    Ok(())
}

struct Outcome {
    /// Of both directions, in milliseconds.
    delays: Vec<f64>,
    tells_per_second: f64,
}

async fn run(load: Load, time: Duration) -> Result<Outcome> {
    let folder = Folder::new();
    kit::identity(&folder);
    let (_receiver, to) = start_receiver(&folder)?;
    let member = Arc::new(Member::start(&folder, Some(&to)).await?);
    member.cluster.joined().await?;
    let node = member.node.clone();
    BEGIN.call(&node, &to, &()).await?;
    gossip(&node, &to);

    let begun = Instant::now();
    // Only a task runs on a worker thread.
    let tells = tokio::spawn(Arc::clone(&member).apply(load, to.clone(), begun + time)).await??;
    node.flush(&to).await?;
    let tells_per_second = tells as f64 / begun.elapsed().as_secs_f64();
    // For the probes that the load has held up.
    sleep(Duration::from_millis(200)).await;

    let mut all = DELAYS.call(&node, &to, &()).within(LIMIT).await?;
    all.append(&mut member.delays.lock().unwrap());
    Ok(Outcome { delays: all, tells_per_second })
}

fn start_receiver(folder: &Path) -> Result<(Process, Address)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.env(RECEIVER, folder).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut receiver = Process(command.spawn()?);
    let mut address = String::new();
    BufReader::new(receiver.0.stdout.take().context("no output")?).read_line(&mut address)?;
    Ok((receiver, address.parse()?))
}

/// Does not return if this is the receiving process.
pub(crate) fn serve_if_receiver() -> Result<()> {
    let Some(folder) = std::env::var_os(RECEIVER) else { return Ok(()) };
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let member = runtime.block_on(async {
        let member = Member::start(folder.as_ref(), None).await?;
        member.serve()?;
        anyhow::Ok(member)
    })?;
    println!("{}", member.node.address());
    // The standard input ends with the parent.
    std::io::stdin().lines().count();
    std::process::exit(0)
}

/// Gossips until the node has ended.
fn gossip(node: &ClusterTransport, to: &Address) {
    let node = node.downgrade();
    let to = to.clone();
    std::thread::spawn(move || {
        while node.upgrade().is_some_and(|node| PROBE.send(&node, &to, &SystemTime::now()).is_ok())
        {
            std::thread::sleep(GOSSIP_INTERVAL);
        }
    });
}

fn compute() {
    let begun = Instant::now();
    while begun.elapsed() < COMPUTATION {}
}

struct Sink;

#[async_trait]
impl Actor for Sink {
    type Msg = u64;

    async fn handle(&mut self, _: &mut Context<Self>, _: u64) {}
}

impl Entity for Sink {
    type Msg = u64;

    async fn handle(&mut self, _: &Instance<Self>, _: u64) {}
}

struct Member {
    node: ClusterTransport,
    cluster: Cluster,
    sinks: Entities<u64>,
    delays: Arc<Mutex<Vec<f64>>>,
}

impl Member {
    /// The receiver has no `seed` but itself.
    async fn start(folder: &Path, seed: Option<&Address>) -> Result<Self> {
        let node =
            ClusterTransport::bind(Config::builder("bench").build()?, &kit::identity(folder))?;
        let system = ActorSystem::create("bench", Default::default()).await?;
        let builder = Cluster::builder(&system, &node).roles(seed.is_none().then_some("host"));
        let cluster = builder.join([seed.unwrap_or(node.address())])?;
        let kind = EntityKind::new("sink").role("host");
        let sinks = cluster.entities(kind, async |_| Ok(Sink))?;
        let delays = Arc::<Mutex<Vec<f64>>>::default();
        let measured = Arc::clone(&delays);
        PROBE.serve(&node, move |_, sent| {
            let delay = sent.elapsed().unwrap_or_default();
            measured.lock().unwrap().push(delay.as_secs_f64() * 1e3);
        })?;
        Ok(Self { node, cluster, sinks, delays })
    }

    fn serve(&self) -> Result<()> {
        for n in 0..ACTORS {
            self.cluster.actors().spawn(Props::create(|| Sink), &n.to_string())?;
        }
        let node = self.node.clone();
        BEGIN.serve(&self.node, move |from, ()| {
            gossip(&node, from.address());
            async { Ok(()) }
        })?;
        let delays = Arc::clone(&self.delays);
        DELAYS.serve(&self.node, move |_, ()| {
            std::future::ready(Ok(std::mem::take(&mut *delays.lock().unwrap())))
        })?;
        self.node.on_stream("sink", async |mut stream| {
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        })?;
        Ok(())
    }

    /// Returns the number of tells that it has sent.
    async fn apply(self: Arc<Self>, load: Load, to: Address, end: Instant) -> Result<u64> {
        let mut tells = 0;
        match load {
            Load::ComputesAfterGossip => {
                while Instant::now() < end {
                    // The node becomes quiet again, so each computation takes it by surprise.
                    sleep(COMPUTATION).await;
                    PROBE.send(&self.node, &to, &SystemTime::now())?;
                    compute();
                }
            }
            Load::ComputesAfterStream => {
                let mut stream = self.node.peer(&to)?.open_stream("sink").await?;
                while Instant::now() < end {
                    sleep(COMPUTATION).await;
                    stream.write_all(b"before the computation").await?;
                    compute();
                }
            }
            Load::Actors => {
                let handle = |n| self.cluster.actors().handle_at(&format!("{to}/user/{n}"));
                let actors: Vec<ActorHandle<u64>> =
                    (0..ACTORS).map(handle).collect::<Result<_, _>>()?;
                for actor in actors.iter().cycle().take_while(|_| Instant::now() < end) {
                    actor.tell_when_ready(tells).await?;
                    tells += 1;
                }
            }
            Load::Entities => {
                let entity = |n: usize| self.sinks.get(n.to_string());
                let entities: Vec<_> = (0..ENTITIES).map(entity).collect::<Result<_, _>>()?;
                for entity in entities.iter().cycle().take_while(|_| Instant::now() < end) {
                    entity.tell_when_ready(tells).await?;
                    tells += 1;
                }
            }
        }
        Ok(tells)
    }
}
