//! What an interceptor can rely on, and what it cannot break.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::errors::FlushError;
use cluster_quic::handles::Intercepted;
use cluster_quic::raw::RemoteTellRef;
use cluster_quic::{
    Address, CallContext, CallError, ClusterTransport, Feed, GossipTopic, HandlerId, Method,
    RemoteTell, TellSink, Topic, Upload,
};
use futures_util::stream;
use kit::{Log, until};
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::harness::{InProcess, Net, tells_of};
use crate::typed::{cause, pairs};

const MS: fn(u64) -> Duration = Duration::from_millis;
const PING: Method<(), ()> = Method::new("ping");
const NOTE: Topic<u8> = Topic::new("note");

type Handle = Arc<dyn Fn(u8) + Send + Sync>;

/// Sets `handle` as each kind of handler for raw tells in turn. It gets a tell's first byte.
const TELL_HANDLERS: [fn(&ClusterTransport, Handle); 4] = [
    |node, handle| node.on_tell_blocking(move |tell| handle(tell.payload()[0])).unwrap(),
    |node, handle| node.on_tell_sink(sink(handle).blocking()).unwrap(),
    |node, handle| node.on_tell_sink(sink(handle)).unwrap(),
    |node, handle| {
        node.on_tell(move |tell| {
            handle(tell.payload()[0]);
            async {}
        })
        .unwrap()
    },
];

fn sink(handle: Arc<dyn Fn(u8) + Send + Sync>) -> TellSink {
    Arc::new(move |_: &Address, tell: RemoteTellRef<'_>| handle(tell.payload[0])).into()
}

fn tell_numbers(a: &ClusterTransport, b: &ClusterTransport, count: u8) {
    (0..count).for_each(|n| a.tell(b.address(), RemoteTell::new("t", "", [n])).unwrap());
}

fn token(value: &str) -> CallContext {
    CallContext::new().with("token", value).unwrap()
}

pub(crate) async fn timeout_keeps_a_lane_s_order(net: impl Net) {
    for (n, set) in TELL_HANDLERS.into_iter().enumerate() {
        let [a, b] = ["a", "b"].map(|name| net.node(&format!("{name}{n}"), |c| c));
        let hook =
            |request: Intercepted| async { timeout(MS(1), request.proceed()).await.map(drop) };
        b.intercept_incoming(hook).unwrap();
        let log = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&log);
        set(
            &b,
            Arc::new(move |n| {
                written.lock().unwrap().push(n);
                std::thread::sleep(MS(10));
                written.lock().unwrap().push(n);
            }),
        );
        tell_numbers(&a, &b, 20);
        assert_eq!(a.flush(b.address()).await, Ok(()), "handler {n}");
        assert_eq!(*log.lock().unwrap(), Vec::from_iter((0..40).map(|n| n / 2)), "handler {n}");
    }
}

pub(crate) async fn new_interceptor_stops_a_run_of_tells(net: impl Net) {
    for (n, set) in TELL_HANDLERS.into_iter().enumerate() {
        let [a, b] = ["a", "b"].map(|name| net.node(&format!("{name}{n}"), |c| c));
        let (own, handled) = (b.downgrade(), Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&handled);
        tell_numbers(&a, &b, 200);
        set(
            &b,
            Arc::new(move |n| {
                count.fetch_add(1, SeqCst);
                if n == 4 {
                    own.upgrade().unwrap().intercept_incoming(|_| async { Err("no") }).unwrap();
                }
            }),
        );
        assert_eq!(
            a.flush(b.address()).await,
            Err(FlushError::Lost { frames: 195 }),
            "handler {n}"
        );
        assert_eq!(handled.load(SeqCst), 5);
    }
}

pub(crate) async fn replacement_also_judges_waiting_requests(net: impl Net) {
    for [a, b] in pairs(&net) {
        PING.serve(&b, |_, ()| async { Ok(()) }).unwrap();
        let ((asked, mut waiting), (open, gate)) =
            (mpsc::unbounded_channel(), watch::channel(false));
        b.replace_incoming_interceptor(move |request| {
            let (_, mut gate) = (asked.send(()), gate.clone());
            async move {
                gate.wait_for(|open| *open).await.unwrap();
                request.proceed().await
            }
        });
        let call = tokio::spawn(PING.call(&a, b.address(), &()));
        waiting.recv().await;
        b.replace_incoming_interceptor(|_| async { Err("incoming") });
        open.send_replace(true);
        assert_eq!(cause(call.await.unwrap()), CallError::Refused("incoming".into()));
        for reason in ["first", "second"] {
            a.replace_outgoing_interceptor(move |_| async move { Err(reason) });
            assert_eq!(
                cause(PING.call(&a, b.address(), &()).await),
                CallError::Refused(reason.into())
            );
        }
    }
}

