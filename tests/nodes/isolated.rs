//! `Runtime::Isolated`: handlers that occupy the application's runtime do not make a node look dead.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cluster_quic::foca::{self, Swim};
use cluster_quic::{
    ClusterTransport, Config, Event, Feed, GossipTopic, Method, Runtime, Topic, Upload,
};
use futures_util::future::join_all;
use futures_util::{FutureExt, stream};
use kit::{new_identity, until};
use tokio::sync::mpsc;
use tokio::time::sleep;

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
