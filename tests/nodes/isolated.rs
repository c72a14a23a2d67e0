//! `Runtime::Isolated`: handlers that occupy the application's runtime do not make a node look dead.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cluster_quic::errors::Limit;
use cluster_quic::foca::{self, Swim};
use cluster_quic::{
    ClusterTransport, Config, Event, Feed, GossipTopic, Method, MethodError, Runtime, Topic, Upload,
};
use futures_util::future::join_all;
use futures_util::{FutureExt, stream};
use kit::{new_identity, until};
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

const SECOND: Duration = Duration::from_secs(1);
const WORK: Method<(), ()> = Method::new("work");

fn pair() -> [ClusterTransport; 2] {
    let (identity, config) = (new_identity(), Config::builder("test").runtime(Runtime::Isolated));
    [(); 2].map(|()| ClusterTransport::bind(config.clone().build().unwrap(), &identity).unwrap())
}

#[tokio::test]
async fn handlers_and_interceptors_run_on_the_application_s_runtime() {
    const NOTE: Topic<()> = Topic::new("note");
    const ITEMS: Feed<(), ()> = Feed::new("items");
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    let [a, b] = pair();
    let threads = Arc::new(Mutex::new(Vec::new()));
    let note = |threads: Arc<Mutex<Vec<_>>>| async move {
        threads.lock().unwrap().push(thread::current().id());
    };
    let seen = Arc::clone(&threads);
    let ran = move || note(Arc::clone(&seen));
    let (call, tell, feed, upload) = (ran.clone(), ran.clone(), ran.clone(), ran.clone());
    WORK.serve(&b, move |_, ()| call().map(Ok)).unwrap();
    NOTE.serve(&b, move |_, ()| tell()).unwrap();
    ITEMS.serve(&b, move |_, ()| feed().map(|()| Ok(stream::empty()))).unwrap();
    UPLOAD.serve(&b, move |_, (), _| upload().map(Ok)).unwrap();
    b.intercept_incoming(move |request| ran().then(|()| request.proceed())).unwrap();
    for from in [&a, &b] {
        WORK.call(from, b.address(), &()).await.unwrap();
        NOTE.tell(from, b.address(), &()).unwrap();
        let _items = ITEMS.subscribe(from, b.address(), &()).await.unwrap();
        UPLOAD.open(from, b.address(), &()).await.unwrap().finish().await.unwrap();
    }
    until("all handlers", || threads.lock().unwrap().len() == 16).await;
    assert_eq!(*threads.lock().unwrap(), [thread::current().id(); 16]);
}

#[tokio::test]
async fn gossip_and_swim_go_on_while_a_handler_blocks_the_application() {
    const BEAT: GossipTopic<()> = GossipTopic::new("beat");
    let [a, b] = pair();
    let swims = [&a, &b].map(|node| Swim::start(node, foca::lan(2)).unwrap());
    swims[0].join_at([b.address().to_string()]).unwrap();
    until("both are members", || swims.iter().all(|swim| swim.members().len() == 1)).await;
    let (mut events, mut changes) = (a.events(), swims[0].changes());

    let (heard, beats) = mpsc::unbounded_channel();
    BEAT.serve(&b, move |_, ()| _ = heard.send(())).unwrap();
    let (node, to) = (a.downgrade(), b.address().clone());
    a.runtime().spawn(async move {
        while BEAT.send(&node, &to, &()).is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
    });
    let blocking = move |_, ()| {
        let before = beats.len();
        thread::sleep(Duration::from_secs(5));
        std::future::ready(if beats.len() > before + 50 { Ok(()) } else { Err("no gossip".into()) })
    };
    WORK.serve(&b, blocking).unwrap();
    WORK.call(&a, b.address(), &()).await.unwrap();

    while let Some(Some(event)) = events.recv().now_or_never() {
        assert!(
            !matches!(event, Event::PeerUnreachable { .. } | Event::PeerDown { .. }),
            "{event:?}"
        );
    }
    assert_eq!(changes.recv().now_or_never(), None);
}

#[tokio::test]
async fn node_ends_with_the_application_s_runtime() {
    let application = tokio::runtime::Runtime::new().unwrap();
    let [a, _] = {
        let _inside = application.enter();
        pair()
    };
    let mut events = a.events();
    application.shutdown_background();
    let ended = async { while events.recv().await.is_some() {} };
    tokio::time::timeout(Duration::from_secs(10), ended).await.unwrap();
}

/// A response that is too large for its batch comes on a stream that the callee opens.
#[tokio::test]
async fn calls_on_the_node_s_runtime_get_large_responses_while_the_application_computes() {
    const TEXT: Method<usize, String> = Method::new("text");
    let identity = new_identity();
    let [a, b] = [Runtime::Isolated, Runtime::Dedicated { threads: 1 }].map(|runtime| {
        ClusterTransport::bind(Config::builder("test").runtime(runtime).build().unwrap(), &identity)
            .unwrap()
    });
    TEXT.serve(&b, |_, len| async move { Ok("x".repeat(len)) }).unwrap();
    let calls = |len| join_all([len; 8].map(|len| TEXT.call(&a, b.address(), &len)));
    calls(1).await;
    let ((done, finished), large) = (std::sync::mpsc::channel(), calls(5000));
    a.runtime().spawn(async move { done.send(large.await) });
    // This blocks the application's only thread.
    assert!(finished.recv().unwrap().into_iter().all(|text| text.unwrap().len() == 5000));
}

