//! Three processes form an atomr cluster, and its oldest member serves a counter. The example kills that process, and exits with 0
//! only if another one then serves the counter.
//!
//! ```sh
//! cargo run --example atomr_singleton
//! ```

use std::collections::{HashMap, HashSet};
use std::process::Stdio;
use std::time::{Duration, Instant};

use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{Cluster, ReplyTo};
use cluster_quic::{ClusterSecret, ClusterTransport, Config};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{interval, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Short, so that the takeover is quick. A member that is paused for this long is removed too, so the default is 20 s.
const LEASE: Duration = Duration::from_secs(3);

/// How often each member increments the counter, and how long it waits for the reply.
const PERIOD: Duration = Duration::from_millis(500);

/// Runs on every member, but serves only on the oldest. The count is in memory, so it is lost with its process.
struct Counter {
    cluster: Cluster,
    count: u64,
}

/// The reply is the new count.
#[derive(Serialize, Deserialize)]
struct Increment(ReplyTo<u64>);

#[async_trait]
impl Actor for Counter {
    type Msg = Increment;

    async fn handle(&mut self, _: &mut Context<Self>, Increment(reply): Increment) {
        // Check for each message: this process may have been paused, and replaced meanwhile.
        if self.cluster.is_oldest() {
            self.count += 1;
            reply.send(self.count);
        }
    }
}

/// Prints its address, reads the seeds, and runs until its standard input ends.
async fn member(secret: ClusterSecret) -> Result {
    let config = Config::builder("demo").build()?;
    let identity = secret.identity(&config)?;
    let node = ClusterTransport::bind(config, &identity)?;
    println!("{}", node.address());
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    let seeds = input.next_line().await?.ok_or("no seeds")?;

    let system = ActorSystem::create("demo", Default::default()).await?;
    let cluster = Cluster::builder(&system, &node).lease(LEASE).join(seeds.split(' '))?;
    let (actors, handle) = (cluster.actors(), cluster.clone());
    let counter = Props::create(move || Counter { cluster: handle.clone(), count: 0 });
    actors.expose_actor(system.actor_of(counter, "counter")?);

    let mut ticks = interval(PERIOD);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            removal = cluster.removed() => return Err(removal.into()),
            _ = input.next_line() => return Ok(cluster.leave().await?),
        }
        let Some(oldest) = cluster.oldest() else { continue };
        let counter = actors.handle_at(&format!("{}/user/counter", oldest.address))?;
        // The asks fail while the oldest member is dead but not yet removed.
        if let Ok(count) = counter.ask(Increment, PERIOD).await {
            println!("gets count {count} from {}", oldest.address);
        }
    }
}

async fn demo(members: &mut HashMap<String, Child>) -> Result {
    let (secret, begin) = (ClusterSecret::generate()?, Instant::now());
    let say = |text: &str| {
        let text = text.replace("akka.quic://demo@127.0.0.1:", "node ");
        println!("{:4.1} s  {text}", begin.elapsed().as_secs_f64());
    };
    let (sender, mut output) = mpsc::unbounded_channel();
    for _ in 0..3 {
        let mut command = Command::new(std::env::current_exe()?);
        command.env("DEMO_SECRET", &secret).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        let address = lines.next_line().await?.ok_or("a member did not start")?;
        members.insert(address.clone(), child);
        let sender = sender.clone();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let _ = sender.send((address.clone(), line));
            }
        });
    }
    let seeds = Vec::from_iter(members.keys().cloned()).join(" ") + "\n";
    for child in members.values_mut() {
        child.stdin.as_mut().ok_or("no pipe")?.write_all(seeds.as_bytes()).await?;
    }
    say("three processes have started; they found the cluster after 5 s");

    // Shows the next response, and returns its client and its server.
    let mut response = async || -> Result<(String, String)> {
        let (client, line) = output.recv().await.ok_or("no output")?;
        say(&format!("{client} {line}"));
        Ok((client, line.rsplit_once(" from ").ok_or("unexpected output")?.1.into()))
    };
    let (mut clients, mut oldest, mut responses) = (HashSet::new(), String::new(), 0);
    while clients.len() < 3 || responses < 6 {
        let (client, server) = response().await?;
        clients.insert(client);
        (oldest, responses) = (server, responses + 1);
    }

    members.get_mut(&oldest).ok_or("unknown server")?.kill().await?;
    let killed = Instant::now();
    say(&format!("{oldest}, the oldest, is killed with SIGKILL; its lease is {LEASE:?}"));
    while response().await?.1 == oldest {}
    say(&format!("the next oldest serves the counter, {:.1?} after the kill", killed.elapsed()));
    say("the count is not persisted, so it has started again at 1");
    Ok(())
}

#[tokio::main]
async fn main() -> Result {
    if let Ok(secret) = std::env::var("DEMO_SECRET") {
        let result = member(secret.parse()?).await.inspect_err(|error| eprintln!("{error}"));
        // The runtime would wait for the read of the standard input.
        std::process::exit(result.is_err().into());
    }
    let mut members = HashMap::new();
    let result = timeout(Duration::from_secs(30), demo(&mut members)).await;
    for child in members.values_mut() {
        child.kill().await?;
    }
    result.map_err(|_| "the counter was not served in time")?
}
