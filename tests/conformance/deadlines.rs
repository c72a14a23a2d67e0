//! Each kind of request keeps its deadline, and names its true limits.

use std::future::pending;
use std::time::Duration;

use cluster_quic::raw::MAX_FRAME;
use cluster_quic::{CallContext, CallError, Duplex, Feed, Method, SendError, Topic, Upload};
use futures_util::stream;
use serde_bytes::ByteBuf;
use tokio::time::{Instant, sleep};

use crate::harness::{InProcess, Net};
use crate::typed::{cause, pairs};

const SECOND: Duration = Duration::from_secs(1);
const METHOD: Method<(), ()> = Method::new("method");
const FEED: Feed<(), u64> = Feed::new("feed");
const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
const DUPLEX: Duplex<(), (), ()> = Duplex::new("duplex");

pub(crate) async fn expired_request_is_not_sent(net: impl Net) {
    let context = CallContext::new().within(Duration::ZERO);
    sleep(SECOND / 100).await;
    for [a, b] in pairs(&net) {
        let to = b.address();
        METHOD.serve(&b, |_, ()| async { Ok(()) }).unwrap();
        FEED.serve(&b, |_, ()| async { Ok(stream::pending()) }).unwrap();
        UPLOAD
            .serve(&b, |_, (), _| pending())
            .and(DUPLEX.serve(&b, |_, (), _, _| pending()))
            .unwrap();
        let _subscription = FEED.subscribe(&a, to, &()).await.unwrap();
        METHOD.call(&a, to, &()).await.unwrap();
        let late = &a.with_context(&context);
        let errors = [
            cause(METHOD.call(late, to, &()).await),
            cause(METHOD.call(&a, to, &()).within(Duration::ZERO).await),
            cause(FEED.subscribe(late, to, &()).await),
            cause(UPLOAD.open(late, to, &()).await),
            cause(DUPLEX.open(late, to, &()).await),
        ];
        for error in errors {
            assert!(error.is_unhandled() && error.kind() == "deadline_passed", "{error}");
        }
        METHOD.call(&a, to, &()).await.unwrap();
        let calls = b.peer_stats(a.address()).unwrap().calls;
        assert_eq!((calls.received, calls.streams_accepted), (2, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn opening_waits_ten_seconds_for_a_dead_peer() {
    let net = InProcess::default();
    let (a, to, begun) = (&net.node("a", |c| c), &net.nobody(), Instant::now());
    let errors = tokio::join!(
        async { cause(FEED.subscribe(a, to, &()).within(3600 * SECOND).await) },
        async { cause(UPLOAD.open(a, to, &()).within(3600 * SECOND).await) },
        async { cause(DUPLEX.open(a, to, &()).within(3600 * SECOND).await) },
    );
    assert!(<[_; 3]>::from(errors).iter().all(|error| matches!(error, CallError::NotConnected(_))));
    assert_eq!(begun.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn deferred_subscription_keeps_its_deadline() {
    let net = InProcess::default();
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c.defer_serving()));
    let subscription = tokio::spawn(FEED.subscribe(&a, b.address(), &()).within(60 * SECOND));
    sleep(20 * SECOND).await;
    let left = |from: cluster_quic::Peer, ()| async move {
        Ok(stream::iter(from.context().remaining().map(|left| left.as_secs())))
    };
    FEED.serve(&b, left).unwrap();
    b.start_serving();
    let left = subscription.await.unwrap().unwrap().recv().await.unwrap().unwrap();
    assert!((39..=40).contains(&left), "{left}");
}

#[tokio::test(start_paused = true)]
async fn too_large_names_the_true_limit() {
    const LIMIT: usize = MAX_FRAME - 16 * 1024;
    const PUT: Method<ByteBuf, ()> = Method::new("put");
    let [[a, b], _] = pairs(&InProcess::default());
    PUT.serve(&b, |_, _| async { Ok(()) }).unwrap();
    // It cannot be compressed. The payload's tag and head take 8 bytes.
    let mut random = kit::Random::new(1);
    let block = Vec::from_iter((0..100_000).map(|_| random.next() as u8));
    let mut bytes = ByteBuf::from(&block.repeat(168)[..LIMIT - 8]);
    assert_eq!(PUT.call(&a, b.address(), &bytes).await, Ok(()));
    bytes.push(0);
    let expected = format!(
        "{} bytes exceeds the limit of {LIMIT}: use `open_stream` for larger data",
        LIMIT + 1
    );
    let call = cause(PUT.call(&a, b.address(), &bytes).await).to_string();
    let tell: SendError<()> = Topic::new("put").tell(&a, b.address(), &bytes).unwrap_err();
    assert!(call.ends_with(&expected) && tell.to_string().ends_with(&expected), "{call}, {tell}");
}
