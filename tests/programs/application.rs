//! Runs a program on a [`Transport`], and times it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, SetOnce, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::MS;
use crate::program::{HandlerId, Hop, Items, Kind, NodeId, Probe, Program, Step, Target};

pub(crate) type Outcome<T = ()> = Result<T, String>;
pub(crate) type RequestId = usize;

pub(crate) trait Transport: Send + Sync {
    /// Has [`Application::handle`] called for the request, and waits for the response if there is one.
    fn send(self: Arc<Self>, request: Request) -> BoxFuture<'static, Outcome>;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) handler: HandlerId,
    pub(crate) kind: Kind,
    pub(crate) items: Items,
    pub(crate) response: Items,
}

/// The state of the program on all nodes.
pub(crate) struct Application {
    pub(crate) program: Program,
    transport: OnceLock<Weak<dyn Transport>>,
    next_id: AtomicUsize,
    /// The requests that have reached no handler yet, each with a channel for its outcome.
    unhandled: Mutex<BTreeMap<RequestId, (Request, oneshot::Sender<Outcome>)>>,
    /// For each node.
    semaphores: Vec<Semaphore>,
    /// For each handler: how many requests have reached it, and whether that ends a [`Step::WaitFor`].
    arrivals: Vec<(AtomicUsize, SetOnce<()>)>,
    /// For each probe.
    slowest: Mutex<Vec<Duration>>,
}

#[derive(Debug)]
pub(crate) struct Timings {
    /// Until all loads have finished.
    pub(crate) total: Duration,
    /// The slowest request of each probe.
    pub(crate) probes: Vec<Duration>,
}

impl Application {
    pub(crate) fn new(program: &Program) -> Arc<Self> {
        Arc::new(Self {
            program: program.clone(),
            transport: OnceLock::new(),
            next_id: AtomicUsize::new(0),
            unhandled: Mutex::default(),
            semaphores: (0..program.nodes).map(|_| Semaphore::new(program.permits)).collect(),
            arrivals: program.handlers.iter().map(|_| Default::default()).collect(),
            slowest: Mutex::new(vec![Duration::ZERO; program.probes.len()]),
        })
    }

    /// Fails at the first error, or if the program hangs for longer than `limit`.
    pub(crate) async fn run(
        self: Arc<Self>,
        transport: Arc<dyn Transport>,
        limit: Duration,
    ) -> Outcome<Timings> {
        self.transport.set(Arc::downgrade(&transport)).unwrap();
        let begin = Instant::now();
        let finished = Arc::new(SetOnce::new());
        let probes = (0..self.program.probes.len())
            .map(|index| Arc::clone(&self).probe(index, Arc::clone(&finished)))
            .collect();
        let all = async {
            join(self.start_loads()).await?;
            let total = begin.elapsed();
            finished.set(()).unwrap();
            join(probes).await?;
            Ok(Timings { total, probes: self.slowest.lock().unwrap().clone() })
        };
        timeout(limit, all).await.map_err(|_| format!("it still hangs after {limit:.1?}"))?
    }

    fn start_loads(self: &Arc<Self>) -> JoinSet<Outcome> {
        let mut tasks = JoinSet::new();
        for load in &self.program.loads {
            for from in load.senders.clone().cycle().take(load.concurrency()) {
                let to = match load.to {
                    Target::NodeZero => 0,
                    Target::NextNode => self.program.next_node(from),
                };
                let this = Arc::clone(self);
                let load = load.clone();
                tasks.spawn(async move {
                    sleep(load.start).await;
                    for _ in 0..load.rounds {
                        this.send(this.request(from, to, load.handler)).await?;
                    }
                    Ok(())
                });
            }
        }
        tasks
    }

    async fn probe(self: Arc<Self>, index: usize, finished: Arc<SetOnce<()>>) -> Outcome {
        let Probe { handler, from, len } = self.program.probes[index];
        let begin = Instant::now();
        while !finished.initialized() {
            let mut request = self.request(from, 0, handler);
            request.items.len = len;
            request.response.len = len;
            let sent = Instant::now();
            self.send(request).await?;
            {
                let slowest = &mut self.slowest.lock().unwrap()[index];
                *slowest = sent.elapsed().max(*slowest);
            }
            // The pauses grow, so that a long program costs little more CPU time.
            sleep(MS(20) + begin.elapsed() / 8).await;
        }
        Ok(())
    }

    fn request(&self, from: NodeId, to: NodeId, handler: HandlerId) -> Request {
        let id = self.next_id.fetch_add(1, Relaxed);
        let of = &self.program.handlers[handler];
        Request { id, from, to, handler, kind: of.kind, items: of.request, response: of.response }
    }

    /// Waits until the request is handled, even if it has no response.
    fn send(&self, request: Request) -> BoxFuture<'static, Outcome> {
        let (outcome, handled) = oneshot::channel();
        self.unhandled.lock().unwrap().insert(request.id, (request, outcome));
        let transport = self.transport.get().and_then(Weak::upgrade);
        Box::pin(async move {
            let Request { from, to, handler, .. } = request;
            let sent = transport.ok_or("the program has ended")?.send(request).await;
            sent.map_err(|error| {
                format!("node {from} to handler {handler} of node {to}: {error}")
            })?;
            handled.await.map_err(|_| format!("handler {handler} of node {to} was cancelled"))?
        })
    }

    /// Handles a request of which so many `bytes` have arrived. Returns what to respond.
    pub(crate) async fn handle(&self, id: RequestId, bytes: usize) -> Items {
        let unhandled = self.unhandled.lock().unwrap().remove(&id);
        let (request, outcome) = unhandled.expect("a request is handled once");
        assert_eq!(bytes, request.items.bytes(), "{request:?}");
        self.count_arrival(request.handler);
        let _ = outcome.send(self.take_steps(request).await);
        request.response
    }

    fn count_arrival(&self, handler: HandlerId) {
        let (count, enough) = &self.arrivals[handler];
        let wait = Step::WaitFor { handler, requests: count.fetch_add(1, Relaxed) + 1 };
        if self.program.handlers.iter().any(|other| other.steps.contains(&wait)) {
            enough.set(()).unwrap();
        }
    }

    async fn take_steps(&self, request: Request) -> Outcome {
        let here = request.to;
        for step in &self.program.handlers[request.handler].steps {
            match *step {
                Step::Sleep(duration) => sleep(duration).await,
                Step::HoldPermit(duration) => {
                    let _permit = self.semaphores[here].acquire().await;
                    sleep(duration).await;
                }
                Step::WaitFor { handler, .. } => *self.arrivals[handler].1.wait().await,
                Step::Forward { handler, to, spawned } => {
                    let to = match to {
                        Hop::Sender => request.from,
                        Hop::NextNode => self.program.next_node(here),
                    };
                    let forward = self.send(self.request(here, to, handler));
                    if spawned {
                        join(JoinSet::from_iter([forward])).await?
                    } else {
                        forward.await?
                    }
                }
            }
        }
        Ok(())
    }
}

async fn join(mut tasks: JoinSet<Outcome>) -> Outcome {
    while let Some(outcome) = tasks.join_next().await {
        outcome.map_err(|error| error.to_string())??;
    }
    Ok(())
}
