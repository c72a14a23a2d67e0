//! A short outage is no overload: the calls that queue meanwhile succeed afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use cluster_quic::group::Group;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Config, Method};
use tokio::sync::{Barrier, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::MS;

const PUT: Method<u64, ()> = Method::new("put");

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outage {
    Partition,
    Pause,
    /// The handlers wait, as for a database, and the method has a `max_concurrency`.
    Stall,
}

/// Makes 1000 quorum writes a second with a deadline of 3 s. The outage begins after a second.
async fn write_through(outage: Outage, lasts_ms: u64) {
    let simulation = Simulation::new(1, Link::new());
    let start = |host| simulation.start(Config::builder("test").build().unwrap(), host).unwrap();
    let client = start("client");
    let replicas = ["a", "b", "c"].map(start);
    let begin = Instant::now();
    let put = move |_, n| async move {
        if outage == Outage::Stall && n >= 1000 {
            sleep_until(begin + MS(1000 + lasts_ms)).await;
        }
        Ok(())
    };
    let method = if outage == Outage::Stall { PUT.max_concurrency(32) } else { PUT };
    replicas.iter().for_each(|replica| method.serve(replica, put).unwrap());
    let addresses = replicas.each_ref().map(|replica| replica.address());
    let group = Group::new(&client, addresses);
    let mut writes = JoinSet::new();
    for n in 0..5000 {
        sleep_until(begin + MS(n)).await;
        for replica in addresses {
            match outage {
                Outage::Partition if n == 1000 => simulation.partition(client.address(), replica),
                Outage::Partition if n == 1000 + lasts_ms => {
                    simulation.heal(client.address(), replica)
                }
                Outage::Pause if n == 1000 => simulation.pause(replica, MS(lasts_ms)),
                _ => {}
            }
        }
        let group = group.clone();
        writes
            .spawn(async move { group.quorum(2, PUT, &n).wait_for_ready().within(MS(3000)).await });
    }
    let errors = Vec::from_iter(writes.join_all().await.into_iter().filter_map(Result::err));
    assert!(errors.is_empty(), "{} writes fail, such as: {}", errors.len(), errors[0]);
}

#[tokio::test(start_paused = true)]
async fn partition_sheds_no_write() {
    write_through(Outage::Partition, 1500).await;
}

#[tokio::test(start_paused = true)]
async fn paused_servers_shed_no_write() {
    write_through(Outage::Pause, 2600).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_handlers_shed_no_write() {
    write_through(Outage::Stall, 2000).await;
}

#[tokio::test(start_paused = true)]
async fn lockstep_rounds_succeed_after_one_has_timed_out() {
    /// The request is the number of the round.
    const ARRIVE: Method<usize, ()> = Method::new("arrive");
    const PARTICIPANTS: usize = 1000;
    let simulation = Simulation::new(1, Link::new());
    let start = |host| simulation.start(Config::builder("test").build().unwrap(), host).unwrap();
    let [client, server] = ["client", "server"].map(start);
    let rounds = [PARTICIPANTS - 1, PARTICIPANTS, PARTICIPANTS, PARTICIPANTS];
    let barriers = Arc::new(rounds.map(|_| Barrier::new(PARTICIPANTS)));
    ARRIVE
        .serve_with(&server, barriers, async |barriers, _, round| {
            barriers[round].wait().await;
            Ok(())
        })
        .unwrap();
    let mut successes = Vec::new();
    for (round, present) in rounds.into_iter().enumerate() {
        let calls: JoinSet<_> =
            (0..present).map(|_| ARRIVE.call(&client, server.address(), &round)).collect();
        successes.push(calls.join_all().await.into_iter().flatten().count());
    }
    assert_eq!(successes, [0, PARTICIPANTS, PARTICIPANTS, PARTICIPANTS]);
}

/// The worker does 1000 jobs a second, including the cancelled ones. So each lifted brake would add seconds to its backlog.
#[tokio::test(start_paused = true)]
async fn a_brake_holds_until_the_peer_has_worked_off_its_backlog() {
    const JOB: Method<(), ()> = Method::new("job");
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let start = |host| simulation.start(Config::builder("test").build().unwrap(), host).unwrap();
    let [client, server] = ["client", "server"].map(start);
    let (jobs, mut queue) = tokio::sync::mpsc::unbounded_channel::<oneshot::Sender<()>>();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        while let Some(done) = queue.recv().await {
            sleep(MS(1)).await;
            let _ = done.send(());
        }
    });
    JOB.serve_with(&server, jobs, async |jobs, _, ()| {
        let (done, finished) = oneshot::channel();
        jobs.send(done).unwrap();
        finished.await.map_err(|error| error.to_string())
    })
    .unwrap();
    let successes = Arc::new(AtomicUsize::new(0));
    for _ in 0..8000 {
        let (client, to) = (client.clone(), server.address().clone());
        let successes = Arc::clone(&successes);
        tasks.spawn(async move {
            loop {
                match JOB.call(&client, &to, &()).within(MS(1000)).await {
                    Ok(()) => _ = successes.fetch_add(1, Relaxed),
                    Err(_) => sleep(MS(100)).await,
                }
            }
        });
    }
    sleep(MS(12_000)).await;
    successes.store(0, Relaxed);
    sleep(MS(2000)).await;
    assert!(successes.load(Relaxed) > 1800, "{successes:?}");
}
