//! Quorums through restarts, partitions, a stuck replica and a shutdown.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster_quic::errors::Limit;
use cluster_quic::status::Code;
use cluster_quic::{Topic, Upload};
use kit::seeds::{over_seeds, simulate};
use kit::{Log, Random};
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::*;

impl Cluster {
    async fn restart(&mut self, n: usize, crash: bool, away: Duration) {
        if crash {
            self.simulation.crash(self.address(n));
        } else {
            self.members[n].shutdown(SECOND).await;
        }
        sleep(away).await;
        self.members[n] = start(&self.simulation, &format!("n{n}"));
        self.serve(n, WORK, |_| (MS(0), Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_that_restarted_while_the_client_was_idle_are_dialled() {
    for (restarted, idle) in [(1, 0), (3, 0), (1, 300), (3, 2000), (3, 20_000), (3, 55_000)] {
        let mut cluster = Cluster::new(1, 3);
        cluster.serve_all(MS(0)).await;
        for n in 0..restarted {
            cluster.restart(n, false, MS(10)).await;
        }
        sleep(MS(idle)).await;
        cluster.group.quorum(2, WORK, &0).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(cluster.handlers_of(0).len(), 3, "{restarted} restarts, {idle} ms ago");
    }
}

#[tokio::test(start_paused = true)]
async fn old_news_of_a_crash_or_a_goodbye_fails_no_kind_of_request() {
    const TOPIC: Topic<()> = Topic::new("topic");
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    for (crash, away) in [(false, 1), (true, 35), (true, 41), (true, 47), (true, 53), (true, 92)] {
        for kind in 0..5 {
            let mut cluster = Cluster::new(1, 1);
            cluster.serve_all(MS(0)).await;
            cluster.restart(0, crash, away * SECOND).await;
            TOPIC.serve(&cluster.members[0], async |_, ()| {}).unwrap();
            UPLOAD.serve(&cluster.members[0], async |_, (), _| Ok(())).unwrap();
            sleep(3 * SECOND).await;
            let Cluster { client, group, .. } = &cluster;
            let has_succeeded = match kind {
                0 => group.all(WORK, &0).await.is_ok(),
                1 => group.any(WORK, &0).fail_fast().await.is_ok(),
                2 => WORK.call(client, cluster.address(0), &0).fail_fast().await.is_ok(),
                3 => group.all(UPLOAD, &()).await.is_ok(),
                _ => TOPIC.broadcast(client, group.members(), &()).await.is_empty(),
            };
            assert!(has_succeeded, "crash: {crash}, away for {away} s, kind {kind}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_stays_away_delays_only_the_calls_during_the_first_dial() {
    for crash in [false, true] {
        let cluster = Cluster::new(1, 2);
        cluster.serve_all(MS(0)).await;
        if crash {
            cluster.simulation.crash(cluster.address(0));
        }
        cluster.members[0].shutdown(SECOND).await;
        sleep(50 * SECOND).await;
        for id in 0..100 {
            let limit = if id < 7 { MS(1500) } else { MS(20) };
            timeout(limit, cluster.group.all(WORK, &id)).await.unwrap().unwrap_err();
            sleep(MS(200)).await;
        }
    }
}

const PUT: Method<serde_bytes::ByteBuf, ()> = Method::new("put");

/// Three replicas, of which the last takes `slow` for a write. Returns how many writes that one has finished.
async fn replicas(cluster: &Cluster, slow: Duration) -> Arc<AtomicU64> {
    let finished = Arc::new(AtomicU64::new(0));
    cluster.serve_all(MS(0)).await;
    cluster.members[..2].iter().for_each(|node| PUT.serve(node, async |_, _| Ok(())).unwrap());
    let handler = move |finished: Arc<AtomicU64>, _, _| async move {
        sleep(slow).await;
        finished.fetch_add(1, Relaxed);
        Ok(())
    };
    PUT.serve_with(&cluster.members[2], Arc::clone(&finished), handler).unwrap();
    finished
}

#[tokio::test(start_paused = true)]
async fn stuck_replica_has_a_bounded_backlog_and_each_of_its_writes_is_reported() {
    const WRITES: usize = 1200;
    let (cluster, (reports, mut reported)) = (Cluster::new(1, 3), unbounded_channel());
    replicas(&cluster, 1000 * SECOND).await;
    let request = vec![7; 60_000].into();
    for _ in 0..WRITES {
        let reports = reports.clone();
        let report = move |member, result| reports.send((member, result)).unwrap();
        cluster.group.quorum_with(2, PUT, &request, report).within(60 * SECOND).await.unwrap();
    }
    sleep(MS(10)).await;
    let refused = reported.len();
    let held = (WRITES - refused) * request.len();
    assert!((28 << 20..33 << 20).contains(&held), "{held} bytes");
    for n in 0..WRITES {
        let (member, Err(error)) = reported.recv().await.unwrap() else { panic!("it is stuck") };
        let is_refused =
            matches!(error, MethodError::Call { limit: Some(Limit::QuorumBacklog), .. });
        assert_eq!((&member, is_refused), (cluster.address(2), n < refused), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn backlogged_member_gets_the_requests_that_a_quorum_needs() {
    let cluster = Cluster::new(1, 3);
    replicas(&cluster, 1000 * SECOND).await;
    for _ in 0..8 {
        cluster.group.quorum(2, PUT, &vec![7; 4 << 20].into()).within(60 * SECOND).await.unwrap();
    }
    sleep(5 * SECOND).await;
    cluster.members[0].shutdown(SECOND).await;
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    cluster.group.quorum(2, WORK, &0).within(2 * SECOND).await.unwrap();
    let line = log.line_with("holding back a quorum's call");
    assert!(
        line.contains(&format!("peer={}", cluster.address(2)))
            && line.contains("8 background calls hold"),
        "{line}"
    );

    // Such a request does not join the backlog when its quorum fails.
    cluster.serve(1, WORK, |_| (SECOND, Err(Status::new(Code::DataLoss, ""))));
    cluster.serve(2, WORK, |_| (1000 * SECOND, Ok(())));
    let (reports, mut reported) = unbounded_channel();
    let report = move |_, result| reports.send(result).unwrap();
    cluster.group.quorum_with(2, WORK, &1, report).await.unwrap_err();
    let error = timeout(MS(1), reported.recv()).await.unwrap().unwrap().unwrap_err();
    assert!(!error.is_unhandled(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn failures_before_the_quorum_are_reported_and_a_panic_cancels_nothing() {
    let (cluster, (reports, mut reported)) = (Cluster::new(1, 4), unbounded_channel());
    cluster.serve(0, WORK, |_| (MS(0), Err(Status::new(Code::DataLoss, ""))));
    (1..4).for_each(|n| cluster.serve(n, WORK, move |_| (MS(100 * n as u64), Ok(()))));
    let report = move |_, result: Result<usize, _>| {
        reports.send(result.ok()).unwrap();
        panic!("on purpose");
    };
    cluster.group.quorum_with(1, WORK, &0, report).await.unwrap();
    sleep(SECOND).await;
    assert_eq!([(); 3].map(|()| reported.try_recv().unwrap()), [None, Some(2), Some(3)]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_background_calls_or_reports_them() {
    const WRITES: u64 = 1600;
    for (deadline, is_enough) in [(10 * SECOND, true), (MS(300), false)] {
        let cluster = Cluster::new(1, 3);
        let (finished, request) = (replicas(&cluster, MS(500)).await, Vec::new().into());
        let writes = (0..WRITES).map(|_| cluster.group.quorum(2, PUT, &request));
        futures_util::future::try_join_all(writes).await.unwrap();
        let report = cluster.client.shutdown(deadline).await;
        let lost = WRITES - finished.load(Relaxed);
        assert_eq!((report.is_clean(), lost == 0), (is_enough, is_enough), "{report:?}");
        assert!(report.interrupted_calls >= lost, "{lost} lost: {report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_the_last_replica_of_an_undecided_quorum_or_reports_it() {
    for (returns, begins_during_shutdown) in [(true, false), (false, false), (false, true)] {
        let mut cluster = Cluster::new(1, 3);
        cluster.serve_all(MS(200)).await;
        cluster.members[2].shutdown(SECOND).await;
        let (client, group) = (cluster.client.clone(), cluster.group.clone());
        let write = |n| {
            let group = group.clone();
            tokio::spawn(async move { group.quorum(2, WORK, &n).wait_for_ready().await })
        };
        let earlier = if begins_during_shutdown {
            let group = Group::new(&client, [cluster.address(0)]);
            tokio::spawn(async move { group.quorum(1, WORK, &0).await })
        } else {
            write(0)
        };
        sleep(MS(50)).await;
        let shutdown = tokio::spawn(async move { client.shutdown(5 * SECOND).await });
        sleep(MS(50)).await;
        let written = if begins_during_shutdown { write(1) } else { earlier };
        if returns {
            cluster.restart(2, false, MS(500)).await;
        }
        written.await.unwrap().unwrap();
        let report = shutdown.await.unwrap();
        assert_eq!(report.interrupted_calls, u64::from(!returns), "{report:?}");
        assert!(!returns || cluster.handlers_of(0).len() == 3);
    }
}

#[tokio::test(start_paused = true)]
async fn steady_quorums_do_not_prolong_a_shutdown() {
    let cluster = Cluster::new(1, 3);
    replicas(&cluster, MS(30)).await;
    let writer = async {
        while cluster.group.quorum(2, PUT, &Vec::new().into()).await.is_ok() {
            sleep(MS(10)).await
        }
    };
    let shutdown = async {
        sleep(MS(500)).await;
        cluster.client.shutdown(10 * SECOND).await
    };
    let ((), report) = tokio::join!(writer, shutdown);
    assert!(report.is_clean() && report.took < SECOND, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn quorum_that_waits_for_its_members_outlasts_a_partition() {
    let (cluster, mut calls) = (Cluster::new(1, 3), JoinSet::new());
    cluster.serve_all(MS(1)).await;
    for id in 0..600 {
        for member in cluster.group.members() {
            match id {
                100 => cluster.simulation.partition(cluster.client.address(), &member),
                250 => cluster.simulation.heal(cluster.client.address(), &member),
                _ => {}
            }
        }
        let group = cluster.group.clone();
        calls.spawn(async move { group.quorum(2, WORK, &id).wait_for_ready().await });
        sleep(MS(10)).await;
    }
    assert_eq!(calls.join_all().await.iter().filter(|call| call.is_err()).count(), 0);
    assert_eq!(cluster.handled.lock().unwrap().len(), 3 * 600);
}

#[tokio::test(start_paused = true)]
async fn status_of_a_failed_quorum_is_the_answer_of_the_handlers() {
    let cluster = Cluster::new(1, 4);
    cluster.simulation.kill(cluster.address(0));
    cluster.serve(1, WORK, |_| (MS(0), Err(Status::new(Code::Unavailable, ""))));
    (2..4).for_each(|n| {
        cluster.serve(n, WORK, |_| (MS(9), Err(Status::new(Code::AlreadyExists, ""))))
    });
    for call in [cluster.group.all(WORK, &0), cluster.group.quorum(2, WORK, &1)] {
        let status = Status::from(call.await.unwrap_err());
        assert_eq!(status.code, Code::AlreadyExists, "{status}");
        assert!(status.message.contains("AlreadyExists at"), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn status_names_the_peer_whose_call_has_failed() {
    let cluster = Cluster::new(1, 3);
    let [b, c, dead] = &cluster.members[..] else { panic!() };
    cluster.simulation.kill(dead.address());
    let direct = async |(node, to): (cluster_quic::WeakTransport, Address), _, id| {
        Ok(WORK.call(node, &to, &id).fail_fast().await?)
    };
    WORK.serve_with(b, (b.downgrade(), dead.address().clone()), direct).unwrap();
    let gather = async |group: Group, _, id| Ok(group.all(WORK, &id).await?.len());
    WORK.serve_with(c, Group::new(c, [dead.address()]), gather).unwrap();
    for node in [b, c] {
        let status =
            Status::from(WORK.call(&cluster.client, node.address(), &0).await.unwrap_err());
        assert_eq!(
            (status.code, status.node.as_deref(), status.peer.as_deref()),
            (Code::Unavailable, Some(node.address()), Some(dead.address()))
        );
        let json = serde_json::to_string(&status).unwrap();
        assert_eq!(serde_json::from_str::<Status>(&json).unwrap(), status);
        // bincode has no field names, so it has only these three fields.
        let config = bincode::config::standard();
        let released = (status.code, &status.message, &status.node);
        let encoded = bincode::serde::encode_to_vec(&status, config).unwrap();
        assert_eq!(encoded, bincode::serde::encode_to_vec(released, config).unwrap());
        let (decoded, _): (Status, _) =
            bincode::serde::decode_from_slice(&encoded, config).unwrap();
        assert_eq!((decoded.node, decoded.peer), (status.node, None));
    }
}

#[tokio::test(start_paused = true)]
async fn request_is_encoded_once_for_all_members() {
    static ENCODED: AtomicU64 = AtomicU64::new(0);
    fn counted<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
        ENCODED.fetch_add(1, Relaxed);
        to.serialize_str(text)
    }
    #[derive(Serialize, Deserialize)]
    struct Request {
        #[serde(serialize_with = "counted")]
        text: String,
        #[serde(with = "cluster_quic::shared_bytes")]
        shared: bytes::Bytes,
        last: u8,
    }
    const CALL: Method<Request, (usize, usize, u8)> = Method::new("call");
    const UPLOAD: Upload<Request, (), ()> = Upload::new("upload");
    let cluster = Cluster::new(1, 5);
    for member in &cluster.members {
        CALL.serve(member, async |_, r| Ok((r.text.len(), r.shared.len(), r.last))).unwrap();
        UPLOAD.serve(member, async |_, _, _| Ok(())).unwrap();
    }
    for (text, shared) in [(0, 0), (4060, 0), (5000, 0), (1 << 20, 0), (9, 1 << 20), (9000, 99_000)]
    {
        let request = Request { text: "x".repeat(text), shared: vec![7; shared].into(), last: 3 };
        let calls = [cluster.group.all(CALL, &request), cluster.group.quorum(5, CALL, &request)];
        for responses in futures_util::future::try_join_all(calls).await.unwrap() {
            assert!(responses.iter().all(|(_, response)| *response == (text, shared, 3)));
        }
        cluster.group.all(UPLOAD, &request).await.unwrap();
        assert_eq!(ENCODED.swap(0, Relaxed), 3);
    }
}

/// The guide's store: a key and its version.
const STORE: Method<(u8, u64), (), Status> = Method::new("kv/store");
const LOAD: Method<u8, u64, Status> = Method::new("kv/load");

/// What a node keeps through its restarts.
type Disk = Arc<Mutex<BTreeMap<u8, u64>>>;

fn start_replica(simulation: &Simulation, n: usize, disk: &Disk) -> ClusterTransport {
    let node = start(simulation, &format!("n{n}"));
    let store = async |disk: Disk, _, (key, version): (u8, u64)| {
        let mut disk = disk.lock().unwrap();
        let stored = disk.entry(key).or_default();
        *stored = version.max(*stored);
        Ok(())
    };
    STORE.serve_with(&node, Arc::clone(disk), store).unwrap();
    let load = async |disk: Disk, _, key| Ok(disk.lock().unwrap().get(&key).copied().unwrap_or(0));
    LOAD.serve_with(&node, Arc::clone(disk), load).unwrap();
    node
}

/// 30 nodes restart in turn, and partitions come and go. Returns how many reads have succeeded, and how many of them were stale.
/// With `is_live`, a client takes the owners from the nodes on its side of the partition, as a membership protocol would.
async fn read_and_write(seed: u64, is_live: bool) -> (u64, u64) {
    const NODES: usize = 30;
    const KEYS: usize = 6;
    let (simulation, mut random) =
        (Simulation::new(seed, Link::new().delay(MS(1))), Random::new(seed));
    let disks: [Disk; NODES] = Default::default();
    let mut nodes = Vec::from_iter((0..NODES).map(|n| start_replica(&simulation, n, &disks[n])));
    let configured = Vec::from_iter(nodes.iter().map(|node| node.address().clone()));
    let acknowledged = Arc::new([const { AtomicU64::new(0) }; KEYS]);
    let (mut operations, mut version, mut sides) = (JoinSet::new(), 0, [false; NODES]);
    for n in 0..NODES {
        if n % 6 == 0 {
            let share = random.pick(&[0.2, 0.5]);
            sides = sides.map(|_| random.chance(share));
            for (a, b) in (0..NODES).flat_map(|a| (0..a).map(move |b| (a, b))) {
                let change =
                    if sides[a] == sides[b] { Simulation::heal } else { Simulation::partition };
                change(&simulation, &configured[a], &configured[b]);
            }
        }
        if random.chance(0.5) {
            simulation.crash(&configured[n]);
        }
        nodes[n].shutdown(SECOND).await;
        let (restart_at, end) = (Instant::now() + random.millis(0, 300), Instant::now() + MS(400));
        let mut is_down = true;
        while Instant::now() < end {
            if is_down && Instant::now() >= restart_at {
                (nodes[n], is_down) = (start_replica(&simulation, n, &disks[n]), false);
            }
            let (client, key, is_write) =
                (random.below(NODES), random.below(KEYS), random.chance(0.5));
            let members = (0..NODES).filter(|m| !is_live || sides[*m] == sides[client]);
            let servers = Group::new(&nodes[client], members.map(|m| &configured[m]));
            let (replicas, acknowledged) =
                (servers.owners([key as u8], 3), Arc::clone(&acknowledged));
            version += 1;
            operations.spawn(async move {
                if is_write {
                    replicas.quorum(2, STORE, &(key as u8, version)).await.ok()?;
                    acknowledged[key].fetch_max(version, Relaxed);
                    return None;
                }
                let expected = acknowledged[key].load(Relaxed);
                let versions = replicas.quorum(2, LOAD, &(key as u8)).await.ok()?;
                Some(versions.iter().all(|(_, version)| *version < expected))
            });
            sleep(MS(40)).await;
        }
    }
    let reads = Vec::from_iter(operations.join_all().await.into_iter().flatten());
    (reads.len() as u64, reads.iter().filter(|is_stale| **is_stale).count() as u64)
}

#[test]
fn acknowledged_write_is_seen_by_every_later_quorum_read() {
    let run = |seed| {
        let (reads, stale) = simulate(async || read_and_write(seed, false).await);
        println!("seed {seed}: {stale} of {reads} reads were stale");
        assert!(reads > 60 && stale == 0);
    };
    over_seeds("acknowledged_write", 2, run, |_| String::new());
}

/// Shows that the check above can fail.
#[test]
fn quorums_of_live_members_miss_writes() {
    assert!(simulate(async || read_and_write(0, true).await).1 > 0);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_outlasts_a_restart_and_repeats_only_what_is_safe() {
    for (crash, is_idempotent) in [(true, true), (false, false), (true, false)] {
        let method = if is_idempotent { WORK.idempotent() } else { WORK };
        let mut cluster = Cluster::new(1, 3);
        cluster.serve_all(MS(100)).await;
        let mut calls = JoinSet::new();
        for id in 0..400 {
            let group = cluster.group.clone();
            calls.spawn(async move {
                sleep(MS(10 * id)).await;
                group.all(method, &id).wait_for_ready().await.is_ok()
            });
        }
        sleep(SECOND).await;
        cluster.restart(0, crash, MS(1500)).await;
        let all_succeed = !calls.join_all().await.contains(&false);
        assert_eq!(all_succeed, is_idempotent || !crash, "crash: {crash}");
        assert!(is_idempotent || (0..400).all(|id| cluster.handlers_of(id).len() <= 3));
    }
}

#[tokio::test(start_paused = true)]
async fn the_guides_quorum_read_outlasts_a_partition() {
    assert!(
        include_str!("../../../docs/guide.md").contains("quorum(2, GET, &key).wait_for_ready()")
    );
    let cluster = Cluster::new(1, 3);
    cluster.serve_all(MS(0)).await;
    let cut = [0, 1].map(|n| (cluster.client.address(), cluster.address(n)));
    cut.iter().for_each(|(a, b)| cluster.simulation.partition(a, b));
    let mut reads = JoinSet::new();
    for id in 0..150 {
        let group = cluster.group.clone();
        reads.spawn(async move { group.quorum(2, WORK, &id).wait_for_ready().await.unwrap() });
        sleep(MS(10)).await;
    }
    cut.iter().for_each(|(a, b)| cluster.simulation.heal(a, b));
    assert_eq!(reads.join_all().await.len(), 150);
}

#[tokio::test(start_paused = true)]
async fn handler_reaches_new_peers_while_its_node_drains() {
    const NOTE: Topic<()> = Topic::new("note");
    let cluster = Cluster::new(1, 4);
    cluster.serve(1, WORK, |_| (MS(10), Ok(())));
    NOTE.serve(&cluster.members[2], async |_, ()| sleep(SECOND).await).unwrap();
    cluster.simulation.crash(cluster.address(3));
    let state = (cluster.members[0].downgrade(), [1, 2, 3].map(|n| cluster.address(n).clone()));
    WORK.serve_with(&cluster.members[0], state, async |(node, [callee, told, dead]), _, id| {
        sleep(SECOND).await;
        NOTE.tell(&node, &told, &()).unwrap();
        NOTE.tell(&node, &dead, &()).unwrap();
        Ok(WORK.call(&node, &callee, &id).await?)
    })
    .unwrap();
    let call = tokio::spawn(WORK.call(&cluster.client, cluster.address(0), &0));
    sleep(MS(500)).await;
    let report = cluster.members[0].shutdown(10 * SECOND).await;
    assert_eq!(call.await.unwrap().unwrap(), 1);
    let lost = Vec::from_iter(report.lost.iter().map(|(peer, lost)| (peer, lost.frames)));
    assert_eq!((report.acknowledged, lost), (1, vec![(cluster.address(3), 1)]));
}
