//! Context, interceptors, a deferred start, and handlers that come and go.

use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::errors::FlushError;
use cluster_quic::handles::RequestKind;
use cluster_quic::{
    CallContext, CallError, ClusterTransport, Duplex, Feed, GossipTopic, HandlerId, Method, Peer,
    RemoteTell, StreamError, Topic, Upload, WeakTransport,
};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::{sleep, timeout};

use crate::harness::{InProcess, Net, tells_of};
use crate::typed::{cause, pairs};

const SECOND: Duration = Duration::from_secs(1);

const METHOD: Method<(), String> = Method::new("method");
const FEED: Feed<(), String> = Feed::new("feed");
const UPLOAD: Upload<(), (), String> = Upload::new("upload");
const DUPLEX: Duplex<(), (), String> = Duplex::new("duplex");
const TOPIC: Topic<u32> = Topic::new("topic");
const GOSSIP: GossipTopic<()> = GossipTopic::new("gossip");

fn user(from: &Peer) -> String {
    from.context().get("user").unwrap_or("nobody").into()
}

/// Each handler tells the `user` of its context: in its response, or else in the result.
fn serve(node: &ClusterTransport) -> UnboundedReceiver<String> {
    let (told, users) = mpsc::unbounded_channel();
    METHOD.serve(node, |from, ()| async move { Ok(user(&from)) }).unwrap();
    FEED.serve(node, |from, ()| async move { Ok(stream::iter([user(&from)])) }).unwrap();
    UPLOAD.serve(node, |from, (), _| async move { Ok(user(&from)) }).unwrap();
    DUPLEX
        .serve(node, |from, (), _, mut out| async move { Ok(out.send(&user(&from)).await?) })
        .unwrap();
    TOPIC
        .serve_with(node, told.clone(), |told, from, _| async move { told.send(user(&from)) })
        .unwrap();
    GOSSIP.serve_with(node, told, |told, from, ()| _ = told.send(user(from))).unwrap();
    users
}

/// Uses each declaration that has a response.
async fn ask(a: impl Into<WeakTransport>, b: &ClusterTransport) -> Vec<Result<String, CallError>> {
    let (a, to) = (&a.into(), b.address());
    let results = tokio::join!(
        METHOD.call(a, to, &()),
        async { FEED.subscribe(a, to, &()).await?.recv().await.unwrap() },
        async { UPLOAD.open(a, to, &()).await?.finish().await },
        async { DUPLEX.open(a, to, &()).await?.1.next().await.unwrap() },
    );
    let result = |result: Result<_, _>| result.map_err(|error| cause::<(), _>(Err(error)));
    <[_; 4]>::from(results).map(result).into()
}

fn all(user: &str) -> Vec<Result<String, CallError>> {
    vec![Ok(user.into()); 4]
}

/// The messages of [`TOPIC`] that come back.
fn dead_letters(node: &ClusterTransport) -> UnboundedReceiver<u32> {
    let (returned, letters) = mpsc::unbounded_channel();
    let hook = node.on_dead_letter(move |letter| {
        assert!(
            letter.is_unhandled()
                && Topic::<u32>::new("other").decode_dead_letter(&letter).is_none()
        );
        TOPIC
            .decode_dead_letter(&letter)
            .into_iter()
            .for_each(|n| _ = returned.send(n.unwrap_or(u32::MAX)));
    });
    hook.unwrap();
    letters
}

pub(crate) async fn context_reaches_every_handler(net: impl Net) {
    let largest = "x".repeat(CallContext::MAX_SIZE - 12);
    let error = CallContext::new().with("user", format!("{largest}x")).unwrap_err();
    assert_eq!(error.size, CallContext::MAX_SIZE + 1);
    for [a, b] in pairs(&net) {
        let mut told = serve(&b);
        for user in ["Ada", &largest] {
            let context = CallContext::new().with("user", user).unwrap();
            assert!(!format!("{context:?}").contains(user));
            let a = &a.with_context(&context);
            assert!(ask(a, &b).await == all(user));
            TOPIC.tell(a, b.address(), &0).unwrap();
            TOPIC.tell_when_ready(a, b.address(), &0).await.unwrap();
            assert!(TOPIC.broadcast(a, [b.address()], &0).await.is_empty());
            GOSSIP.send(a, b.address(), &()).unwrap();
            for _ in 0..4 {
                assert!(told.recv().await.unwrap() == user);
            }
            assert_eq!(ask(a.with_context(&context.without("user")), &b).await, all("nobody"));
        }
    }
}

