//! A sharded cache in four processes goes through a rolling upgrade that adds a field, and then loses a node. The service
//! is in `service.rs`; this file starts the processes and is their client.
//!
//! ```sh
//! cargo run --features foca --example sharded_cache
//! ```

mod service;

use std::error::Error;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster_quic::foca::{Swim, lan};
use cluster_quic::{Address, ClusterTransport, Config, DevCa, Method};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use service::{Cache, WATCH};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// The cached type before the upgrade.
#[derive(Clone, Serialize, Deserialize)]
struct Old {
    stock: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct New {
    #[serde(default)]
    note: Option<String>,
    stock: u64,
}

const MEMBERS: Method<(), usize> = Method::new("admin/members");
const KEYS: u64 = 200;
const LIMIT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [version, certs, port, all] if version == "old" => member::<Old>(certs, port, all).await,
        [_, certs, port, all] => member::<New>(certs, port, all).await,
        _ => {
            let certs = std::env::temp_dir().join(format!("sharded-cache-{}", std::process::id()));
            let result = demo(&certs).await;
            std::fs::remove_dir_all(certs)?;
            result
        }
    }
}

fn bind(certs: &Path, port: u16) -> Result<ClusterTransport> {
    let config = Config::builder("cache").bind(([127, 0, 0, 1], port).into()).build()?;
    Ok(ClusterTransport::bind(config, &DevCa::load_or_create(certs)?.identity(&["127.0.0.1"])?)?)
}

/// Runs a member until its standard input ends. `all` has the addresses of the configured members, with commas between them.
async fn member<V>(certs: &str, port: &str, all: &str) -> Result
where
    V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let node = bind(certs.as_ref(), port.parse()?)?;
    let configured = all.split(',').map(str::parse).collect::<std::result::Result<Vec<_>, _>>()?;
    let swim = Swim::start(&node, lan(4))?;
    Cache::<V>::start(&node, &configured, &swim)?;
    swim.join(configured);
    MEMBERS.serve_with(&node, swim.group(), |all, _, ()| async move { Ok(all.members().len()) })?;
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    swim.leave().await;
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

fn spawn(version: &str, certs: &Path, own: &Address, all: &[Address]) -> Result<Child> {
    let all = Vec::from_iter(all.iter().map(Address::to_string)).join(",");
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(version).arg(certs).args([own.port().to_string(), all]).kill_on_drop(true);
    Ok(command.stdin(Stdio::piped()).spawn()?)
}

/// Addresses whose ports were free a moment ago.
fn free_addresses() -> Result<Vec<Address>> {
    let address = |socket: &std::io::Result<UdpSocket>| {
        let port = socket.as_ref().map_err(|error| error.to_string())?.local_addr()?.port();
        Ok(Address::new("cache", "127.0.0.1", port)?)
    };
    [(); 4].map(|()| UdpSocket::bind("127.0.0.1:0")).iter().map(address).collect()
}

struct Client {
    node: ClusterTransport,
    requests: u64,
}

impl Client {
    /// Writes through one member and reads through another, without retries, until `done`.
    async fn keep_busy<T>(
        &mut self,
        through: [&Address; 2],
        done: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (finished, is_finished) = tokio::sync::watch::channel(false);
        let busy = async {
            while !*is_finished.borrow() {
                let key = format!("busy/{}", self.requests % KEYS);
                let item = New { stock: self.requests, note: Some("new".into()) };
                Cache::PUT.call(&self.node, through[0], &(key.clone(), item)).await?;
                Cache::<New>::GET.call(&self.node, through[1], &key).await?;
                self.requests += 2;
            }
            Ok(())
        };
        let done = async {
            let done = timeout(LIMIT, done).await?;
            finished.send_replace(true);
            done
        };
        Ok(tokio::try_join!(busy, done)?.1)
    }

    /// How many of the first keys have their value.
    async fn hits(&self, through: &Address) -> Result<u64> {
        let mut hits = 0;
        for n in 0..KEYS {
            let item = Cache::<New>::GET.call(&self.node, through, &format!("item/{n}")).await?;
            hits += u64::from(item.is_some_and(|item| item.stock == n));
        }
        Ok(hits)
    }
}

/// Waits until each of `members` counts so many, and shards have had time to refill.
async fn agreed(node: &ClusterTransport, members: &[Address]) -> Result {
    for member in members {
        while MEMBERS.call(node, member, &()).await != Ok(members.len()) {
            sleep(Duration::from_millis(20)).await;
        }
    }
    sleep(Duration::from_millis(500)).await;
    Ok(())
}

async fn demo(certs: &Path) -> Result {
    let (node, begin) = (bind(certs, 0)?, Instant::now());
    let say = |text: String| println!("{:5.1} s  {text}", begin.elapsed().as_secs_f64());
    let members = free_addresses()?;
    let processes = members.iter().map(|own| spawn("old", certs, own, &members));
    let mut processes = processes.collect::<Result<Vec<_>>>()?;
    timeout(LIMIT, agreed(&node, &members)).await??;
    for n in 0..KEYS {
        Cache::PUT.call(&node, &members[0], &(format!("item/{n}"), Old { stock: n })).await?;
    }
    say(format!("four members hold {KEYS} keys"));

    let (key, mut changes) =
        ("price".to_owned(), WATCH.subscribe(&node, &members[1], &"price".into()).await?);
    for stock in [1, 2] {
        Cache::PUT.call(&node, &members[0], &(key.clone(), Old { stock })).await?;
        let changed = timeout(LIMIT, changes.recv()).await?.ok_or("the watch has ended")??;
        let read = Cache::<Old>::GET.call(&node, &members[2], &changed).await?;
        read.filter(|item| item.stock == stock).ok_or("a read was stale")?;
    }
    say("a watch has seen both changes of a key, and each read has seen the last write".into());

    let mut client = Client { node: node.clone(), requests: 0 };
    for (n, process) in processes.iter_mut().enumerate() {
        let others = [1, 2, 3].map(|step| members[(n + step) % 4].clone());
        let upgrade = async {
            // This closes its standard input.
            process.wait().await?;
            agreed(&node, &others).await?;
            *process = spawn("new", certs, &members[n], &members)?;
            agreed(&node, &members).await
        };
        client.keep_busy([&others[0], &others[1]], upgrade).await?;
        say(format!(
            "{} is upgraded; {} requests so far, and none has failed",
            members[n], client.requests
        ));
    }
    let hits = client.hits(&members[2]).await?;
    say(format!("{hits} of {KEYS} keys have survived the restarts"));
    (hits == KEYS).then_some(()).ok_or("keys were lost")?;

    processes[3].kill().await?;
    timeout(LIMIT, agreed(&node, &members[..3])).await??;
    let hits = client.hits(&members[0]).await?;
    say(format!("{} was killed; the others have {hits} of {KEYS} keys", members[3]));
    (hits == KEYS).then_some(()).ok_or("keys were lost")?;
    client.keep_busy([&members[0], &members[1]], agreed(&node, &members[..3])).await?;
    say("two replicas of each key are enough, so they still take writes".into());
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}
