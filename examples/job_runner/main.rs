//! Three worker processes run jobs. One drains on SIGTERM, and one is killed. The service is in `service.rs`; this file starts the
//! processes and is their client. It exits with 0 only if no job fails but that of the killed worker.
//!
//! ```sh
//! cargo run --example job_runner --features foca
//! ```

mod service;

use std::collections::HashMap;
use std::error::Error;
use std::hash::{DefaultHasher, Hasher};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster_quic::foca::{Swim, lan};
use cluster_quic::{
    Address, CallContext, CallError, ClusterTransport, Config, ConfigBuilder, DevCa, MethodError,
    WeakTransport,
};
use futures_util::TryStreamExt;
use service::{CANCEL, Job, JobError, Log, Worker, submit};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const TOKEN: &str = "open sesame";
const WORKERS: usize = 3;

#[tokio::main]
async fn main() -> Result {
    if let [certs, seed] = &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        return worker(certs.as_ref(), seed).await;
    }
    let certs = std::env::temp_dir().join(format!("job-runner-{}", std::process::id()));
    let result = timeout(Duration::from_secs(120), demo(&certs)).await;
    std::fs::remove_dir_all(certs)?;
    result?
}

fn bind(certs: &Path, config: ConfigBuilder) -> Result<ClusterTransport> {
    let identity = DevCa::load_or_create(certs)?.identity(&["127.0.0.1"])?;
    Ok(ClusterTransport::bind(config.build()?, &identity)?)
}

/// Prints its address, and another line once it knows all workers.
async fn worker(certs: &Path, seed: &str) -> Result {
    let terminated = terminated()?;
    let node = bind(certs, Config::builder("jobs").defer_serving())?;
    println!("{}", node.address());
    let swim = Swim::start(&node, lan(WORKERS as u32))?;
    swim.join_at((!seed.is_empty()).then_some(seed))?;
    while swim.all_members().len() < WORKERS {
        sleep(Duration::from_millis(20)).await;
    }
    let worker = Worker::start(&node, swim, TOKEN)?;
    println!("ready");
    terminated.await;
    timeout(Duration::from_secs(60), worker.drain()).await?;
    let report = node.shutdown(Duration::from_secs(10)).await;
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
    let (mut workers, mut outputs, mut seed) = (HashMap::new(), Vec::new(), None);
    for _ in 0..WORKERS {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(certs).arg(seed.clone().unwrap_or_default()).kill_on_drop(true);
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        let address: String = lines.next_line().await?.ok_or("a worker did not start")?;
        workers.insert(address.parse()?, child);
        seed.get_or_insert(address);
        outputs.push(lines);
    }
    for lines in &mut outputs {
        lines.next_line().await?.ok_or("a worker did not join")?;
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
    async fn new(
        node: &WeakTransport,
        through: &Address,
        name: &str,
        size: usize,
        steps: u32,
    ) -> Result<Self> {
        let (job, input) = (Job { name: name.into(), steps }, name.repeat(size / name.len()));
        let (worker, log) = submit(node, through, &job, input.as_bytes()).await.map_err(debug)?;
        let mut digest = DefaultHasher::new();
        digest.write(input.as_bytes());
        Ok(Self { job, worker, log, digest: digest.finish() })
    }

    /// Reads the log to its end, and checks it.
    async fn succeeds(self) -> Result {
        let lines: Vec<_> = self.log.try_collect().await.map_err(debug)?;
        let is_whole = lines.len() == self.job.steps as usize + 1;
        ensure(is_whole && lines.last() == Some(&format!("digest {:x}", self.digest)), &lines)
    }

    async fn error(self) -> Result<MethodError<JobError>> {
        Ok(self.log.try_collect::<Vec<_>>().await.err().ok_or("the job has not failed")?)
    }
}

fn debug(error: impl std::fmt::Debug) -> Box<dyn Error> {
    format!("unexpected: {error:?}").into()
}

fn ensure(expected: bool, what: impl std::fmt::Debug) -> Result {
    if expected { Ok(()) } else { Err(debug(what)) }
}

async fn demo(certs: &Path) -> Result {
    let (client, begin) = (bind(certs, Config::builder("jobs"))?, Instant::now());
    let say = |text: String| println!("{:5.1} s  {text}", begin.elapsed().as_secs_f64());
    let node = &client.with_context(&CallContext::new().with("token", TOKEN)?);
    let mut workers = spawn_workers(certs).await?;
    let any = workers.keys().next().ok_or("no worker")?.clone();
    say(format!("{WORKERS} workers have joined by one seed"));

    let error = CANCEL.call(&client, &any, &"large".into()).await;
    ensure(matches!(error, Err(MethodError::Call { error: CallError::Refused(_), .. })), error)?;
    say("a client without the token is refused".into());

    Submitted::new(node, &any, "large", 50_000_000, 3).await?.succeeds().await?;
    say("a job with an input of 50 MB has the right digest".into());

    let endless = Submitted::new(node, &any, "endless", 1000, u32::MAX).await?;
    CANCEL.call(node, &endless.worker, &endless.job.name).await.map_err(debug)?;
    let error = endless.error().await?;
    ensure(error == MethodError::Application(JobError::Cancelled), error)?;
    say("a cancelled job's log ends with its error".into());

    let drained = Submitted::new(node, &any, "drained", 1000, 30).await?;
    let killed = Submitted::new(node, &any, "killed", 1000, u32::MAX).await?;
    let spared = Submitted::new(node, &any, "spared", 1000, 50).await?;
    let [mut draining, mut dying, _spared] = [&drained, &killed, &spared]
        .map(|job| workers.remove(&job.worker))
        .map(|worker| worker.expect("each job goes to an idle worker"));
    say("three jobs have gone to three workers".into());

    let terminate = format!("kill -TERM {}", draining.id().ok_or("no process")?);
    Command::new("sh").args(["-c", &terminate]).status().await?;
    let (gone, through) = (drained.worker.clone(), spared.worker.clone());
    let mut meanwhile = 0;
    while draining.try_wait()?.is_none() {
        meanwhile += 1;
        Submitted::new(node, &through, &format!("job {meanwhile}"), 100_000, 1)
            .await?
            .succeeds()
            .await?;
    }
    drained.succeeds().await?;
    ensure(draining.wait().await?.success(), "the drain has failed")?;
    say(format!("{gone} has drained; its job and {meanwhile} others have succeeded"));

    dying.kill().await?;
    let (since, error) = (Instant::now(), killed.error().await?);
    ensure(matches!(error, MethodError::Call { .. }), &error)?;
    say(format!("a worker was killed, and its job has failed after {:.1?}", since.elapsed()));

    spared.succeeds().await?;
    Submitted::new(node, &through, "last", 1000, 1).await?.succeeds().await?;
    say("the last worker has finished its job, and takes new ones".into());
    client.shutdown(Duration::from_secs(1)).await;
    Ok(())
}
