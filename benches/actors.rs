//! Typed atomr actors on two nodes: over this library, and over atomr-remote's own TCP transport.
//!
//! ```text
//! cargo bench --bench actors
//! ```
//!
//! All nodes live in this process and talk over 127.0.0.1. Both transports run in turn, in each round with new nodes:
//!
//! * **first response**: from an actor's first `tell` until it has the other actor's response. This includes connecting.
//! * **rate**: one actor sends 200 000 numbers to another with `ActorRef::tell`, as fast as it can: alone, and each with a text of 80 B.
//! * **out of order**: how many of them arrive behind a number that was sent later.
//! * **lost**: how many have not arrived when none has come for two seconds.
//!
//! The same actors on one node show the limit of the rate. The table shows the median of the rounds, except for messages out of order
//! and lost, which it adds up.
//!
//! A last table has the round trip of an ask and of a `Method`'s call between two nodes, one after the other.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use atomr_core::actor::{Actor, ActorRef, ActorSystem, Context, Props};
use atomr_core::prelude::async_trait;
use atomr_remote::{RemoteSettings, RemoteSystem};
use cluster_quic::atomr::{RemoteActors, ReplyTo};
use cluster_quic::{ClusterTransport, Config, DevCa, Identity, Method};
use harness::report::{Report, Table, median};
use harness::{Options, interleave};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

const ROUNDS: usize = 7;
const NUMBERS: u64 = 200_000;
const ROUND_TRIPS: u64 = 10_000;
const ECHO: Method<u64, u64> = Method::new("bench/echo");
const SILENCE: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
enum Message {
    /// Asks the actor to send an answer to this path.
    Question(String),
    Answer,
    /// With a text, which may be empty.
    Number(u64, String),
}

type Select = Arc<dyn Fn(&str) -> ActorRef<Message> + Send + Sync>;

/// Answers questions, and passes on everything else.
struct Worker {
    select: Select,
    got: mpsc::UnboundedSender<Message>,
}

#[async_trait]
impl Actor for Worker {
    type Msg = Message;

    async fn handle(&mut self, _: &mut Context<Self>, message: Message) {
        match message {
            Message::Question(asker) => (self.select)(&asker).tell(Message::Answer),
            other => drop(self.got.send(other)),
        }
    }
}

/// A node with one [`Worker`].
struct WorkerNode {
    /// The worker's path.
    path: String,
    select: Select,
    got: mpsc::UnboundedReceiver<Message>,
    /// Keeps the node alive.
    _transport: Option<ClusterTransport>,
}

fn worker(select: &Select) -> (Props<Worker>, mpsc::UnboundedReceiver<Message>) {
    let (sender, got) = mpsc::unbounded_channel();
    let select = Arc::clone(select);
    let new = move || Worker { select: Arc::clone(&select), got: sender.clone() };
    (Props::create(new), got)
}

async fn over_quic(identity: &Identity) -> Result<WorkerNode> {
    let transport = ClusterTransport::bind(Config::builder("bench").build()?, identity)?;
    let system = ActorSystem::create("bench", Default::default()).await?;
    let remote = RemoteActors::new(&system, &transport);
    let selecting = remote.clone();
    let select: Select = Arc::new(move |path| selecting.actor_selection(path).expect("a path"));
    let (worker, got) = worker(&select);
    remote.spawn(worker, "worker")?;
    transport.on_tell_sink(&remote)?;
    let path = format!("{}/user/worker", transport.address());
    Ok(WorkerNode { path, select, got, _transport: Some(transport) })
}

async fn over_tcp() -> Result<WorkerNode> {
    let system = ActorSystem::create("bench", Default::default()).await?;
    let settings = RemoteSettings::default();
    let remote = RemoteSystem::start(system.clone(), "127.0.0.1:0".parse()?, settings).await?;
    let remote = Arc::new(remote);
    remote.register_bincode::<Message>();
    let selecting = Arc::clone(&remote);
    let select: Select = Arc::new(move |path| selecting.actor_selection(path).expect("a path"));
    let (worker, got) = worker(&select);
    remote.expose_actor(system.actor_of(worker, "worker")?);
    let path = format!("{}/user/worker", remote.local_address);
    Ok(WorkerNode { path, select, got, _transport: None })
}

/// Two workers of one actor system.
async fn on_one_node() -> Result<(WorkerNode, WorkerNode)> {
    let system = ActorSystem::create("bench", Default::default()).await?;
    let workers = Arc::new(OnceLock::<[ActorRef<Message>; 2]>::new());
    let known = Arc::clone(&workers);
    let select: Select =
        Arc::new(move |path| known.get().expect("workers")[usize::from(path == "b")].clone());
    let (a, got_a) = worker(&select);
    let (b, got_b) = worker(&select);
    let spawned = [system.actor_of(a, "a")?, system.actor_of(b, "b")?];
    workers.get_or_init(|| spawned);
    let node = |path: &str, got| WorkerNode {
        path: path.into(),
        select: Arc::clone(&select),
        got,
        _transport: None,
    };
    Ok((node("a", got_a), node("b", got_b)))
}

struct Echo;

#[async_trait]
impl Actor for Echo {
    type Msg = (u64, ReplyTo<u64>);

    async fn handle(&mut self, _: &mut Context<Self>, (number, reply): Self::Msg) {
        reply.send(number);
    }
}