pub(crate) async fn nested_call_inherits_context_only_if_asked(net: impl Net) {
    const OUTER: Method<(), [(String, u64); 3]> = Method::new("outer");
    const INNER: Method<(), (String, u64)> = Method::new("inner");
    for [a, b] in pairs(&net) {
        let inner = |from: Peer, ()| async move {
            Ok((user(&from), from.context().remaining().unwrap().as_secs()))
        };
        INNER.serve(&a, inner).unwrap();
        let outer = OUTER.serve_with(&b, b.downgrade(), |node, from, ()| async move {
            let onward = node.with_context(from.context());
            let call = |node| INNER.call(node, &from, &());
            Ok([call(&onward).await?, call(&onward).within(30 * SECOND).await?, call(&node).await?])
        });
        outer.unwrap();
        let a = a.with_context(&CallContext::new().with("user", "Ada").unwrap());
        let seen = OUTER.call(a, b.address(), &()).within(60 * SECOND).await.unwrap();
        for ((user, left), expected) in
            seen.into_iter().zip([("Ada", 60), ("Ada", 30), ("nobody", 10)])
        {
            assert!(
                user == expected.0 && (expected.1 - 5..=expected.1).contains(&left),
                "{user}, {left}"
            );
        }
    }
}

pub(crate) async fn interceptors_see_refuse_and_amend(net: impl Net) {
    for [a, b] in pairs(&net) {
        let (mut told, mut letters, log) =
            (serve(&b), dead_letters(&a), Arc::new(Mutex::new(Vec::new())));
        let (caller, written) = (a.address().clone(), log.clone());
        let incoming = b.intercept_incoming(move |mut request| {
            assert_eq!(request.peer().address(), &caller);
            let log = written.clone();
            async move {
                request.context().get("token").ok_or("no token")?;
                request.set("user", "Ada").unwrap();
                log.lock().unwrap().push((request.name().to_owned(), request.kind()));
                request.proceed().await.map_err(|_| "failed")
            }
        });
        incoming.unwrap();
        assert_eq!(ask(&a, &b).await, vec![Err(CallError::Refused("no token".into())); 4]);
        GOSSIP.send(&a, b.address(), &()).unwrap();
        TOPIC.tell(&a, b.address(), &7).unwrap();
        assert_eq!(letters.recv().await, Some(7));

        let outgoing = a.intercept_outgoing(|mut request| async move {
            request.set("token", "1").unwrap();
            request.proceed().await
        });
        outgoing.unwrap();
        assert_eq!(ask(&a, &b).await, all("Ada"));
        let with_token = &a.with_context(&CallContext::new().with("token", "1").unwrap());
        TOPIC.tell(with_token, b.address(), &0).unwrap();
        GOSSIP.send(with_token, b.address(), &()).unwrap();
        assert_eq!([told.recv().await.unwrap(), told.recv().await.unwrap()], ["Ada"; 2]);
        let mut log = log.lock().unwrap().clone();
        log.sort_by(|a, b| a.0.cmp(&b.0));
        use RequestKind as K;
        let expected = [("duplex", K::TypedStream), ("feed", K::Feed), ("gossip", K::Gossip)];
        let expected =
            [expected, [("method", K::Call), ("topic", K::Tell), ("upload", K::TypedStream)]];
        assert_eq!(
            log,
            expected
                .concat()
                .into_iter()
                .map(|(name, kind)| (name.into(), kind))
                .collect::<Vec<_>>()
        );

        assert!(a.remove_handler(HandlerId::OutgoingInterceptor));
        a.intercept_outgoing(|_| async { Err("not now") }).unwrap();
        assert_eq!(ask(&a, &b).await, vec![Err(CallError::Refused("not now".into())); 4]);
        assert!(told.is_empty());
    }
}

