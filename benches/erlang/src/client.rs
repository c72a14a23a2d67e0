//! Runs a load and times it, in the same way for all subjects that are written in Rust.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail, ensure};
use harness::call_rate;
use harness::report::percentile;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use crate::load::{Load, Shape};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// In the server: how many tells its receivers have handled.
pub(crate) static COUNTED: AtomicU64 = AtomicU64::new(0);

/// A sender whose `tell` never waits yields after so many, as Erlang's scheduler makes a process do.
const TELLS_PER_TURN: usize = 256;

/// NaN for what was not measured.
pub(crate) struct Figures {
    pub(crate) per_second: f64,
    pub(crate) ask_p99_ms: f64,
    pub(crate) gossip_p99_ms: f64,
}

impl Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.per_second, self.ask_p99_ms, self.gossip_p99_ms)
    }
}

impl FromStr for Figures {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let numbers: Vec<f64> =
            line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let [per_second, ask_p99_ms, gossip_p99_ms] = numbers[..] else {
            bail!("not three numbers")
        };
        Ok(Self { per_second, ask_p99_ms, gossip_p99_ms })
    }
}

/// Each message has its own copy of the payload.
pub(crate) trait Client: Send + Sync + 'static {
    fn tell(&self, target: usize) -> impl Future<Output = Result<()>> + Send;
    /// Without a `target`, to an actor that gets no tells.
    fn ask(&self, target: Option<usize>) -> impl Future<Output = Result<()>> + Send;
    /// Asks for the server's [`COUNTED`].
    fn counted(&self) -> impl Future<Output = Result<u64>> + Send;
}

pub(crate) async fn measure(client: impl Client, load: &Load, time: Duration) -> Result<Figures> {
    let client = Arc::new(client);
    let mut ask_p99_ms = f64::NAN;
    let per_second = match load.shape {
        Shape::Tells { count, senders } => {
            tells(Arc::clone(&client), count / 10, senders, load.targets).await?;
            tells(client, count, senders, load.targets).await?
        }
        Shape::Starts => tells(client, load.targets, 1, load.targets).await?,
        Shape::Asks { askers } => asks(&client, &vec![None; askers], time).await?,
        Shape::SeparateAsks { askers, tells_before } => {
            tells(Arc::clone(&client), tells_before, 1, load.targets).await?;
            asks(&client, &Vec::from_iter((0..askers).map(Some)), time).await?
        }
        Shape::AskBesideFlood { count } => {
            tells(Arc::clone(&client), count / 10, 1, 1).await?;
            let flood = tokio::spawn(tells(Arc::clone(&client), count, 1, 1));
            let mut times_ms = Vec::new();
            while !flood.is_finished() {
                let begun = Instant::now();
                client.ask(None).await?;
                times_ms.push(begun.elapsed().as_secs_f64() * 1e3);
            }
            ask_p99_ms = percentile(&times_ms, 99.0);
            flood.await??
        }
    };
    Ok(Figures { per_second, ask_p99_ms, gossip_p99_ms: f64::NAN })
}

async fn tells(
    client: Arc<impl Client>,
    count: usize,
    senders: usize,
    targets: usize,
) -> Result<f64> {
    let goal = client.counted().await? + count as u64;
    let (begun, mut tasks) = (Instant::now(), JoinSet::new());
    for _ in 0..senders {
        let client = Arc::clone(&client);
        tasks.spawn(async move {
            for n in 1..=count / senders {
                client.tell(n % targets).await?;
                if n % TELLS_PER_TURN == 0 {
                    yield_now().await;
                }
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;
    while client.counted().await? < goal {
        ensure!(begun.elapsed() < TIMEOUT, "tells are missing");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(count as f64 / begun.elapsed().as_secs_f64())
}

/// Each of the `targets` has an asker. They warm up for a tenth of the `time`.
async fn asks(client: &Arc<impl Client>, targets: &[Option<usize>], time: Duration) -> Result<f64> {
    let asker = |&target: &Option<usize>| {
        let client = Arc::clone(client);
        move |_| {
            let client = Arc::clone(&client);
            async move { client.ask(target).await }
        }
    };
    call_rate(targets.iter().map(asker), time / 10).await?;
    call_rate(targets.iter().map(asker), time).await
}
