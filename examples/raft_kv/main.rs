//! A replicated key-value store: openraft over this library.
//!
//! ```text
//! cargo run --release --features openraft-0_10 --example raft_kv
//! ```
//!
//! Three processes hold the store, and clients write to it all the time. Then the leader is killed. At last a new
//! node joins, and gets the whole store as a snapshot, while the clients go on.
//!
//! The exit code is 0 only if no acknowledged write was lost, and no election happened while the leader was alive.
//!
//! `node.rs` shows how an application sets up Raft, `store.rs` is the store, and `clients.rs` writes to it.

mod clients;
mod node;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::{BufRead, BufReader};
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use cluster_quic::{ClusterTransport, Config, DevCa, Identity};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use clients::Cluster;
use store::Write;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The store is this large before the new node joins: so many values of 256 KiB.
const FILLING: usize = 600;
const WRITERS: usize = 4;
/// How long nothing but writes happens between two events.
const CALM: Duration = Duration::from_secs(2);
/// How long a node may take to join, even on a slow machine.
const LIMIT: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [id, certificates] => node::run(id.parse()?, certificates).await,
        _ => story().await,
    }
}

fn transport() -> Result<Config> {
    // So that a node that comes back hears its leader before it starts an election.
    let builder = Config::builder("raft-kv").dial_timeout(Duration::from_millis(500));
    Ok(builder.backoff_max(Duration::from_millis(100)).build()?)
}

fn identity(certificates: &str) -> Result<Identity> {
    let file = |name| format!("{certificates}/{name}.pem");
    Ok(Identity::from_pem_files(file("node"), file("node-key"), file("ca"))?)
}

/// A process with a node. Dropping it kills the process.
struct Process {
    id: u64,
    child: Child,
    address: String,
}

impl Process {
    fn start(id: u64, certificates: &str) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args([&id.to_string(), certificates])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut address = String::new();
        BufReader::new(child.stdout.take().ok_or("no output")?).read_line(&mut address)?;
        Ok(Self { id, child, address: address.trim().to_owned() })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn story() -> Result<()> {
    let folder = std::env::temp_dir().join(format!("raft_kv-{}", std::process::id()));
    DevCa::new("raft-kv")?.write_to(&folder, "node", &["127.0.0.1"])?;
    let certificates = folder.to_str().ok_or("the folder for temporary files has an odd name")?;
    let told = tell(certificates).await;
    std::fs::remove_dir_all(&folder)?;
    told
}

async fn tell(certificates: &str) -> Result<()> {
    let own = ClusterTransport::bind(transport()?, &identity(certificates)?)?;
    let cluster = Cluster::new(own.clone());
    let start = |id| -> Result<Process> {
        let process = Process::start(id, certificates)?;
        cluster.add(id, &process.address)?;
        Ok(process)
    };
    let show = Show(Instant::now(), &cluster);

    let mut processes = vec![start(1)?, start(2)?, start(3)?];
    let member = |process: &Process| (process.id, process.address.clone());
    let members: BTreeMap<_, _> = processes.iter().map(member).collect();
    cluster.node(1)?.call::<()>("found", &members).await?;
    let first = cluster.leader().await?;
    show.event(format!("node {} leads a cluster of three", first.node));
    let mut clients = cluster.start_clients();
    show.rows_during(sleep(CALM)).await;

    show.event(format!("the store grows by {} MB", FILLING * 256 / 1000));
    show.rows_during(fill(&cluster)).await;
    let before = cluster.leader().await?;

    show.event(format!("node {}, the leader, is killed", before.node));
    cluster.remove(before.node);
    processes.retain(|process| process.id != before.node); // This kills it.
    let second = show.rows_during(cluster.leader()).await?;
    show.event(format!("node {} is the new leader", second.node));
    show.rows_during(sleep(CALM)).await;

    show.event("node 4 joins, and gets the whole store as a snapshot".to_owned());
    let joining = Instant::now();
    let new = start(4)?;
    let members = BTreeSet::from_iter(cluster.ids());
    let leader = cluster.node(second.node)?;
    let join = leader.call::<()>("add", &(new.id, &new.address, members)).within(LIMIT);
    show.rows_during(join).await?;
    show.event(format!("node 4 is a member after {:.1} s", joining.elapsed().as_secs_f32()));
    show.rows_during(sleep(CALM)).await;
    let last = cluster.leader().await?;

    cluster.done.store(true, Relaxed);
    while clients.join_next().await.is_some() {}
    let lost = cluster.lost(&cluster.node(4)?).await?;
    let written: u64 = cluster.written.iter().map(|written| written.load(Relaxed)).sum();
    let unasked = (before.term - first.term) + (last.term - second.term);
    println!("\nacknowledged writes                       {written:7}");
    println!("of these missing at node 4                {lost:7}");
    println!("elections while the leader was alive      {unasked:7}");
    own.shutdown(Duration::from_secs(1)).await;
    match (lost, unasked) {
        (0, 0) => Ok(()),
        _ => Err("this is not what the library promises".into()),
    }
}

/// Makes the store large, so that a snapshot takes a while.
async fn fill(cluster: &Arc<Cluster>) {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let cluster = Arc::clone(cluster);
        writers.spawn(async move {
            for number in (writer..FILLING).step_by(WRITERS) {
                let write = Write { key: format!("filling-{number}"), value: "x".repeat(256_000) };
                cluster.write(&write).await;
            }
        });
    }
    while writers.join_next().await.is_some() {}
}

/// Prints what happens, with the time since the beginning.
struct Show<'a>(Instant, &'a Cluster);

impl Show<'_> {
    fn event(&self, text: String) {
        println!("{:5.1} s   {text}", self.0.elapsed().as_secs_f32());
    }

    /// Prints what the clients see until `end`.
    async fn rows_during<T>(&self, end: impl Future<Output = T>) -> T {
        let mut end = pin!(end);
        let mut tick = interval(Duration::from_millis(500));
        tick.tick().await;
        let count = || self.1.written.iter().map(|written| written.load(Relaxed)).sum::<u64>();
        let mut before = count();
        loop {
            tokio::select! {
                end = &mut end => return end,
                _ = tick.tick() => {
                    let (now, slowest) = (count(), std::mem::take(&mut *self.1.slowest.lock().unwrap()));
                    let writes = now - before;
                    self.event(match writes {
                        0 => "       no writes".to_owned(),
                        _ => format!("   {writes:6} writes, the slowest took {:4} ms", slowest.as_millis()),
                    });
                    before = now;
                }
            }
        }
    }
}
