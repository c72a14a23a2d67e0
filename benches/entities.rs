//! 100 000 live entities on three nodes, beside as many exposed actors.
//!
//! ```text
//! cargo bench --bench entities
//! ```
//!
//! All nodes live in this process and talk over 127.0.0.1. A fourth member only sends.
//!
//! * **memory**: by how much the heap grows for each that is started and gets one ask, without the sender's reference.
//! * **tells**: one task sends 300 000 with `tell_when_ready`, to one of them or to all in turn. The receivers count them.
//! * **asks**: 1 or 64 tasks ask them in turn.
//! * **move**: from a host's `leave` until each of its entities has replied from its new owner.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{
    ActorHandle, Ask, Cluster, Entities, Entity, EntityKind, EntityRef, Instance, ReplyTo,
};
use cluster_quic::{ClusterTransport, Config, DevCa};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use harness::report::{Report, Table, median};
use harness::{Options, interleave};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[global_allocator]
static HEAP: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

const ROUNDS: usize = 5;
const HOSTS: usize = 3;
const COUNT: usize = 100_000;
const TELLS: u64 = 300_000;
const TIMEOUT: Duration = Duration::from_secs(60);

static COUNTED: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Count,
    /// The reply is the number of the node.
    Where(ReplyTo<usize>),
}

struct Worker(usize);

impl Worker {
    fn take(&self, message: Message) {
        match message {
            Message::Count => _ = COUNTED.fetch_add(1, Relaxed),
            Message::Where(reply) => reply.send(self.0),
        }
    }
}

#[async_trait]
impl Actor for Worker {
    type Msg = Message;

    async fn handle(&mut self, _: &mut Context<Self>, message: Message) {
        self.take(message);
    }
}

impl Entity for Worker {
    type Msg = Message;

    async fn handle(&mut self, _: &Instance<Self>, message: Message) {
        self.take(message);
    }
}

enum Target {
    Entity(EntityRef<Message>),
    Actor(ActorHandle<Message>),
}

impl Target {
    async fn tell(&self) -> Result<()> {
        match self {
            Self::Entity(to) => Ok(to.tell_when_ready(Message::Count).await?),
            Self::Actor(to) => Ok(to.tell_when_ready(Message::Count).await?),
        }
    }

    fn ask(&self) -> Ask<usize> {
        match self {
            Self::Entity(to) => to.ask(Message::Where, TIMEOUT),
            Self::Actor(to) => to.ask(Message::Where, TIMEOUT),
        }
    }
}

struct Member {
    cluster: Cluster,
    workers: Entities<Message>,
}

/// The hosts, and then the sender.
async fn form_cluster() -> Result<Vec<Member>> {
    let identity = DevCa::new("bench")?.identity(&["127.0.0.1"])?;
    let (mut members, mut seed) = (Vec::new(), None);
    for number in 0..=HOSTS {
        let node = ClusterTransport::bind(Config::builder("bench").build()?, &identity)?;
        let system = ActorSystem::create("bench", Default::default()).await?;
        let builder = Cluster::builder(&system, &node).roles((number < HOSTS).then_some("host"));
        let cluster = builder.join([seed.get_or_insert(node.address().clone())])?;
        let kind = EntityKind::new("worker").role("host").idle_timeout(Duration::from_hours(1));
        let workers = cluster.entities(kind, move |_| async move { Ok(Worker(number)) })?;
        cluster.joined().await?;
        members.push(Member { cluster, workers });
    }
    Ok(members)
}

/// Returns the node of each.
async fn ask_each(targets: &[&Target]) -> Result<Vec<usize>> {
    Ok(stream::iter(0..targets.len()).map(|n| targets[n].ask()).buffered(256).try_collect().await?)
}

