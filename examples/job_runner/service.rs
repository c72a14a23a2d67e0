//! The job runner. A client sends a job and its input to a lightly loaded worker, and gets its log back on the same stream. A
//! worker's shutdown waits for its jobs, while new ones go to the other workers.

use std::error::Error;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use cluster_quic::group::Group;
use cluster_quic::status::{Code, Status};
use cluster_quic::{Address, ClusterTransport, Duplex, ItemReceiver, ItemSender, Method, Peer};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;
use tokio::time::sleep;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) name: String,
    /// Each takes 100 ms.
    pub(crate) steps: u32,
}

const RUN: Duplex<Job, Vec<u8>, String, Status> = Duplex::new("jobs/run");
const CANCEL: Method<String, (), Status> = Method::new("jobs/cancel");

pub(crate) type Log = ItemReceiver<String, Status>;

const CHUNK: usize = 256 << 10;

/// Submits a job, and returns its log.
pub(crate) async fn submit(workers: &Group, job: &Job, input: &[u8]) -> Result<Log, Status> {
    let (mut upload, log) = workers.any(RUN, job).fail_fast().await?;
    for chunk in input.chunks(CHUNK) {
        upload.send(&chunk.to_vec()).await?;
    }
    upload.finish().await?;
    Ok(log)
}

/// Cancels the jobs of this name, wherever they run.
pub(crate) async fn cancel(workers: &Group, name: &str) -> Result<(), Status> {
    workers.all(CANCEL, &name.into()).await?;
    Ok(())
}

#[derive(Clone)]
pub(crate) struct Worker {
    address: Address,
    cancelled: broadcast::Sender<String>,
}

impl Worker {
    /// Serves the clients whose certificates have the name `client_name`.
    pub(crate) fn start(
        node: &ClusterTransport,
        client_name: &'static str,
    ) -> Result<(), Box<dyn Error>> {
        let worker =
            Self { address: node.address().clone(), cancelled: broadcast::Sender::new(1024) };
        node.intercept_incoming(move |request| async move {
            let identity = request.peer().identity();
            if !identity.is_some_and(|id| id.names().iter().any(|name| name == client_name)) {
                return Err("this node may not submit jobs");
            }
            let _ = request.proceed().await;
            Ok(())
        })?;
        RUN.serve_with(node, worker.clone(), Self::run)?;
        CANCEL.serve_with(node, worker, Self::cancel)?;
        node.start_serving();
        Ok(())
    }

    async fn run(
        self,
        _: Peer,
        job: Job,
        mut input: ItemReceiver<Vec<u8>, Status>,
        mut log: ItemSender<String, Status>,
    ) -> Result<(), Status> {
        let (mut cancelled, mut digest) = (self.cancelled.subscribe(), DefaultHasher::new());
        log.send(&format!("running at {}", self.address)).await?;
        while let Some(chunk) = input.recv().await {
            digest.write(&chunk?);
        }
        for step in 1..=job.steps {
            sleep(Duration::from_millis(100)).await;
            while let Ok(name) = cancelled.try_recv() {
                if name == job.name {
                    return Err(Status::new(Code::Cancelled, format!("cancelled in step {step}")));
                }
            }
            log.send(&format!("step {step} of {}", job.steps)).await?;
        }
        Ok(log.send(&format!("digest {:x}", digest.finish())).await?)
    }

    async fn cancel(self, _: Peer, name: String) -> Result<(), Status> {
        // This fails if no job is running.
        let _ = self.cancelled.send(name);
        Ok(())
    }
}