pub(crate) async fn interceptor_guards_raw_handlers(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    let (peer, mut tells) = (a.peer(b.address()).unwrap(), tells_of(&b));
    b.on_call("call", |from, ()| async move { user(&from) }).unwrap();
    b.on_stream("stream", |_| async { panic!("it was refused") as () }).unwrap();
    let hook = b.intercept_incoming(|request| async move {
        assert!(request.context().get("user").is_some(), "a panic refuses too");
        request.proceed().await
    });
    hook.unwrap();
    let context = CallContext::new().with("user", "Ada").unwrap();
    assert_eq!(peer.call("call", &()).with_context(&context).await, Ok("Ada".to_owned()));
    let error = peer.call::<String>("call", &()).await.unwrap_err();
    assert!(matches!(error, CallError::Refused(_)) && error.is_unhandled(), "{error}");
    let error = peer.open_stream("stream").await.unwrap().read_u8().await.unwrap_err();
    assert!(matches!(error.downcast(), Ok(StreamError::Refused(_))));
    peer.tell(RemoteTell::new("/a", "", [])).unwrap();
    assert_eq!(peer.flush().await, Err(FlushError::Lost { frames: 1 }));
    assert!(timeout(Duration::ZERO, tells.recv()).await.is_err());
}

pub(crate) async fn interceptor_sees_outcomes_and_can_time_out(net: impl Net) {
    const ACT: Method<u8, ()> = Method::new("act");
    let [[a, b], _] = pairs(&net);
    let act = ACT.serve(&b, |_, how| async move {
        match how {
            0 => Ok(()),
            1 => Err("no".into()),
            2 => panic!("on purpose"),
            _ => pending().await,
        }
    });
    act.unwrap();
    let (seen, mut outcomes) = mpsc::unbounded_channel();
    let hook = |limit| {
        let seen = seen.clone();
        move |request: cluster_quic::handles::Intercepted| {
            let seen = seen.clone();
            async move {
                let outcome = timeout(limit, request.proceed()).await.map_err(|_| "too slow")?;
                seen.send(outcome.map_err(|failure| failure.kind())).map_err(|_| "gone")
            }
        }
    };
    a.intercept_outgoing(hook(9 * SECOND)).and(b.intercept_incoming(hook(SECOND))).unwrap();
    for (how, outcome) in [(0, Ok(())), (1, Err("application")), (2, Err("failed"))] {
        assert_eq!(ACT.call(&a, b.address(), &how).await.is_ok(), outcome.is_ok());
        assert_eq!([outcomes.recv().await, outcomes.recv().await], [Some(outcome); 2]);
    }
    assert_eq!(cause(ACT.call(&a, b.address(), &3).await), CallError::Failed("too slow".into()));
}

pub(crate) async fn interceptor_outlives_request_and_delays_nothing(net: impl Net) {
    for [a, b] in pairs(&net) {
        let (_users, (open, gate)) = (serve(&b), tokio::sync::watch::channel(false));
        let (audit, mut audited) = mpsc::unbounded_channel();
        let hook = b.intercept_incoming(move |request| {
            let (audit, mut gate) = (audit.clone(), gate.clone());
            async move {
                let outcome = request.proceed().await;
                gate.wait_for(|open| *open).await.unwrap();
                audit.send(outcome)
            }
        });
        hook.unwrap();
        assert_eq!(METHOD.call(&a, b.address(), &()).await.unwrap(), "nobody");
        assert_eq!(FEED.subscribe(&a, b.address(), &()).await.unwrap().count().await, 1);
        UPLOAD.open(&a, b.address(), &()).await.unwrap().finish().await.unwrap();
        open.send_replace(true);
        for _ in 0..3 {
            assert_eq!(timeout(10 * SECOND, audited.recv()).await, Ok(Some(Ok(()))));
        }
    }
}