/// Each returns messages per second.
async fn tells(targets: &[Target]) -> Result<f64> {
    let (goal, begun) = (COUNTED.load(Relaxed) + TELLS, Instant::now());
    for target in targets.iter().cycle().take(TELLS as usize) {
        target.tell().await?;
    }
    while COUNTED.load(Relaxed) < goal {
        ensure!(begun.elapsed() < TIMEOUT, "tells are missing");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(TELLS as f64 / begun.elapsed().as_secs_f64())
}

async fn asks(targets: &'static [Target], askers: usize, each: usize) -> Result<f64> {
    let begun = Instant::now();
    let asker = move |first: usize| async move {
        for target in targets.iter().cycle().skip(first * each).take(each) {
            target.ask().await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..askers).map(|first| tokio::spawn(asker(first))))
        .await?
        .into_iter()
        .collect::<Result<()>>()?;
    Ok((askers * each) as f64 / begun.elapsed().as_secs_f64())
}

/// Runs `start`, asks each of the `targets` once, and returns the bytes that each has added.
async fn memory(targets: &[Target], start: impl FnOnce() -> Result<()>) -> Result<f64> {
    let before = HEAP.current_usage();
    start()?;
    ask_each(&Vec::from_iter(targets)).await?;
    Ok(HEAP.current_usage().saturating_sub(before) as f64 / COUNT as f64)
}

fn main() -> Result<()> {
    let options = Options::parse("usage: cargo bench --bench entities -- [OPTION]...");
    harness::run(&options, Report::new("entities", "Entities beside exposed actors"), |report| {
        ensure!(options.selects("entities"), "there is only the case `entities`");
        let runtime = tokio::runtime::Runtime::new()?;
        let members = runtime.block_on(form_cluster())?;
        let (sender, host_of) = (&members[HOSTS], |n: usize| &members[n % HOSTS]);
        let entity = |n: usize| Ok(Target::Entity(sender.workers.get(n.to_string())?));
        let path = |n: usize| format!("{}/user/{n}", host_of(n).cluster.address());
        let actor = |n: usize| Ok(Target::Actor(sender.cluster.actors().handle_at(&path(n))?));
        let entities: &[Target] = (0..COUNT).map(entity).collect::<Result<Vec<_>>>()?.leak();
        let actors: &[Target] = (0..COUNT).map(actor).collect::<Result<Vec<_>>>()?.leak();
        let expose = || {
            (0..COUNT).try_for_each(|n| {
                let worker = Props::create(move || Worker(n % HOSTS));
                host_of(n).cluster.actors().spawn(worker, &n.to_string())?;
                Ok(())
            })
        };
        let row = |name: &str, entities: f64, actors: f64| {
            [
                name.into(),
                format!("{entities:.0}"),
                format!("{actors:.0}"),
                format!("{:.2}", entities / actors),
            ]
        };
        let bytes = runtime.block_on(memory(entities, || Ok(())))?;
        let mut rows =
            vec![row("memory of each, bytes", bytes, runtime.block_on(memory(actors, expose))?)];
        let loads = [
            "tells to one, /s",
            "tells to all in turn, /s",
            "one ask after another, /s",
            "64 askers, /s",
        ];
        for (load, name) in loads.into_iter().enumerate() {
            let rounds =
                interleave(name, options.rounds(ROUNDS), &[entities, actors], |&targets| {
                    runtime.block_on(runtime.spawn(async move {
                        match load {
                            0 => tells(&targets[..1]).await,
                            1 => tells(targets).await,
                            2 => asks(targets, 1, 5000).await,
                            _ => asks(targets, 64, 1000).await,
                        }
                    }))?
                })?;
            let medians = Vec::from_iter(rounds.into_iter().map(median));
            rows.push(row(name, medians[0], medians[1]));
        }
        report.table(
            "Rates and memory",
            "",
            Table::new(["", "entities", "actors", "ratio"]).rows(rows),
        );

        let (count, first, all) = runtime.block_on(async {
            let owners = ask_each(&Vec::from_iter(entities)).await?;
            let moving = Vec::from_iter(
                entities.iter().zip(owners).filter(|(_, owner)| *owner == 1).map(|(it, _)| it),
            );
            let begun = Instant::now();
            let replies = async {
                while moving[0].ask().await? == 1 {}
                let first = begun.elapsed();
                ensure!(!ask_each(&moving).await?.contains(&1), "an entity has not moved");
                Ok((moving.len(), first, begun.elapsed()))
            };
            let (left, replies) = tokio::join!(members[1].cluster.leave(), replies);
            left.map_err(anyhow::Error::from).and(replies)
        })?;
        let row = [count.to_string(), format!("{first:.0?}"), format!("{all:.0?}")];
        report.table(
            "A host leaves",
            "",
            Table::new(["entities that move", "first reply", "last reply"]).rows([row]),
        );
        Ok(())
    })
}
