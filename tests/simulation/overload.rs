//! More calls than a node can serve.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cluster_quic::errors::Limit;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{
    CallError, ClusterTransport, Config, ConfigBuilder, InProcessNetwork, Method, MethodError,
    Upload,
};
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

/// Sleeps for so many milliseconds.
const WORK: Method<u64, ()> = Method::new("work");

struct Cluster {
    server: ClusterTransport,
    clients: Vec<ClusterTransport>,
    started: Arc<AtomicU32>,
}

/// A call of a steady load.
struct Done {
    at: Duration,
    took: Duration,
    /// `None` if the caller's own timeout has cancelled it.
    result: Option<Result<(), MethodError>>,
}

impl Cluster {
    fn new(
        method: Method<u64, ()>,
        clients: usize,
        adapt: fn(ConfigBuilder) -> ConfigBuilder,
    ) -> Self {
        let network = InProcessNetwork::with_seed(1);
        let node = |config: ConfigBuilder, host: &str| {
            ClusterTransport::in_process(config.build().unwrap(), &network, host).unwrap()
        };
        let (server, started) = (node(adapt(Config::builder("test")), "server"), Arc::default());
        let work = |started: Arc<AtomicU32>, _, ms| async move {
            started.fetch_add(1, SeqCst);
            sleep(MS(ms)).await;
            Ok(())
        };
        method.serve_with(&server, Arc::clone(&started), work).unwrap();
        let clients =
            (0..clients).map(|n| node(Config::builder("test"), &format!("c{n}"))).collect();
        Self { server, clients, started }
    }

    /// Makes `rate` calls a second for 100 s, which take `ms` on average. Returns those that end in the last 30 s.
    async fn load(&self, rate: u32, ms: u64, own_timeout: Duration) -> Vec<Done> {
        let (begin, mut calls) = (Instant::now(), JoinSet::new());
        for (n, client) in (0..100 * rate).zip(self.clients.iter().cycle()) {
            sleep_until(begin + SECOND * n / rate).await;
            let ms = ms * (80 + u64::from(n) * 17 % 41) / 100;
            let (call, since) = (WORK.call(client, self.server.address(), &ms), Instant::now());
            calls.spawn(async move {
                let result = timeout(own_timeout, call).await.ok();
                Done { at: begin.elapsed(), took: since.elapsed(), result }
            });
        }
        let mut done = calls.join_all().await;
        done.retain(|done| (70..100).contains(&done.at.as_secs()));
        done
    }

    async fn burst(&self, calls: usize, ms: u64) -> Vec<Result<(), MethodError>> {
        join_all((0..calls).map(|_| WORK.call(&self.clients[0], self.server.address(), &ms))).await
    }
}

#[track_caller]
fn assert_steady(done: &[Done], capacity: usize, fails_within: Duration) {
    let (good, failed): (Vec<_>, Vec<_>) =
        done.iter().partition(|done| done.result == Some(Ok(())));
    assert!(good.len() >= 30 * capacity * 9 / 10, "{} of {capacity} a second", good.len() / 30);
    let is_unsafe =
        |done: &&&Done| matches!(&done.result, Some(Err(error)) if !error.is_unhandled());
    assert!(failed.iter().filter(is_unsafe).count() * 100 <= failed.len());
    let is_safe = |done: &&&Done| matches!(&done.result, Some(Err(error)) if error.is_unhandled());
    // While the shedding pauses, calls wait longer.
    let early = failed.iter().filter(is_safe).filter(|done| done.took <= fails_within).count();
    assert!(early * 100 >= failed.len() * 70, "{early} of {} fail early and safely", failed.len());
}

#[tokio::test(start_paused = true)]
async fn goodput_holds_and_the_excess_fails_early() {
    for rate in [320, 640] {
        let cluster = Cluster::new(WORK, 1, |c| c.max_calls(256));
        assert_steady(&cluster.load(rate, 1000, 60 * SECOND).await, 256, 2 * SECOND);
        sleep(2 * SECOND).await;
        assert!(cluster.burst(2000, 1000).await.iter().all(Result::is_ok), "after the overload");
    }
}

#[tokio::test(start_paused = true)]
async fn goodput_holds_without_a_setting_if_handlers_queue_for_a_resource() {
    for (permits, ms, rate) in [(32, 100, 400), (32, 100, 800), (200, 1000, 400)] {
        let cluster = Cluster::new(WORK, 1, |c| c);
        cluster.server.remove_handler(WORK);
        let resource = Arc::new(tokio::sync::Semaphore::new(permits));
        WORK.serve_with(&cluster.server, resource, async |resource, _, ms| {
            let _permit = resource.acquire().await;
            sleep(MS(ms)).await;
            Ok(())
        })
        .unwrap();
        let capacity = permits * 1000 / ms as usize;
        // A slight overload takes 40 s to show, and the first calls that are shed then have waited long.
        let fails_within = if rate < 2 * capacity as u32 { 10 * SECOND } else { 3 * SECOND };
        assert_steady(&cluster.load(rate, ms, 60 * SECOND).await, capacity, fails_within);
    }
}

