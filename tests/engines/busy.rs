//! Three members in processes with two worker threads each. On one of them, handlers keep both threads.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use atomr_cluster::ClusterEvent;
use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::Cluster;
use cluster_quic::{Address, ClusterTransport, Config, Event, Identity, Method, Topic};
use futures_util::future::join_all;
use kit::{Folder, LIMIT, identity};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::process::{Process, serve, told};
use crate::until;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Work {
    /// To the runtime this is the same as computing, but it leaves the CPUs to the other tests.
    Block(Duration),
    Compute(Duration),
}

const JOB: Work = Work::Block(Duration::from_millis(50));
const ACTORS: u32 = 16;

const TOPICS: [Topic<Work>; 4] =
    [Topic::new("a"), Topic::new("b"), Topic::new("c"), Topic::new("d")];
const WORK: Method<Work, ()> = Method::new("work");
/// Puts so many messages into the mailboxes of four actors, from their own node.
const FILL: Method<(u32, Work), ()> = Method::new("fill");
const REPORT: Method<(), Report> = Method::new("report");

#[derive(Debug, Serialize, Deserialize)]
struct Report {
    jobs: u32,
    /// How often the node or its membership has reported another node as unreachable.
    alarms: u32,
}

#[derive(Clone, Default)]
struct Worker(Arc<AtomicU32>);

impl Worker {
    fn work(&self, work: Work) {
        let begin = Instant::now();
        match work {
            Work::Block(time) => std::thread::sleep(time),
            Work::Compute(time) => while begin.elapsed() < time {},
        }
        self.0.fetch_add(1, Relaxed);
    }
}

#[async_trait]
impl Actor for Worker {
    type Msg = Work;

    async fn handle(&mut self, _: &mut Context<Self>, work: Work) {
        self.work(work);
    }
}

/// `lease` applies to this member alone.
async fn start(
    identity: &Identity,
    seed: Option<Address>,
    lease: Duration,
) -> (ClusterTransport, Cluster) {
    let node = ClusterTransport::bind(Config::builder("sys").build().unwrap(), identity).unwrap();
    let system = ActorSystem::create("sys", Default::default()).await.unwrap();
    let seed = seed.unwrap_or(node.address().clone());
    let cluster = Cluster::builder(&system, &node).lease(lease).join([seed]).unwrap();
    let (worker, alarms) = (Worker::default(), Arc::<AtomicU32>::default());
    let spawn = |n: u32| {
        let worker = worker.clone();
        cluster.actors().spawn(Props::create(move || worker.clone()), &n.to_string()).unwrap()
    };
    let actors = Vec::from_iter((0..ACTORS).map(spawn));
    let fill = move |_, (count, job)| {
        (0..count as usize).for_each(|n| actors[n % 4].tell(job));
        async { Ok(()) }
    };
    FILL.serve(&node, fill).unwrap();
    for topic in TOPICS {
        let worker = worker.clone();
        let work = move |_, work| {
            worker.work(work);
            ready(())
        };
        topic.serve(&node, work).unwrap();
    }
    let own = worker.clone();
    let work = move |_, work| {
        own.work(work);
        ready(Ok(()))
    };
    WORK.serve(&node, work).unwrap();

    let (counted, mut events) = (Arc::clone(&alarms), node.events());
    let subscription = cluster.events().subscribe(move |event| {
        counted.fetch_add(matches!(event, ClusterEvent::UnreachableMember(_)).into(), Relaxed);
    });
    let counted = Arc::clone(&alarms);
    tokio::spawn(async move {
        let _kept = (subscription, system);
        while let Some(event) = events.recv().await {
            counted.fetch_add(matches!(event, Event::PeerUnreachable { .. }).into(), Relaxed);
        }
    });
    let report = move |_, ()| {
        ready(Ok(Report { jobs: worker.0.load(Relaxed), alarms: alarms.load(Relaxed) }))
    };
    REPORT.serve(&node, report).unwrap();
    (node, cluster)
}

const DEFAULT_LEASE: Duration = Duration::from_secs(20);
const SHORT_LEASE: Duration = Duration::from_secs(6);

fn run_child(lease: Duration) {
    let Some(told) = told() else { return };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.unwrap();
    let (node, _cluster) = runtime.block_on(start(&identity(&told.dir), told.seed, lease));
    serve(node.address());
    std::process::exit(0);
}

#[test]
#[ignore = "run by other tests, as a process of its own"]
fn child() {
    run_child(DEFAULT_LEASE);
}

#[test]
#[ignore = "run by other tests, as a process of its own"]
fn child_with_short_lease() {
    run_child(SHORT_LEASE);
}

/// Ends as the manual's member does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by other tests, as a process of its own"]
async fn child_that_exits_when_removed() {
    let Some(told) = told() else { return };
    let (node, cluster) = start(&identity(&told.dir), told.seed, SHORT_LEASE).await;
    println!("address={}", node.address());
    let reason = cluster.removed().await;
    assert!(cluster.oldest().is_none() && !cluster.is_oldest());
    eprintln!("{reason}");
    std::process::exit(1);
}

