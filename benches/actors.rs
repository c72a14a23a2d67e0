//! Typed atomr actors on two nodes: over this library, and over atomr-remote's own TCP transport.
//!
//! ```text
//! cargo bench --bench actors
//! ```
//!
//! All nodes live in this process and talk over 127.0.0.1. Both transports run in turn, in each round with new nodes:
//!
//! * **first response**: from an actor's first `tell` until it has the other actor's response. This includes connecting.
//! * **rate**: one actor sends 200 000 numbers to another with `ActorRef::tell`, as fast as it can.
//! * **out of order**: how many of them arrive behind a number that was sent later.
//! * **lost**: how many have not arrived when none has come for two seconds.
//!
//! The table shows the median of the rounds, except for messages out of order and lost, which it adds up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use atomr_core::actor::{Actor, ActorRef, ActorSystem, Context, Props};
use atomr_core::prelude::async_trait;
use atomr_remote::{RemoteSettings, RemoteSystem};
use cluster_quic::atomr::RemoteActors;
use cluster_quic::{ClusterTransport, Config, DevCa, Identity};
use kit::bench::report;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

const ROUNDS: usize = 7;
const NUMBERS: u64 = 200_000;
const SILENCE: Duration = Duration::from_secs(2);

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Serialize, Deserialize)]
enum Message {
    /// Asks the actor to send an answer to this path.
    Question(String),
    Answer,
    Number(u64),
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
struct Node {
    /// The worker's path.
    path: String,
    select: Select,
    got: mpsc::UnboundedReceiver<Message>,
    /// Keeps the node alive.
    _transport: Option<ClusterTransport>,
}

fn worker(
    system: &ActorSystem,
    select: &Select,
) -> Result<(ActorRef<Message>, mpsc::UnboundedReceiver<Message>)> {
    let (sender, got) = mpsc::unbounded_channel();
    let select = Arc::clone(select);
    let new = move || Worker { select: Arc::clone(&select), got: sender.clone() };
    Ok((system.actor_of(Props::create(new), "worker")?, got))
}

async fn over_quic(identity: &Identity) -> Result<Node> {
    let transport = ClusterTransport::bind(Config::builder("bench").build()?, identity)?;
    let system = ActorSystem::create("bench", Default::default()).await?;
    let remote = RemoteActors::new(&system, &transport);
    let selecting = remote.clone();
    let select: Select = Arc::new(move |path| selecting.actor_selection(path).expect("a path"));
    let (worker, got) = worker(&system, &select)?;
    remote.expose_actor(worker);
    transport.on_tell_sink(&remote)?;
    let path = format!("{}/user/worker", transport.address());
    Ok(Node { path, select, got, _transport: Some(transport) })
}

async fn over_tcp() -> Result<Node> {
    let system = ActorSystem::create("bench", Default::default()).await?;
    let settings = RemoteSettings::default();
    let remote = RemoteSystem::start(system.clone(), "127.0.0.1:0".parse()?, settings).await?;
    let remote = Arc::new(remote);
    remote.register_bincode::<Message>();
    let selecting = Arc::clone(&remote);
    let select: Select = Arc::new(move |path| selecting.actor_selection(path).expect("a path"));
    let (worker, got) = worker(&system, &select)?;
    remote.expose_actor(worker);
    let path = format!("{}/user/worker", remote.local_address);
    Ok(Node { path, select, got, _transport: None })
}

#[derive(Default)]
struct Figures {
    first_responses: Vec<Duration>,
    rates: Vec<f64>,
    out_of_order: u64,
    lost: u64,
}

impl Figures {
    async fn measure(&mut self, mut a: Node, mut b: Node) -> Result<()> {
        let worker = (a.select)(&b.path);
        let begun = Instant::now();
        worker.tell(Message::Question(a.path.clone()));
        timeout(Duration::from_secs(20), a.got.recv()).await?;
        self.first_responses.push(begun.elapsed());

        let begun = Instant::now();
        let sending = tokio::spawn(async move {
            (0..NUMBERS).for_each(|number| worker.tell(Message::Number(number)));
        });
        let (mut arrived, mut next, mut last) = (0, 0, begun);
        while arrived < NUMBERS
            && let Ok(Some(message)) = timeout(SILENCE, b.got.recv()).await
        {
            let Message::Number(number) = message else { continue };
            (arrived, last) = (arrived + 1, Instant::now());
            self.out_of_order += u64::from(number < next);
            next = next.max(number + 1);
        }
        sending.await?;
        self.rates.push(arrived as f64 / (last - begun).as_secs_f64());
        self.lost += NUMBERS - arrived;
        Ok(())
    }

    fn row(self, name: &str) -> [String; 5] {
        let first = self.first_responses.iter().map(Duration::as_secs_f64).collect();
        let all = NUMBERS as f64 * ROUNDS as f64;
        let percent = |messages: u64| format!("{:.1} %", messages as f64 / all * 100.0);
        [
            name.into(),
            format!("{:.1} ms", report::median(first) * 1e3),
            format!("{:.0} /s", report::median(self.rates.clone())),
            percent(self.out_of_order),
            percent(self.lost),
        ]
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let identity = DevCa::new("bench")?.identity(&["127.0.0.1"])?;
    let (mut quic, mut tcp) = (Figures::default(), Figures::default());
    for _ in 0..ROUNDS {
        quic.measure(over_quic(&identity).await?, over_quic(&identity).await?).await?;
        tcp.measure(over_tcp().await?, over_tcp().await?).await?;
    }
    let table = report::Table::new(["", "first response", "rate", "out of order", "lost"]);
    println!("{}", table.row(quic.row("this library")).row(tcp.row("atomr-remote over TCP")));
    Ok(())
}