#[tokio::test(start_paused = true)]
async fn goodput_holds_if_callers_have_a_shorter_timeout_of_their_own() {
    let done = Cluster::new(WORK, 1, |c| c.max_calls(256)).load(400, 1000, 3 * SECOND).await;
    assert_steady(&done, 256, 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn goodput_holds_if_the_server_has_the_lower_limit() {
    let done = Cluster::new(WORK, 1, |c| c.max_calls(4)).load(80, 100, 60 * SECOND).await;
    assert_steady(&done, 40, SECOND);
}

#[tokio::test(start_paused = true)]
async fn burst_gets_all_that_fits_and_starts_nothing_else() {
    let cluster = Cluster::new(WORK, 1, |c| c.max_calls(256));
    let (good, shed): (Vec<_>, Vec<_>) =
        cluster.burst(5000, 1000).await.into_iter().partition(Result::is_ok);
    assert_eq!((good.len(), cluster.started.load(SeqCst)), (9 * 256, 9 * 256));
    assert!(
        shed.iter().all(|result| matches!(
            result,
            Err(MethodError::Call { error: CallError::TooMany, .. })
        ))
    );
}

#[tokio::test(start_paused = true)]
async fn impatient_calls_do_not_shed_a_burst() {
    let cluster = Cluster::new(WORK, 1, |c| c.max_calls(256));
    let impatient = async {
        loop {
            let _ =
                WORK.call(&cluster.clients[0], cluster.server.address(), &1).within(MS(50)).await;
            sleep(MS(1)).await;
        }
    };
    tokio::select! {
        biased;
        results = cluster.burst(2000, 1000) => assert!(results.iter().all(Result::is_ok)),
        () = impatient => {}
    }
}

#[tokio::test(start_paused = true)]
async fn long_polls_of_many_names_delay_no_other_name() {
    for names in [1, 4, 40, 400] {
        let Cluster { server, clients, .. } = Cluster::new(WORK, 1, |c| c.max_calls(256));
        let peer = clients[0].peer(server.address()).unwrap();
        for n in 0..400 {
            let name = format!("poll/{}", n * names / 400);
            let _ = server.on_call(&name, |_, ()| pending::<()>());
            tokio::spawn(peer.call::<()>(&name, &()).within(3600 * SECOND));
        }
        sleep(SECOND).await;
        let quick = WORK.call(&clients[0], server.address(), &1).within(MS(100));
        assert_eq!(quick.await, Ok(()), "{names} names");
    }
}

#[tokio::test(start_paused = true)]
async fn method_s_limit_holds_for_all_peers_together() {
    for (clients, limit, rate) in [(1, 1, 13), (1, 8, 400), (20, 8, 100), (20, 8, 800)] {
        let cluster = Cluster::new(WORK.max_concurrency(limit), clients, |c| c);
        let done = cluster.load(rate, 100, 60 * SECOND).await;
        assert_steady(&done, 10 * limit as usize, 5 * SECOND);
        assert!(cluster.started.load(SeqCst) <= 111 * 10 * limit);
    }
}

#[tokio::test(start_paused = true)]
async fn error_names_the_limit() {
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    const ALONE: Method<(), ()> = Method::new("alone").max_concurrency(1);
    let simulation = Simulation::new(1, Link::new().delay(MS(100)));
    let config = Config::builder("test").max_calls(256).max_streams(128).build().unwrap();
    let start = |host| simulation.start(config.clone(), host).unwrap();
    let (a, b) = (start("a"), start("b"));
    UPLOAD.serve(&b, |_, (), _| pending()).and(ALONE.serve(&b, |_, ()| pending())).unwrap();
    let check = |error: MethodError, expected, setting| {
        assert!(error.is_unhandled() && error.to_string().contains(setting), "{error}");
        assert!(matches!(error, MethodError::Call { limit, .. } if limit == Some(expected)));
    };

    let uploads = join_all((0..128).map(|_| UPLOAD.open(&a, b.address(), &()))).await;
    assert!(uploads.iter().all(Result::is_ok));
    check(UPLOAD.open(&a, b.address(), &()).await.unwrap_err(), Limit::MaxStreams, "max_streams");

    let call = || ALONE.call(&a, b.address(), &());
    for (calls, limit, setting) in
        [(1, Limit::MaxConcurrency, "max_concurrency"), (255, Limit::MaxCalls, "max_calls")]
    {
        (0..calls).for_each(|_| drop(tokio::spawn(call().within(3600 * SECOND))));
        sleep(SECOND).await;
        check(call().await.unwrap_err(), limit, setting);
    }
}

#[cfg(feature = "tower")]
#[tokio::test(start_paused = true)]
async fn tower_client_is_ready_only_below_max_calls() {
    use tower::ServiceExt;

    let cluster = Cluster::new(WORK, 1, |c| c.max_calls(256));
    let mut client = WORK.client(&cluster.clients[0], cluster.server.address().clone());
    let (begin, mut calls) = (Instant::now(), Vec::new());
    for n in 0..=256 {
        client.ready().await.unwrap();
        assert_eq!(begin.elapsed() >= SECOND, n == 256, "call {n}");
        calls.push(tokio::spawn(tower::Service::call(&mut client, 1000)));
        tokio::task::yield_now().await;
    }
    assert!(join_all(calls).await.into_iter().all(|call| call.unwrap().is_ok()));

    // Long polls take each permit that these calls release, but a spare one is free then.
    cluster.server.on_call("poll", |_, ()| pending::<()>()).unwrap();
    let peer = cluster.clients[0].peer(cluster.server.address()).unwrap();
    let (_, ready) = tokio::join!(cluster.burst(256, 100), async {
        sleep(MS(10)).await;
        (0..400).for_each(|_| drop(tokio::spawn(peer.call::<()>("poll", &()))));
        timeout(SECOND, client.ready()).await
    });
    assert!(ready.is_ok());
}

#[tokio::test(start_paused = true)]
async fn slow_calls_do_not_shed_a_burst_that_fits() {
    for (method, slow, quick) in [
        (WORK.max_concurrency(1), (1, 5000), (19, 10)),
        (WORK, (256, 5000), (744, 10)),
        (WORK, (50, 4000), (3500, 500)),
        (WORK, (512, 4800), (0, 0)),
    ] {
        let cluster = Cluster::new(method, 1, |c| c);
        let (first, rest) = tokio::join!(biased; cluster.burst(slow.0, slow.1), async {
            sleep(MS(1)).await;
            cluster.burst(quick.0, quick.1).await
        });
        assert!(first.iter().chain(&rest).all(Result::is_ok), "{slow:?}, then {quick:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn pool_of_workers_is_served_in_order_again_after_a_stall() {
    let Cluster { server, clients, .. } = Cluster::new(WORK.max_concurrency(8), 1, |c| c);
    let (begin, mut workers) = (Instant::now(), JoinSet::new());
    for _ in 0..40 {
        let (client, to) = (clients[0].clone(), server.address().clone());
        workers.spawn(async move {
            let mut last_error = Duration::ZERO;
            while begin.elapsed() < 90 * SECOND {
                let ms = if (5..30).contains(&begin.elapsed().as_secs()) { 3000 } else { 100 };
                if WORK.call(&client, &to, &ms).await.is_err() {
                    last_error = begin.elapsed();
                }
            }
            last_error
        });
    }
    let last_error = workers.join_all().await.into_iter().max().unwrap();
    assert!((15..60).contains(&last_error.as_secs()), "{last_error:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_refuses_the_calls_that_wait_for_a_method_s_limit() {
    let cluster = Cluster::new(WORK.max_concurrency(4), 1, |c| c);
    let (results, report) = tokio::join!(cluster.burst(200, 100), async {
        sleep(MS(350)).await;
        cluster.server.shutdown(2 * SECOND).await
    });
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(report.is_clean() && errors.iter().all(MethodError::is_unhandled));
    assert_eq!(errors.len(), 200 - 16);
}

#[tokio::test(start_paused = true)]
async fn uploads_beyond_the_server_s_memory_wait() {
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    let simulation = Simulation::new(1, Link::new());
    let start =
        |config: ConfigBuilder, host| simulation.start(config.build().unwrap(), host).unwrap();
    let (a, b) = (
        start(Config::builder("test"), "a"),
        start(Config::builder("test").total_memory(256 << 20), "b"),
    );
    UPLOAD
        .serve(&b, |_, (), mut items| async move {
            items.recv().await.unwrap_or(Ok(())).map_err(String::from)
        })
        .unwrap();
    let upload = async || {
        let upload = UPLOAD.open(&a, b.address(), &()).await?;
        sleep(MS(100)).await;
        upload.finish().await
    };
    assert_eq!(join_all((0..6000).map(|_| upload())).await.into_iter().find_map(Result::err), None);
}