struct Members {
    node: ClusterTransport,
    cluster: Cluster,
    busy: Process,
    other: Process,
    _folder: Folder,
}

impl Members {
    async fn form(busy: &str) -> Self {
        let folder = Folder::new();
        let (node, cluster) = start(&identity(&folder), None, DEFAULT_LEASE).await;
        let [busy, other] = [busy, "busy::child"]
            .map(|name| Process::start(name, &folder, Some(node.address()), 0));
        let members = Self { node, cluster, busy, other, _folder: folder };
        members.until_there_are(3).await;
        members
    }

    fn count(&self) -> usize {
        self.cluster.snapshot().state.members.len()
    }

    async fn until_there_are(&self, count: usize) {
        until("the members", || self.count() == count, || self.count()).await;
    }

    fn tell_actors(&self, actors: u32, count: u32, work: Work) {
        for n in 0..count {
            let path = format!("{}/user/{}", self.busy.address, n % actors);
            self.cluster.actors().handle_at(&path).unwrap().tell(work);
        }
    }

    async fn fill(&self, count: u32, work: Work) {
        FILL.call(&self.node, &self.busy.address, &(count, work)).within(LIMIT).await.unwrap();
    }

    async fn report(&self, of: &Address) -> Report {
        REPORT.call(&self.node, of, &()).within(LIMIT).await.unwrap()
    }

    async fn until_done(&self, jobs: u32) {
        while self.report(&self.busy.address).await.jobs < jobs {
            sleep(Duration::from_millis(100)).await;
        }
        // A removal would take so long to show.
        sleep(Duration::from_secs(3)).await;
        assert_eq!(self.count(), 3);
    }

    async fn assert_calm_until_done(&self, jobs: u32) {
        self.until_done(jobs).await;
        for address in [self.node.address(), &self.busy.address, &self.other.address] {
            assert_eq!(self.report(address).await.alarms, 0, "on {address}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_reports_a_busy_member_unreachable() {
    const JOBS: u32 = 320;
    let with_actors = async {
        let members = Members::form("busy::child").await;
        members.tell_actors(4, JOBS, JOB);
        members.assert_calm_until_done(JOBS).await;
    };
    let with_local_backlog = async {
        let members = Members::form("busy::child").await;
        members.fill(JOBS, JOB).await;
        members.assert_calm_until_done(JOBS).await;
    };
    let with_topics = async {
        let members = Members::form("busy::child").await;
        let long = Work::Block(Duration::from_secs(4));
        TOPICS.iter().for_each(|it| it.tell(&members.node, &members.busy.address, &long).unwrap());
        members.assert_calm_until_done(4).await;
    };
    let with_calls = async {
        let members = Members::form("busy::child").await;
        let call = |_| WORK.call(&members.node, &members.busy.address, &JOB).within(LIMIT);
        join_all((0..JOBS).map(call)).await.into_iter().for_each(Result::unwrap);
        members.assert_calm_until_done(JOBS).await;
    };
    tokio::join!(with_actors, with_local_backlog, with_topics, with_calls);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes two cores for two minutes"]
async fn member_stays_while_four_actors_compute_for_a_minute() {
    let members = Members::form("busy::child").await;
    let job = Work::Compute(Duration::from_millis(50));
    members.tell_actors(4, 2000, job);
    members.assert_calm_until_done(2000).await;
    members.fill(2000, job).await;
    members.assert_calm_until_done(4000).await;
}

/// No other task gets a thread for longer than the lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handled_messages_count_as_progress() {
    let members = Members::form("busy::child_with_short_lease").await;
    members.tell_actors(ACTORS, 30 * ACTORS, JOB);
    members.until_done(30 * ACTORS).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_backlog_counts_as_progress() {
    let members = Members::form("busy::child_with_short_lease").await;
    members.fill(400, JOB).await;
    members.until_done(400).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_progress_for_a_whole_lease_is_removed() {
    let members = Members::form("busy::child_with_short_lease").await;
    let begin = Instant::now();
    members.tell_actors(ACTORS, ACTORS, Work::Block(LIMIT));
    members.until_there_are(2).await;
    assert!(begin.elapsed() >= SHORT_LEASE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_whose_workers_are_all_blocked_learns_of_its_removal() {
    let mut members = Members::form("busy::child_that_exits_when_removed").await;
    members.tell_actors(ACTORS, ACTORS, Work::Block(2 * LIMIT));
    members.until_there_are(2).await;
    let begin = Instant::now();
    while members.busy.exit_code().is_none() {
        assert!(begin.elapsed() < LIMIT / 2, "the process still runs");
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(members.busy.exit_code(), Some(1));
}