pub(crate) async fn no_spelling_hides_a_handler(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    b.on_tell_at("admin/", |_| async {}).and(b.on_stream("dump", |_| async {})).unwrap();
    let guard = b.intercept_incoming(|request| async move {
        match request.handler().unwrap() {
            HandlerId::TellsAt("admin/") | HandlerId::ByteStream("dump") => Err("guarded"),
            _ => request.proceed().await.map_err(|_| "failed"),
        }
    });
    guard.unwrap();
    let peer = a.peer(b.address()).unwrap();
    for suffix in ["", "/", "//", "/x"] {
        peer.tell(RemoteTell::new(format!("admin{suffix}"), "", [])).unwrap();
        assert_eq!(peer.flush().await, Err(FlushError::Lost { frames: 1 }));
        let read = peer.open_stream(&format!("dump{suffix}")).await.unwrap().read_u8().await;
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::PermissionDenied);
    }
}

pub(crate) async fn outgoing_interceptor_s_own_requests_get_too_deep(net: impl Net) {
    const STORE: Upload<(), (), ()> = Upload::new("store");
    const WATCH: Feed<(), ()> = Feed::new("watch");
    let [[a, b], _] = pairs(&net);
    for how in 0..5 {
        let (own, peer) = (a.downgrade(), a.peer(b.address()).unwrap());
        a.remove_handler(HandlerId::OutgoingInterceptor);
        let hook = a.intercept_outgoing(move |_| {
            let (own, peer) = (own.clone(), peer.clone());
            async move {
                Err(match how {
                    0 => cause(PING.call(&own, &peer, &()).await),
                    1 => cause(tokio::spawn(PING.call(&own, &peer, &())).await.unwrap()),
                    2 => cause(STORE.open(&own, &peer, &()).await),
                    3 => cause(WATCH.subscribe(&own, &peer, &()).await),
                    _ => peer.open_stream("bytes").await.unwrap_err().into(),
                })
            }
        });
        hook.unwrap();
        let error = cause(PING.call(&a, b.address(), &()).await).to_string();
        assert_eq!(error, format!("{}{}", "refused: ".repeat(16), CallError::TooDeep), "{how}");
    }
}

pub(crate) async fn refused_message_has_its_reason(net: impl Net) {
    for [a, b] in pairs(&net) {
        NOTE.serve(&b, |_, _| async {}).unwrap();
        let hook = b.intercept_incoming(|request| async move {
            if let Some(reason) = request.context().get("token") {
                return Err(reason.to_owned());
            }
            request.proceed().await.map_err(|failure| failure.to_string())
        });
        hook.unwrap();
        let send = async |node| {
            NOTE.broadcast(node, [b.address()], &0).await.pop().map(|(_, error)| error)
        };
        let [first, second] =
            ["expired", "a\nb"].map(|reason| send(a.with_context(&token(reason))));
        let refused = |reason: &str| Some(CallError::Refused(reason.into()));
        assert_eq!(
            tokio::join!(first, send(a.downgrade()), second),
            (refused("expired"), None, refused(r"a\nb"))
        );
        let other = Topic::<&str>::new("note").broadcast(&a, [b.address()], &"text").await;
        assert!(other[0].1.to_string().contains("cannot decode"), "{other:?}");
    }
}

/// Each kind of request follows `set_context` at once, on new and on open connections and subscriptions.
pub(crate) async fn node_context_is_never_overtaken(net: impl Net) {
    const WATCH: Feed<(), ()> = Feed::new("watch");
    const LOAD: GossipTopic<()> = GossipTopic::new("load");
    let [[a, b], _] = pairs(&net);
    PING.serve(&b, |_, ()| async { Ok(()) }).and(NOTE.serve(&b, |_, _| async {})).unwrap();
    WATCH
        .serve(&b, |_, ()| async { Ok(stream::pending()) })
        .and(LOAD.serve(&b, |_, ()| {}))
        .unwrap();
    b.on_tell(|_| async {}).and(b.on_stream("bytes", |_| async {})).unwrap();
    let (seen, mut tokens) = mpsc::unbounded_channel();
    let hook = b.intercept_incoming(move |request| {
        seen.send(request.context().get("token").map(String::from)).unwrap();
        request.proceed()
    });
    hook.unwrap();
    let (peer, mut subscriptions) = (a.peer(b.address()).unwrap(), Vec::new());
    for n in 0..18 {
        a.set_context(&token(&n.to_string())).unwrap();
        match n % 6 {
            0 => peer.tell(RemoteTell::new("raw", "", [])).unwrap(),
            1 => PING.call(&a, &peer, &()).await.unwrap(),
            2 => subscriptions.push(WATCH.subscribe(&a, &peer, &()).await.unwrap()),
            3 => LOAD.send(&a, &peer, &()).unwrap(),
            4 => NOTE.tell(&a, &peer, &0).unwrap(),
            _ => _ = peer.open_stream("bytes").await.unwrap().read_u8().await,
        }
        assert_eq!(tokens.recv().await.unwrap(), Some(n.to_string()));
    }
    PING.call(a.with_context(&token("own")), &peer, &()).await.unwrap();
    assert_eq!(tokens.recv().await.unwrap().as_deref(), Some("own"));
    let largest = "x".repeat(8000 - 13);
    assert_eq!(a.set_context(&token(&format!("{largest}x"))).unwrap_err().size, 8001);
    for (context, expected) in [(token(&largest), Some(largest)), (CallContext::new(), None)] {
        a.set_context(&context).unwrap();
        PING.call(&a, &peer, &()).await.unwrap();
        assert!(tokens.recv().await.unwrap() == expected);
    }
}

