//! The job runner. A client asks any worker for the least loaded one, uploads the job's input there, and follows its log.

use std::collections::HashMap;
use std::error::Error;
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::foca::Swim;
use cluster_quic::{
    Address, ClusterTransport, Feed, ItemReceiver, Method, MethodError, Peer, Subscription, Upload,
    WeakTransport,
};
use futures_util::Stream;
use futures_util::future::join_all;
use futures_util::stream::poll_fn;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) name: String,
    /// Each takes 100 ms.
    pub(crate) steps: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum JobError {
    /// The worker drains, and has not begun the job.
    Draining,
    NoWorker,
    Duplicate,
    Unknown,
    Incomplete,
    Cancelled,
}

const PICK: Method<(), Address, JobError> = Method::new("jobs/pick");
const LOAD: Method<(), usize, JobError> = Method::new("jobs/load");
const SUBMIT: Upload<Job, Vec<u8>, (), JobError> = Upload::new("jobs/submit");
const LOG: Feed<String, String, JobError> = Feed::new("jobs/log").finite();
pub(crate) const CANCEL: Method<String, (), JobError> = Method::new("jobs/cancel");

pub(crate) type Log = Subscription<String, JobError>;
type Line = Result<String, JobError>;

const CHUNK: usize = 256 << 10;

/// Submits a job through any worker, and returns the worker that runs it, and its log.
pub(crate) async fn submit(
    node: &WeakTransport,
    through: &Address,
    job: &Job,
    input: &[u8],
) -> Result<(Address, Log), MethodError<JobError>> {
    loop {
        let worker = PICK.call(node, through, &()).await?;
        let upload = async {
            let mut upload = SUBMIT.open(node, &worker, job).fail_fast().await?;
            for chunk in input.chunks(CHUNK) {
                upload.send(&chunk.to_vec()).await?;
            }
            upload.finish().await
        };
        match upload.await {
            Ok(()) => {}
            Err(MethodError::Application(JobError::Draining)) => continue,
            Err(MethodError::Call { error, .. }) if error.kind() == "shutting_down" => continue,
            Err(error) => return Err(error),
        }
        let log = LOG.subscribe(node, &worker, &job.name).fail_fast().await?;
        return Ok((worker, log));
    }
}

pub(crate) struct Worker {
    node: WeakTransport,
    swim: Swim,
    jobs: Mutex<HashMap<String, Running>>,
    /// Each job holds a receiver. The value says whether the worker drains.
    load: watch::Sender<bool>,
}

struct Running {
    cancel: Arc<Notify>,
    /// Until the client subscribes.
    log: Option<mpsc::Receiver<Line>>,
}

impl Worker {
    /// Serves the clients that know `token`.
    pub(crate) fn start(
        node: &ClusterTransport,
        swim: Swim,
        token: &'static str,
    ) -> Result<Arc<Self>, Box<dyn Error>> {
        let (jobs, load) = Default::default();
        let worker = Arc::new(Self { node: node.downgrade(), swim, jobs, load });
        node.intercept_incoming(move |request| async move {
            if request.context().get("token") != Some(token) {
                return Err("no valid token");
            }
            let _ = request.proceed().await;
            Ok(())
        })?;
        PICK.serve_with(node, worker.clone(), Self::pick)?;
        LOAD.serve_with(node, worker.clone(), Self::load)?;
        SUBMIT.serve_with(node, worker.clone(), Self::accept)?;
        LOG.serve_fallible_with(node, worker.clone(), Self::log)?;
        CANCEL.serve_with(node, worker.clone(), Self::cancel)?;
        node.start_serving();
        Ok(worker)
    }

    /// Takes no more jobs, and waits until the others have ended.
    pub(crate) async fn drain(&self) {
        self.load.send_replace(true);
        self.load.closed().await;
        self.swim.leave().await;
    }

    async fn pick(self: Arc<Self>, from: Peer, (): ()) -> Result<Address, JobError> {
        let node = &self.node.with_context(from.context());
        let loads = self.swim.all_members().into_iter().map(|member| async move {
            let load = LOAD.call(node, &member.address, &()).fail_fast().await;
            load.map(|load| (load, member.address))
        });
        let least = join_all(loads).await.into_iter().flatten().min();
        Ok(least.ok_or(JobError::NoWorker)?.1)
    }

    async fn load(self: Arc<Self>, _: Peer, (): ()) -> Result<usize, JobError> {
        if *self.load.borrow() { Err(JobError::Draining) } else { Ok(self.load.receiver_count()) }
    }

    async fn accept(
        self: Arc<Self>,
        _: Peer,
        job: Job,
        mut input: ItemReceiver<Vec<u8>, JobError>,
    ) -> Result<(), JobError> {
        let counted = self.load.subscribe();
        if *counted.borrow() {
            return Err(JobError::Draining);
        }
        let mut digest = DefaultHasher::new();
        while let Some(chunk) = input.recv().await {
            digest.write(&chunk.map_err(|_| JobError::Incomplete)?);
        }
        let ((lines, log), cancel) = (mpsc::channel(16), Arc::<Notify>::default());
        let mut jobs = self.jobs.lock().unwrap();
        if jobs.contains_key(&job.name) {
            return Err(JobError::Duplicate);
        }
        jobs.insert(job.name.clone(), Running { cancel: cancel.clone(), log: Some(log) });
        let worker = self.clone();
        tokio::spawn(async move {
            let last = tokio::select! {
                () = run(&job, &lines) => Ok(format!("digest {:x}", digest.finish())),
                () = cancel.notified() => Err(JobError::Cancelled),
            };
            let _ = lines.send(last).await;
            // The job counts until its log has been taken.
            let _ = lines.reserve_many(lines.max_capacity()).await;
            worker.jobs.lock().unwrap().remove(&job.name);
            drop(counted);
        });
        Ok(())
    }

    async fn log(
        self: Arc<Self>,
        _: Peer,
        name: String,
    ) -> Result<impl Stream<Item = Line>, JobError> {
        let log = self.jobs.lock().unwrap().get_mut(&name).and_then(|job| job.log.take());
        let mut log = log.ok_or(JobError::Unknown)?;
        Ok(poll_fn(move |cx| log.poll_recv(cx)))
    }

    async fn cancel(self: Arc<Self>, _: Peer, name: String) -> Result<(), JobError> {
        self.jobs.lock().unwrap().get(&name).ok_or(JobError::Unknown)?.cancel.notify_one();
        Ok(())
    }
}

async fn run(job: &Job, log: &mpsc::Sender<Line>) {
    for step in 1..=job.steps {
        sleep(Duration::from_millis(100)).await;
        let _ = log.send(Ok(format!("step {step} of {}", job.steps))).await;
    }
}
