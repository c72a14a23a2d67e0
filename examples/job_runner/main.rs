//! Three worker processes run jobs. One drains on SIGTERM, and one is killed. The service is in `service.rs`; this file starts the
//! processes and is their client. It exits with 0 only if no job fails but that of the killed worker.
//!
//! ```sh
//! cargo run --example job_runner
//! ```

mod service;

use std::collections::HashMap;
use std::error::Error;
use std::hash::{DefaultHasher, Hasher};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster_quic::group::Group;
use cluster_quic::status::{Code, Status};
use cluster_quic::{Address, ClusterTransport, Config, ConfigBuilder, DevCa};
use futures_util::TryStreamExt;
use service::{Job, Log, Worker, cancel, submit};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Only a node with this name in its certificate may submit jobs.
const SCHEDULER: &str = "scheduler.example.com";
const WORKERS: usize = 3;

#[tokio::main]
async fn main() -> Result {
    if let [certs] = &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        return worker(certs.as_ref()).await;
    }
    let certs = std::env::temp_dir().join(format!("job-runner-{}", std::process::id()));
    let result = timeout(Duration::from_secs(120), demo(&certs)).await;
    std::fs::remove_dir_all(certs)?;
    result?
}

fn bind(certs: &Path, name: &str, config: ConfigBuilder) -> Result<ClusterTransport> {
    let identity = DevCa::load_or_create(certs)?.identity(&["127.0.0.1", name])?;
    Ok(ClusterTransport::bind(config.build()?, &identity)?)
}

/// Prints its address, and runs jobs until SIGTERM.
async fn worker(certs: &Path) -> Result {
    let terminated = terminated()?;
    let node = bind(certs, "worker.example.com", Config::builder("jobs").defer_serving())?;
    Worker::start(&node, SCHEDULER)?;
    println!("{}", node.address());
    terminated.await;
    let report = node.shutdown(Duration::from_secs(60)).await;
    report.is_clean().then_some(()).ok_or(format!("work was lost: {report:?}").into())
}

#[cfg(unix)]
fn terminated() -> Result<impl Future<Output = Option<()>>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut signals = signal(SignalKind::terminate())?;
    Ok(async move { signals.recv().await })
}

#[cfg(not(unix))]
fn terminated() -> Result<std::future::Pending<()>> {
    Err("this example needs the signals of Unix".into())
}

async fn spawn_workers(certs: &Path) -> Result<HashMap<Address, Child>> {
    let mut workers = HashMap::new();
    for _ in 0..WORKERS {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child = command.arg(certs).kill_on_drop(true).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        workers.insert(lines.next_line().await?.ok_or("a worker did not start")?.parse()?, child);
    }
    Ok(workers)
}

/// A job that is running.
struct Submitted {
    job: Job,
    worker: Address,
    log: Log,
    digest: u64,
}

impl Submitted {
    async fn new(workers: &Group, name: &str, size: usize, steps: u32) -> Result<Self> {
        let (job, input) = (Job { name: name.into(), steps }, name.repeat(size / name.len()));
        let mut log = submit(workers, &job, input.as_bytes()).await?;
        let first = log.recv().await.ok_or("the log is empty")??;
        let worker = first.trim_start_matches("running at ").parse()?;
        let mut digest = DefaultHasher::new();
        digest.write(input.as_bytes());
        Ok(Self { job, worker, log, digest: digest.finish() })
    }

    /// Reads the log to its end, and checks it.
    async fn succeeds(self) -> Result {
        let lines: Vec<_> = self.log.try_collect().await?;
        let is_whole = lines.len() == self.job.steps as usize + 1;
        ensure(is_whole && lines.last() == Some(&format!("digest {:x}", self.digest)), &lines)
    }

    async fn error(self) -> Result<Status> {
        Ok(self.log.try_collect::<Vec<_>>().await.err().ok_or("the job has not failed")?.into())
    }
}

fn ensure(expected: bool, what: impl std::fmt::Debug) -> Result {
    if expected { Ok(()) } else { Err(format!("unexpected: {what:?}").into()) }
}

/// The workers other than that of `job`.
fn apart_from(workers: &Group, job: &Submitted) -> Group {
    let busy = job.worker.clone();
    workers.filter(move |worker| *worker != busy)
}

async fn demo(certs: &Path) -> Result {
    let (client, begin) = (bind(certs, SCHEDULER, Config::builder("jobs"))?, Instant::now());
    let say = |text: String| println!("{:5.1} s  {text}", begin.elapsed().as_secs_f64());
    let mut processes = spawn_workers(certs).await?;
    let workers = &Group::new(&client, processes.keys());
    say(format!("{WORKERS} workers have started"));

    let guest = bind(certs, "guest.example.com", Config::builder("jobs"))?;
    let refused = cancel(&Group::new(&guest, processes.keys()), "large").await;
    ensure(refused.as_ref().is_err_and(|error| error.code == Code::PermissionDenied), &refused)?;
    say("a client with another certificate is refused".into());

    Submitted::new(workers, "large", 50_000_000, 3).await?.succeeds().await?;
    say("a job with an input of 50 MB has the right digest".into());

    let endless = Submitted::new(workers, "endless", 1000, u32::MAX).await?;
    cancel(workers, &endless.job.name).await?;
    let error = endless.error().await?;
    ensure(error.code == Code::Cancelled, &error)?;
    say(format!("a job's log ends with its error: {error}"));

    let drained = Submitted::new(workers, "drained", 1000, 30).await?;
    let others = apart_from(workers, &drained);
    let killed = Submitted::new(&others, "killed", 1000, u32::MAX).await?;
    let spared = Submitted::new(&apart_from(&others, &killed), "spared", 1000, 50).await?;
    let [mut draining, mut dying] =
        [&drained, &killed].map(|job| processes.remove(&job.worker).expect("two workers"));
    say("three jobs run on three workers".into());

    let terminate = format!("kill -TERM {}", draining.id().ok_or("no process")?);
    Command::new("sh").args(["-c", &terminate]).status().await?;
    let (gone, mut meanwhile) = (drained.worker.clone(), 0);
    let others = async {
        while draining.try_wait()?.is_none() {
            meanwhile += 1;
            Submitted::new(workers, &format!("job {meanwhile}"), 100_000, 1)
                .await?
                .succeeds()
                .await?;
        }
        ensure(draining.wait().await?.success(), "the drain has failed")
    };
    tokio::try_join!(drained.succeeds(), others)?;
    say(format!("{gone} has drained; its job and {meanwhile} others have succeeded"));

    dying.kill().await?;
    let (since, error) = (Instant::now(), killed.error().await?);
    ensure(error.code == Code::Unavailable, &error)?;
    say(format!("a worker was killed, and its job has failed after {:.1?}", since.elapsed()));

    spared.succeeds().await?;
    Submitted::new(workers, "last", 1000, 1).await?.succeeds().await?;
    say("the last worker has finished its job, and takes new ones".into());
    client.shutdown(Duration::from_secs(1)).await;
    Ok(())
}
