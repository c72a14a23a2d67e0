//! Three processes form an atomr cluster, which runs a counter as a singleton. The example kills the counter's process, and exits
//! with 0 only if another one then serves the counter.
//!
//! ```sh
//! cargo run --example atomr_singleton
//! ```

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::process::Stdio;
use std::time::{Duration, Instant};

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Entity, Instance, ReplyTo};
use cluster_quic::{ClusterSecret, ClusterTransport, Config};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{interval, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Short, so that the takeover is quick. A member that is paused for this long is removed, so the default is 20 s.
const LEASE: Duration = Duration::from_secs(8);

/// How often each member increments the counter, and how long it waits for the reply.
const PERIOD: Duration = Duration::from_millis(500);

/// The count is in memory, so it is lost with its process.
struct Counter {
    host: String,
    count: u64,
}

/// The reply is the new count, and the address of the counter's node.
#[derive(Serialize, Deserialize)]
struct Increment(ReplyTo<(u64, String)>);

impl Entity for Counter {
    type Msg = Increment;

    async fn handle(&mut self, _: &Instance<Self>, Increment(reply): Increment) {
        self.count += 1;
        reply.send((self.count, self.host.clone()));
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
    let host = node.address().to_string();
    let counter = cluster
        .singleton("counter", move |_| ready(Ok(Counter { host: host.clone(), count: 0 })))?;

    let mut ticks = interval(PERIOD);
    loop {
        tokio::select! {
                    _ = ticks.tick() => {}
                    removal = cluster.removed() => {
        // A return would wait for worker threads that may be deadlocked.
        eprintln!("{removal}");
        std::process::exit(1);
        }
                    _ = input.next_line() => return Ok(cluster.leave().await?),
                }
        // The asks time out until the cluster is founded, and until another member has taken over from a dead one.
        if let Ok((count, host)) = counter.ask(Increment, PERIOD).await {
            println!("gets count {count} from {host}");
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
    let (mut clients, mut host, mut responses) = (HashSet::new(), String::new(), 0);
    while clients.len() < 3 || responses < 6 {
        let (client, server) = response().await?;
        clients.insert(client);
        (host, responses) = (server, responses + 1);
    }

    members.get_mut(&host).ok_or("unknown server")?.kill().await?;
    let killed = Instant::now();
    say(&format!("{host} is killed with SIGKILL; its lease is {LEASE:?}"));
    while response().await?.1 == host {}
    say(&format!("another member serves the counter, {:.1?} after the kill", killed.elapsed()));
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
