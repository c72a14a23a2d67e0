//! A shop with a cart for each customer, and a singleton that numbers the orders. Three members serve a front end, while one is replaced
//! and one is killed. The example exits with 0 only if each order has all its items and a number of its own, and each abandoned cart expires.
//!
//! ```sh
//! cargo run --example shop --features sqlite
//! ```
//!
//! `member` has the cluster code, `entities` the actors and `store` their data. This file starts the members, and is the front end.

mod entities;
mod member;
mod store;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster_quic::atomr::{Entities, EntityRef};
use cluster_quic::{Address, ClusterSecret, ClusterTransport, Config};
use futures_util::future::try_join_all;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{sleep, timeout};

use crate::entities::CartMessage;
use crate::store::Store;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(15);
const ABANDONED_CARTS: usize = 30;
const CUSTOMERS_AT_ONCE: usize = 20;
const ITEMS_PER_ORDER: u64 = 5;

/// Prints its address, reads the seeds, and serves until its standard input ends.
async fn run_member(secret: ClusterSecret, database: String) -> Result {
    let config = Config::builder("shop").build()?;
    let identity = secret.identity(&config)?;
    let node = ClusterTransport::bind(config, &identity)?;
    println!("{}", node.address());
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    let seeds = input.next_line().await?.ok_or("no seeds")?;
    let store = Store::open(Path::new(&database))?;
    member::serve(&node, &Vec::from_iter(seeds.split(' ')), store, input.next_line()).await
}

struct Process {
    address: Address,
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    async fn start(secret: &str, database: &Path) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.env("SHOP_SECRET", secret).env("SHOP_STORE", database);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut output = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        let address = output.next_line().await?.ok_or("a member did not start")?.parse()?;
        Ok(Self { address, child, output })
    }

    async fn join(&mut self, seeds: &[Address]) -> Result {
        let seeds = Vec::from_iter(seeds.iter().map(Address::to_string)).join(" ") + "\n";
        self.child.stdin.as_mut().ok_or("no pipe")?.write_all(seeds.as_bytes()).await?;
        self.output.next_line().await?.ok_or("a member did not join")?;
        Ok(())
    }
}

/// Places one order after another, each as a new customer. Returns their numbers, and the longest that one has taken.
async fn go_shopping(
    carts: &Entities<CartMessage>,
    id: usize,
    is_over: &AtomicBool,
) -> Result<(Vec<u64>, Duration)> {
    let (mut numbers, mut slowest) = (Vec::new(), Duration::ZERO);
    while !is_over.load(Ordering::Relaxed) {
        let (cart, begin) = (carts.get(format!("{id}-{}", numbers.len()))?, Instant::now());
        for item in 0..ITEMS_PER_ORDER {
            add(&cart, item, Duration::from_hours(1)).await;
            sleep(Duration::from_millis(50)).await;
        }
        let order = until_ok(async || cart.ask(CartMessage::Checkout, TIMEOUT).await.ok()).await;
        let number = order.order_number.ok_or("an order has no number")?;
        if !order.items.iter().copied().eq(0..ITEMS_PER_ORDER) {
            return Err(format!("order {number} has the items {:?}", order.items).into());
        }
        numbers.push(number);
        slowest = slowest.max(begin.elapsed());
    }
    Ok((numbers, slowest))
}

async fn add(cart: &EntityRef<CartMessage>, item: u64, keep_for: Duration) {
    until_ok(async || {
        cart.ask(|done| CartMessage::Add { item, keep_for, done }, TIMEOUT).await.ok()
    })
    .await;
}

/// An ask fails if the killed process may have handled it.
async fn until_ok<T>(attempt: impl AsyncFn() -> Option<T>) -> T {
    loop {
        match attempt().await {
            Some(response) => return response,
            None => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn demo(folder: &Path) -> Result {
    let (secret, begin) = (ClusterSecret::generate()?, Instant::now());
    let say = |text: &str| println!("{:4.1} s  {text}", begin.elapsed().as_secs_f64());
    let database = folder.join("shop.db");
    let store = Store::create(&database)?;
    let mut processes = try_join_all((0..3).map(|_| Process::start(&secret, &database))).await?;
    let seeds = Vec::from_iter(processes.iter().map(|process| process.address.clone()));
    say("three processes have started; they found the cluster after 5 s");
    try_join_all(processes.iter_mut().map(|process| process.join(&seeds))).await?;

    let client = ClusterTransport::client(&secret.parse::<ClusterSecret>()?)?;
    let (carts, is_over) = (member::carts(&client, &seeds)?, AtomicBool::new(false));
    let customers =
        try_join_all((0..CUSTOMERS_AT_ONCE).map(|id| go_shopping(&carts, id, &is_over)));
    let operator = async {
        say(&format!("{CUSTOMERS_AT_ONCE} customers are shopping"));
        sleep(Duration::from_secs(1)).await;
        let mut new = Process::start(&secret, &database).await?;
        new.join(&seeds).await?;
        let mut old = std::mem::replace(&mut processes[0], new);
        // This closes its standard input.
        if !old.child.wait().await?.success() {
            return Err("a member did not leave cleanly".into());
        }
        say("a new process has joined, and an old one has left");
        for n in 0..ABANDONED_CARTS {
            add(&carts.get(format!("abandoned-{n}"))?, 0, Duration::from_secs(3)).await;
        }
        say(&format!("{ABANDONED_CARTS} carts are abandoned, and expire in 3 s"));
        processes[1].child.kill().await?;
        say("another one is killed with SIGKILL; its carts wait for about 7 s");
        sleep(Duration::from_secs(2)).await;
        is_over.store(true, Ordering::Relaxed);
        Ok(())
    };
    let (customers, ()) = tokio::try_join!(customers, operator)?;

    let numbers = Vec::from_iter(customers.iter().flat_map(|(numbers, _)| numbers));
    if BTreeSet::from_iter(&numbers).len() < numbers.len() {
        return Err("two orders have the same number".into());
    }
    let slowest = customers.iter().map(|(_, slowest)| *slowest).max().unwrap_or_default();
    say(&format!(
        "all {} orders have their items, and numbers of their own; the slowest took {slowest:.1?}",
        numbers.len()
    ));
    while !store.clone().open_carts().await?.is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    say("all abandoned carts have expired without a message, also those of the killed member");
    client.shutdown(Duration::ZERO).await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result {
    if let (Ok(secret), Ok(database)) = (std::env::var("SHOP_SECRET"), std::env::var("SHOP_STORE"))
    {
        let result =
            run_member(secret.parse()?, database).await.inspect_err(|error| eprintln!("{error}"));
        // The runtime would wait for the read of the standard input.
        std::process::exit(result.is_err().into());
    }
    let folder = std::env::temp_dir().join(format!("cluster-quic-shop-{}", std::process::id()));
    std::fs::create_dir(&folder)?;
    let result = timeout(Duration::from_secs(90), demo(&folder)).await;
    std::fs::remove_dir_all(&folder)?;
    result.map_err(|_| "the orders were not served in time, or a cart has not expired")?
}
