//! Counts what one small message costs, on both nodes together: instructions, atomic operations and allocations.
//!
//! ```text
//! cargo bench --bench counts            needs valgrind
//! cargo bench --bench counts -- entity  one case
//! ```
//!
//! Unlike rates, these counts do not depend on the machine's load. The two nodes run on one thread over simulated QUIC, whose cost is
//! included. Callgrind runs each case with two numbers of messages, and the difference leaves out the start of the nodes.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{Cluster, Entity, EntityKind, Instance, ReplyTo};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Topic};
use harness::Options;
use harness::report::{Figure, Report, Table, grouped, progress};
use serde::{Deserialize, Serialize};

const CASES: [&str; 8] = [
    "local",
    "topic",
    "actor",
    "actor-with-sender",
    "entity",
    "entity-start",
    "actor-ask",
    "entity-ask",
];

const FEW_MESSAGES: u64 = 2000;
const MANY_MESSAGES: u64 = 10_000;
const PAYLOAD_BYTES: usize = 64;
/// So many tells are sent before the sender waits until they are handled.
const BURST: u64 = 1000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Set for the process under callgrind, to a case and a number of messages.
const RUN: &str = "CLUSTER_QUIC_COUNT";

const TOPIC: Topic<Message> = Topic::new("sink");

static HANDLED: AtomicU64 = AtomicU64::new(0);

fn main() -> Result<()> {
    if let Ok(run) = std::env::var(RUN) {
        let (case, messages) = run.split_once(' ').context("no number of messages")?;
        return send(case, messages.parse()?);
    }
    let options = Options::parse("usage: cargo bench --bench counts -- [WORD]...");
    harness::run(&options, Report::new("counts", "The cost of one message"), |report| {
        let metrics = ["instructions", "atomic operations", "allocations"];
        let mut table = Table::new(["case"].into_iter().chain(metrics));
        for case in CASES.into_iter().filter(|case| options.selects(case)) {
            progress(case);
            let few = count(case, FEW_MESSAGES)?;
            let many = count(case, MANY_MESSAGES)?;
            let each =
                [0, 1, 2].map(|n| (many[n] - few[n]) / (MANY_MESSAGES - FEW_MESSAGES) as f64);
            for (metric, value) in metrics.into_iter().zip(each) {
                report.figure(Figure::new(case, metric, "", value));
            }
            let [instructions, atomics, allocations] = each;
            table.push([
                case.into(),
                grouped(instructions),
                format!("{atomics:.0}"),
                format!("{allocations:.1}"),
            ]);
        }
        report.table(
            "one message of 64 bytes",
            "An ask includes its reply, and has no other beside it. A start includes the tell that causes it.",
            table,
        );
        Ok(())
    })
}

/// The instructions, atomic operations and allocations of a whole process.
fn count(case: &str, messages: u64) -> Result<[f64; 3]> {
    let folder = kit::Folder::new();
    let file = folder.join("callgrind.out");
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--collect-bus=yes", "--compress-strings=no"])
        .arg(format!("--callgrind-out-file={}", file.display()))
        .arg(std::env::current_exe()?)
        .env(RUN, format!("{case} {messages}"))
        .status()
        .context("cannot run valgrind")?;
    ensure!(status.success(), "{case}: {status}");

    let profile = std::fs::read_to_string(file)?;
    let totals = profile.lines().find_map(|line| line.strip_prefix("totals: "));
    let (instructions, atomics) = totals.and_then(|it| it.split_once(' ')).context("no totals")?;
    let mut allocations = 0.0;
    // The line after that of a callee says how often one caller has called it.
    for (callee, next) in profile.lines().zip(profile.lines().skip(1)) {
        if let Some("malloc" | "calloc" | "realloc" | "posix_memalign") =
            callee.strip_prefix("cfn=")
            && let Some((calls, _)) = next.strip_prefix("calls=").and_then(|it| it.split_once(' '))
        {
            allocations += calls.parse::<f64>()?;
        }
    }
    Ok([instructions.parse()?, atomics.parse()?, allocations])
}

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Tell(Vec<u8>),
    Ask(Vec<u8>, ReplyTo<()>),
}

impl Message {
    fn tell() -> Self {
        Self::Tell(vec![0; PAYLOAD_BYTES])
    }

    fn ask(reply: ReplyTo<()>) -> Self {
        Self::Ask(vec![0; PAYLOAD_BYTES], reply)
    }

    fn handle(self) {
        HANDLED.store(HANDLED.load(Relaxed) + 1, Relaxed);
        if let Self::Ask(_, reply) = self {
            reply.send(());
        }
    }
}

struct Sink;

#[async_trait]
impl Actor for Sink {
    type Msg = Message;

    async fn handle(&mut self, _: &mut Context<Self>, message: Message) {
        message.handle();
    }
}

impl Entity for Sink {
    type Msg = Message;

    async fn handle(&mut self, _: &Instance<Self>, message: Message) {
        message.handle();
    }
}

async fn join(
    simulation: &Simulation,
    host: &str,
) -> Result<(ClusterTransport, ActorSystem, Cluster)> {
    let node = simulation.start(Config::builder("bench").advertise_port(1).build()?, host)?;
    let system = ActorSystem::create("bench", Default::default()).await?;
    let cluster = Cluster::builder(&system, &node).roles([host]).join(["receiver:1"])?;
    cluster.joined().await?;
    Ok((node, system, cluster))
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn send(case: &str, messages: u64) -> Result<()> {
    let simulation = Simulation::new(1, Link::new());
    let (receiver, _, receiving) = join(&simulation, "receiver").await?;
    let (sender, system, sending) = join(&simulation, "sender").await?;
    let to = receiver.address();

    TOPIC.serve(&receiver, async |_, message| message.handle())?;
    receiving.actors().spawn(Props::create(|| Sink), "sink")?;
    let actor = sending.actors().handle_at(&format!("{to}/user/sink"))?;
    let local = system.actor_of(Props::create(|| Sink), "local")?;
    let kind = EntityKind::new("sink").role("receiver");
    receiving.entities(kind.clone(), async |_| Ok(Sink))?;
    let entities = sending.entities(kind, async |_| Ok(Sink))?;
    let entity = entities.get("key")?;
    entity.ask(Message::ask, TIMEOUT).await?;
    HANDLED.store(0, Relaxed);

    for sent in 1..=messages {
        match case {
            "local" => local.tell(Message::tell()),
            "topic" => TOPIC.tell(&sender, to, &Message::tell())?,
            "actor" => actor.tell(Message::tell()),
            "actor-with-sender" => actor.tell_from(Message::tell(), (&local).into()),
            "entity" => entity.tell(Message::tell()),
            "entity-start" => entities.get(sent.to_string())?.tell(Message::tell()),
            "actor-ask" => actor.ask(Message::ask, TIMEOUT).await?,
            "entity-ask" => entity.ask(Message::ask, TIMEOUT).await?,
            _ => bail!("there is no case {case}"),
        }
        if sent % BURST == 0 {
            sender.flush(to).await?;
            // On a paused clock this waits until the local actor has nothing left to do.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    ensure!(HANDLED.load(Relaxed) == messages, "messages are missing");
    // The end of the nodes would add that of each entity to its start.
    std::process::exit(0)
}
