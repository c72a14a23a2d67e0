//! The server of a counted feed learns how many items were not taken.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Event, Feed, InProcessNetwork};
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use crate::{MS, SECOND};

/// So many jobs.
const JOBS: Feed<u64, String> = Feed::new("jobs").counted().read_ahead(16 * 1024);

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    ReadsAll,
    Drops,
    ShutsDown,
    Crashes,
}

#[tokio::test(start_paused = true)]
async fn the_server_learns_what_a_worker_has_left() {
    for end in [End::ReadsAll, End::Drops, End::ShutsDown, End::Crashes] {
        for (jobs, is_simulated) in [(30, true), (5000, true), (30, false), (5000, false)] {
            if end != End::Crashes || is_simulated {
                check(end, jobs, is_simulated).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_the_count_of_a_finite_feed() {
    const ROWS: Feed<(), u32> = Feed::new("rows").finite().counted();
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let config = || Config::builder("test").build().unwrap();
    let [server, client] =
        ["server", "client"].map(|host| simulation.start(config(), host).unwrap());
    ROWS.serve(&server, async |_, ()| Ok(stream::iter(0..4))).unwrap();
    let mut events = server.events();
    let rows = ROWS.subscribe(&client, server.address(), &()).await.unwrap();
    let (report, read) =
        tokio::join!(server.shutdown(20 * SECOND), rows.then(|_| sleep(SECOND)).count());
    assert!(read == 4 && report.is_clean() && report.took < 5 * SECOND, "{report:?}");
    while let Some(event) = events.recv().await {
        assert!(!matches!(event, Event::ItemsNotTaken { .. }), "{event:?}");
    }
}

async fn check(end: End, jobs: u64, is_simulated: bool) {
    let (simulation, network) =
        (Simulation::new(1, Link::new().delay(MS(1))), InProcessNetwork::new());
    let config = || Config::builder("test").build().unwrap();
    let [server, worker] = ["server", "worker"].map(|host| match is_simulated {
        true => simulation.start(config(), host).unwrap(),
        false => ClusterTransport::in_process(config(), &network, host).unwrap(),
    });
    let popped = Arc::new(AtomicU64::new(0));
    JOBS.serve_with(&server, Arc::clone(&popped), async |popped, _, jobs| {
        Ok(stream::iter(0..jobs).map(move |_| format!("{:100}", popped.fetch_add(1, Relaxed))))
    })
    .unwrap();
    let mut events = server.events();
    let mut feed = JOBS.subscribe(&worker, server.address(), &jobs).await.unwrap();
    assert_eq!(feed.by_ref().take(10).map(Result::unwrap).count().await, 10);
    sleep(SECOND).await;
    match end {
        End::ReadsAll => assert_eq!(feed.count().await as u64, jobs - 10),
        End::Drops => drop(feed),
        End::ShutsDown => {
            assert!(worker.shutdown(10 * SECOND).await.took < MS(100));
            assert!(
                feed.recv().await.unwrap().is_err(),
                "a job that was reported is not taken too"
            );
        }
        End::Crashes => simulation.crash(worker.address()),
    }
    let counts = timeout(120 * SECOND, async {
        loop {
            if let Some(Event::ItemsNotTaken { yielded, taken, .. }) = events.recv().await {
                return (yielded, taken);
            }
        }
    });
    let counts = counts.await.ok();
    let expected = (popped.load(Relaxed), (end != End::Crashes).then_some(10));
    assert_eq!(
        counts,
        (end != End::ReadsAll).then_some(expected),
        "{end:?}, {jobs} jobs, {is_simulated}"
    );
    let report = server.shutdown(10 * SECOND).await;
    let limit = if end == End::Crashes { SECOND } else { MS(100) };
    assert!(report.is_clean() && report.took < limit, "{end:?}, {jobs} jobs: {report:?}");
}