pub(crate) async fn node_context_ends_with_its_process_and_is_not_passed_on(net: impl Net) {
    const TOKEN: Method<bool, [Option<String>; 2]> = Method::new("token");
    let [[a, b], _] = pairs(&net);
    let served = TOKEN.serve_with(&b, b.downgrade(), |node, from, outer| async move {
        let own = node.upgrade().unwrap().address().clone();
        let inner = if outer {
            TOKEN.call(node.with_context(from.context()), &own, &false).await?
        } else {
            [None, None]
        };
        Ok([from.context().get("token").map(String::from), inner[0].clone()])
    });
    served.unwrap();
    a.set_context(&token("a")).and(b.set_context(&token("b"))).unwrap();
    assert_eq!(TOKEN.call(&a, b.address(), &true).await, Ok([Some("a".into()), Some("b".into())]));
    a.shutdown(MS(5000)).await;
    let a = net.reborn(a.address(), |c| c);
    assert_eq!(TOKEN.call(&a, b.address(), &false).await, Ok([None, None]));
}

#[tokio::test(start_paused = true)]
async fn hooks_that_outlive_their_requests_are_bounded() {
    let [[a, b], _] = pairs(&InProcess::default());
    PING.serve(&b, |_, ()| async { Ok(()) }).unwrap();
    let (open, gate) = watch::channel(false);
    let hook = b.intercept_incoming(move |request| {
        let mut gate = gate.clone();
        async move {
            let _ = request.proceed().await;
            gate.wait_for(|open| *open).await.map(drop)
        }
    });
    hook.unwrap();
    for _ in 0..16_384 {
        PING.call(&a, b.address(), &()).await.unwrap();
    }
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let call = tokio::spawn(PING.call(&a, b.address(), &()));
    sleep(MS(5000)).await;
    assert!(!call.is_finished());
    let line = log.line_with("a request waits for the interceptor");
    assert!(line.contains("name=\"ping\"") && line.contains("16384 hooks still run"), "{line}");
    open.send_replace(true);
    assert_eq!(call.await.unwrap(), Ok(()));
}

pub(crate) async fn raw_tells_pass_a_topic_above_them(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    let (seen, mut paths) = mpsc::unbounded_channel();
    let handler = |name| {
        let seen = seen.clone();
        move |tell: cluster_quic::Received| {
            std::future::ready(seen.send((name, tell.target_path().to_owned())))
        }
    };
    b.on_tell(handler("rest")).and(b.on_tell_at("app", handler("app"))).unwrap();
    for topic in ["jobs", "app/jobs"] {
        Topic::<()>::new(topic).serve(&b, |_, ()| pending::<()>()).unwrap();
    }
    for (name, path) in
        [("rest", "jobs/17"), ("rest", "jobs/"), ("rest", "jobs"), ("app", "app/jobs/17")]
    {
        a.tell(b.address(), RemoteTell::new(path, "text", "hello")).unwrap();
        assert_eq!(a.flush(b.address()).await, Ok(()), "{path}");
        assert_eq!(paths.recv().await, Some((name, path.into())));
    }
}

pub(crate) async fn unrelated_handler_does_not_repeat_the_interceptor(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    let (asked, mut questions) = mpsc::unbounded_channel();
    let (open, gate) = watch::channel(false);
    b.replace_incoming_interceptor(move |request| {
        asked.send(()).unwrap();
        let mut gate = gate.clone();
        async move {
            gate.wait_for(|is_open| *is_open).await.unwrap();
            request.proceed().await
        }
    });
    let mut tells = tells_of(&b);
    tell_numbers(&a, &b, 1);
    until("the tell is in the interceptor", || !questions.is_empty()).await;
    NOTE.serve(&b, |_, _| async {}).unwrap();
    open.send_replace(true);
    tells.recv().await.unwrap();
    questions.recv().await.unwrap();
    assert!(questions.is_empty());
}