/// The mean time of an ask, or else of a call.
async fn round_trip(identity: Identity, asks: bool) -> Result<Duration> {
    let system = ActorSystem::create("bench", Default::default()).await?;
    let start = || -> Result<_> {
        let node = ClusterTransport::bind(Config::builder("bench").build()?, &identity)?;
        let actors = RemoteActors::new(&system, &node);
        node.on_tell_sink(&actors)?;
        Ok((node, actors))
    };
    let (client, client_actors) = start()?;
    let (server, server_actors) = start()?;
    server_actors.spawn(Props::create(|| Echo), "echo")?;
    ECHO.serve(&server, |_, number| async move { Ok(number) })?;
    let echo = client_actors.handle_at(&format!("{}/user/echo", server.address()))?;
    let mut begun = Instant::now();
    // The first tenth warms the connection up.
    for number in 0..ROUND_TRIPS + ROUND_TRIPS / 10 {
        if number == ROUND_TRIPS / 10 {
            begun = Instant::now();
        }
        let response: u64 = if asks {
            echo.ask(|reply| (number, reply), SILENCE).await?
        } else {
            ECHO.call(&client, server.address(), &number).await?
        };
        ensure!(response == number, "a wrong response");
    }
    let mean = begun.elapsed() / ROUND_TRIPS as u32;
    system.terminate().await;
    Ok(mean)
}

struct Round {
    first_response: Duration,
    rate: f64,
    out_of_order: u64,
    lost: u64,
}

async fn round(mut a: WorkerNode, mut b: WorkerNode, text_bytes: usize) -> Result<Round> {
    let worker = (a.select)(&b.path);
    let begun = Instant::now();
    worker.tell(Message::Question(a.path.clone()));
    timeout(Duration::from_secs(20), a.got.recv()).await?;
    let first_response = begun.elapsed();

    let begun = Instant::now();
    let sending = tokio::spawn(async move {
        (0..NUMBERS)
            .for_each(|number| worker.tell(Message::Number(number, "x".repeat(text_bytes))));
    });
    let (mut arrived, mut next, mut out_of_order, mut last) = (0, 0, 0, begun);
    while arrived < NUMBERS
        && let Ok(Some(message)) = timeout(SILENCE, b.got.recv()).await
    {
        let Message::Number(number, _) = message else { continue };
        (arrived, last) = (arrived + 1, Instant::now());
        out_of_order += u64::from(number < next);
        next = next.max(number + 1);
    }
    sending.await?;
    let rate = arrived as f64 / (last - begun).as_secs_f64();
    Ok(Round { first_response, rate, out_of_order, lost: NUMBERS - arrived })
}

fn rate(rounds: &[Round]) -> f64 {
    median(rounds.iter().map(|round| round.rate).collect())
}

/// `local` are the rounds on one node, if there were any.
fn row(name: &str, rounds: &[Round], local: Option<&Vec<Round>>) -> [String; 6] {
    let first = rounds.iter().map(|round| round.first_response.as_secs_f64()).collect();
    let all = NUMBERS as f64 * rounds.len() as f64;
    let percent = |messages: u64| format!("{:.1} %", messages as f64 / all * 100.0);
    [
        name.into(),
        format!("{:.1} ms", median(first) * 1e3),
        format!("{:.0} /s", rate(rounds)),
        local.map_or_else(String::new, |local| format!("{:.2}", rate(rounds) / rate(local))),
        percent(rounds.iter().map(|round| round.out_of_order).sum()),
        percent(rounds.iter().map(|round| round.lost).sum()),
    ]
}

fn main() -> Result<()> {
    const OURS: &str = "cluster-quic";
    const LOCAL: &str = "one node";
    const ASK: &str = "ask";
    let options = Options::parse(
        "usage: cargo bench --bench actors -- [OPTION]... [quic | tcp | node | ask]",
    );
    harness::run(&options, Report::new("actors", "Typed atomr actors"), |report| {
        let identity = DevCa::new("bench")?.identity(&["127.0.0.1"])?;
        let runtime = tokio::runtime::Runtime::new()?;
        let mut names = vec![OURS, "atomr-remote/tcp", LOCAL];
        names.retain(|name| options.selects(name));
        for (text_bytes, title) in
            [(0, "One actor sends to another"), (80, "The same with 80 B of text")]
        {
            let rounds = interleave("actors", options.rounds(ROUNDS), &names, |&name| {
                let node = async || {
                    if name == OURS { over_quic(&identity).await } else { over_tcp().await }
                };
                runtime.block_on(async {
                    let (a, b) = if name == LOCAL {
                        on_one_node().await?
                    } else {
                        (node().await?, node().await?)
                    };
                    round(a, b, text_bytes).await
                })
            })?;
            let table =
                Table::new(["", "first response", "rate", "of one node's", "out of order", "lost"]);
            let local = rounds.last().filter(|_| names.last() == Some(&LOCAL));
            let rows = names.iter().zip(&rounds).map(|(name, rounds)| row(name, rounds, local));
            report.table(title, "", table.rows(rows));
        }
        if !options.selects(ASK) {
            return Ok(());
        }
        let kinds = [ASK, "Method"];
        let rounds = interleave("round trips", options.rounds(ROUNDS), &kinds, |&kind| {
            runtime.block_on(runtime.spawn(round_trip(identity.clone(), kind == ASK)))?
        })?;
        let micros =
            |times: Vec<Duration>| median(times.iter().map(|it| it.as_secs_f64() * 1e6).collect());
        let micros = Vec::from_iter(rounds.into_iter().map(micros));
        let row = |(kind, time): (&&str, &f64)| {
            [kind.to_string(), format!("{time:.1} µs"), format!("{:.2}", time / micros[1])]
        };
        let table = Table::new(["", "round trip", "of a Method's"]);
        report.table(
            "One request after another",
            "",
            table.rows(kinds.iter().zip(&micros).map(row)),
        );
        Ok(())
    })
}