/// A server whose application has a runtime of its own, and a client on the test's runtime.
struct Apart {
    server: ClusterTransport,
    client: ClusterTransport,
    application: Option<tokio::runtime::Runtime>,
}

impl Apart {
    fn new(workers: usize) -> Self {
        let application =
            Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap();
        let (identity, config) = (new_identity(), Config::builder("test"));
        let client = ClusterTransport::bind(config.clone().build().unwrap(), &identity).unwrap();
        let config = config.runtime(Runtime::Isolated).build().unwrap();
        let inside = application.enter();
        let server = ClusterTransport::bind(config, &identity).unwrap();
        drop(inside);
        Self { server, client, application: Some(application) }
    }

    /// Blocks the only worker until the result is dropped.
    fn block(&self) -> std::sync::mpsc::SyncSender<()> {
        let (release, blocked) = std::sync::mpsc::sync_channel(0);
        self.application.as_ref().unwrap().spawn(async move { blocked.iter().count() });
        release.send(()).unwrap();
        release
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        self.application.take().unwrap().shutdown_background();
    }
}

/// The handlers can serve a fifth of the calls. Their starts stand for their capacity, which is lower on a busy machine.
#[tokio::test]
async fn handlers_that_compute_are_spent_on_calls_that_succeed() {
    let (apart, started) = (Apart::new(2), Arc::new(AtomicUsize::new(0)));
    let compute = async |started: Arc<AtomicUsize>, _, ()| {
        started.fetch_add(1, Relaxed);
        thread::sleep(Duration::from_millis(20));
        Ok(())
    };
    WORK.max_concurrency(2).serve_with(&apart.server, Arc::clone(&started), compute).unwrap();
    let (mut calls, mut ticks) = (JoinSet::new(), interval(Duration::from_millis(2)));
    for _ in 0..2500 {
        ticks.tick().await;
        calls.spawn(WORK.call(&apart.client, apart.server.address(), &()).within(SECOND));
    }
    let errors = Vec::from_iter(calls.join_all().await.into_iter().filter_map(Result::err));
    let (answered, shed) =
        (2500 - errors.len(), errors.iter().filter(|e| e.is_unhandled()).count());
    println!("{started:?} started, {answered} answered, {shed} shed");
    assert!(answered * 100 >= started.load(Relaxed) * 85 && shed * 100 >= errors.len() * 85);
}

#[tokio::test]
async fn a_blocked_application_holds_no_cancelled_or_expired_call() {
    let (apart, started) = (Apart::new(1), Arc::new(AtomicUsize::new(0)));
    let count = async |started: Arc<AtomicUsize>, _, ()| {
        started.fetch_add(1, Relaxed);
        Ok(())
    };
    WORK.serve_with(&apart.server, Arc::clone(&started), count).unwrap();
    let call = || WORK.call(&apart.client, apart.server.address(), &());
    call().await.unwrap();
    let (blocked, client) = (apart.block(), apart.server.peer(apart.client.address()).unwrap());

    let cancelled: JoinSet<_> = (0..100).map(|_| call().within(600 * SECOND)).collect();
    until("the calls have arrived", || client.stats().calls.in_flight == 100).await;
    drop(cancelled);
    until("the calls are gone", || client.stats().calls.in_flight == 0).await;

    // A busy machine can delay a refusal beyond the deadline.
    let is_refused =
        |result| matches!(result, Err(MethodError::Call { limit: Some(Limit::PeerRuntime), .. }));
    let expired = join_all((0..8).map(|n| call().within(2 * SECOND + n * SECOND / 4))).await;
    assert!(expired.into_iter().any(is_refused));

    drop(blocked);
    call().await.unwrap();
    assert_eq!(started.load(Relaxed), 2);
}

#[tokio::test]
async fn a_shutdown_refuses_the_calls_that_a_blocked_application_has_not_started() {
    let apart = Apart::new(1);
    WORK.serve(&apart.server, async |_, ()| Ok(())).unwrap();
    let call = || WORK.call(&apart.client, apart.server.address(), &());
    call().await.unwrap();
    let (_blocked, client) = (apart.block(), apart.server.peer(apart.client.address()).unwrap());
    let calls: JoinSet<_> = (0..20).map(|_| call().within(600 * SECOND)).collect();
    until("the calls have arrived", || client.stats().calls.in_flight == 20).await;
    assert!(apart.server.shutdown(30 * SECOND).await.is_clean());
    assert!(calls.join_all().await.into_iter().all(|result| result.unwrap_err().is_unhandled()));
}