pub(crate) async fn interceptor_guards_tells_that_waited_for_their_handler(net: impl Net) {
    for [a, b] in pairs(&net) {
        let mut letters = dead_letters(&a);
        Topic::<()>::new("early").serve(&b, |_, ()| async {}).unwrap();
        TOPIC.tell(&a, b.address(), &1).unwrap();
        sleep(SECOND / 2).await;
        b.intercept_incoming(|_| async { Err::<(), _>("no") }).unwrap();
        let mut users = serve(&b);
        assert_eq!(timeout(10 * SECOND, letters.recv()).await, Ok(Some(1)));
        assert!(users.try_recv().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_interceptor_keeps_open_streams_deadline() {
    let [[a, b], _] = pairs(&InProcess::default());
    a.intercept_outgoing(|_request| pending::<()>()).unwrap();
    let peer = a.peer(b.address()).unwrap();
    assert!(timeout(11 * SECOND, peer.open_stream("bytes")).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn accepted_subscription_may_be_polled_after_its_deadline() {
    let [[a, b], _] = pairs(&InProcess::default());
    let _users = serve(&b);
    assert_eq!(FEED.subscribe(&a, b.address(), &()).await.unwrap().count().await, 1);
    let mut opening = pin!(FEED.subscribe(&a, b.address(), &()).into_future());
    assert!(opening.as_mut().now_or_never().is_none());
    sleep(11 * SECOND).await;
    assert_eq!(opening.await.unwrap().next().await, Some(Ok("nobody".into())));
}

pub(crate) async fn deferred_node_loses_nothing(net: impl Net) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c.defer_serving()));
    Topic::<()>::new("early").serve(&b, |_, ()| async {}).unwrap();
    TOPIC.tell(&a, b.address(), &0).and(TOPIC.tell(&b, b.address(), &0)).unwrap();
    let starting = async {
        sleep(4 * SECOND).await;
        let told = serve(&b);
        sleep(SECOND / 10).await;
        assert!(told.is_empty());
        b.start_serving();
        told
    };
    let (remote, own, told) = tokio::join!(ask(&a, &b), ask(&b, &b), starting);
    assert_eq!([remote, own], [all("nobody"), all("nobody")]);
    assert_eq!(
        (a.flush(b.address()).await, b.flush(b.address()).await, told.len()),
        (Ok(()), Ok(()), 2)
    );

    let never = net.node("never", |c| c.defer_serving());
    let _told = serve(&never);
    let ending = async {
        sleep(SECOND).await;
        never.shutdown(5 * SECOND).await
    };
    let (results, _) = tokio::join!(ask(&a, &never), ending);
    assert!(results.iter().all(Result::is_err), "{results:?}");
}

pub(crate) async fn only_unhandled_tells_come_back(net: impl Net) {
    for [a, b] in pairs(&net) {
        let mut letters = dead_letters(&a);
        TOPIC
            .serve(&b, |_, n| async move { if n % 3 == 0 { Ok(()) } else { Err("failed") } })
            .unwrap();
        let hook = b.intercept_incoming(|request| async move {
            if request.context().get("refuse").is_none() {
                let _ = request.proceed().await;
            }
        });
        hook.unwrap();
        let refused = a.with_context(&CallContext::new().with("refuse", "").unwrap());
        // Far more runs than one acknowledgement sets apart.
        for n in 0..6000 {
            let node = if n % 3 == 2 { refused.clone() } else { a.downgrade() };
            TOPIC.tell(node, b.address(), &n).unwrap();
        }
        Topic::new("topic").tell(&a, b.address(), &"no number").unwrap();
        assert_eq!(a.flush(b.address()).await, Err(FlushError::Lost { frames: 4001 }));
        assert!(b.remove_handler(TOPIC));
        TOPIC.tell(&a, b.address(), &9000).unwrap();
        for n in (2..6000).step_by(3).chain([u32::MAX, 9000]) {
            assert_eq!(letters.recv().await, Some(n));
        }
    }
}

pub(crate) async fn every_handler_is_named_and_removable(net: impl Net) {
    use HandlerId as Id;
    let [[a, b], _] = pairs(&net);
    let set_raw = || {
        [
            b.on_tell(|_| async {}),
            b.on_gossip(mpsc::channel::<()>(1).0),
            b.on_dead_letter(|_| {}),
            b.on_stream("stream", |_| async {}),
            b.intercept_incoming(|request| request.proceed()),
        ]
    };
    let raw =
        [Id::Tells, Id::Gossip, Id::DeadLetters, Id::ByteStream("stream"), Id::IncomingInterceptor];
    let typed =
        [METHOD.into(), FEED.into(), UPLOAD.into(), DUPLEX.into(), TOPIC.into(), GOSSIP.into()];
    for _ in 0..2 {
        let _told = serve(&b);
        assert_eq!((set_raw(), ask(&a, &b).await), ([const { Ok(()) }; 5], all("nobody")));
        for (result, id) in set_raw().into_iter().zip(raw) {
            assert!(result.unwrap_err().to_string().ends_with(&id.to_string()));
        }
        let error = METHOD.serve(&b, |_, ()| pending()).unwrap_err();
        assert_eq!(error.to_string(), "a handler is already registered for the call `method`");
        for id in raw.into_iter().chain(typed) {
            assert!(b.remove_handler(id) && !b.remove_handler(id), "{id}");
        }
        assert_eq!(ask(&a, &b).await, vec![Err(CallError::NoHandler); 4]);
    }
}
