//! Crosses every kind of request with every step on its way, and with everything that can happen to it there.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use cluster_quic::handles::Intercepted;
use cluster_quic::raw::RemoteTellRef;
use cluster_quic::{
    Address, CallContext, CallError, ClusterTransport, Duplex, Feed, GossipTopic, HandlerId,
    Method, MethodError, RemoteTell, StreamError, TellSink, Topic, Upload,
};
use futures_util::future::join_all;
use futures_util::stream;
use kit::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::harness::Net;

const METHOD: Method<(), ()> = Method::new("x");
const FEED: Feed<(), ()> = Feed::new("x");
const UPLOAD: Upload<(), (), ()> = Upload::new("x");
const DUPLEX: Duplex<(), (), ()> = Duplex::new("x");
const TOPIC: Topic<()> = Topic::new("x");
const GOSSIP: GossipTopic<()> = GossipTopic::new("x");

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Method,
    Feed,
    Upload,
    Duplex,
    Topic,
    Gossip,
    RawCall,
    ByteStream,
    TellAt,
    Tell,
    Blocking,
    Sink,
    BlockingSink,
}

use Kind as K;

/// These can also come from the node itself.
const TYPED: [Kind; 6] = [K::Method, K::Feed, K::Upload, K::Duplex, K::Topic, K::Gossip];
const RAW: [Kind; 7] =
    [K::RawCall, K::ByteStream, K::TellAt, K::Tell, K::Blocking, K::Sink, K::BlockingSink];

/// Where the request is held.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    OutgoingHook,
    DeferredStart,
    IncomingHook,
    Handler,
}

/// What happens while it is held.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Nothing,
    CallerCancels,
    DeadlinePasses,
    Panic,
    HookReturns,
    HandlerRemoved,
}

/// How often the handler has started, and how often it has returned.
type Runs = [usize; 2];

/// What the sender learns, and what the handler has done.
const TABLE: [(Step, Event, &str, Runs); 22] = {
    use {Event::*, Step::*};
    [
        (OutgoingHook, Nothing, "ok", [1, 1]),
        (OutgoingHook, CallerCancels, "dropped", [0, 0]),
        (OutgoingHook, DeadlinePasses, "deadline_passed", [0, 0]),
        (OutgoingHook, Panic, "refused", [0, 0]),
        (OutgoingHook, HookReturns, "refused", [0, 0]),
        (OutgoingHook, HandlerRemoved, "no_handler", [0, 0]),
        (DeferredStart, Nothing, "ok", [1, 1]),
        (DeferredStart, CallerCancels, "dropped", [0, 0]),
        (DeferredStart, DeadlinePasses, "deadline_passed", [0, 0]),
        (DeferredStart, HandlerRemoved, "no_handler", [0, 0]),
        (IncomingHook, Nothing, "ok", [1, 1]),
        (IncomingHook, CallerCancels, "dropped", [0, 0]),
        (IncomingHook, DeadlinePasses, "deadline_passed", [0, 0]),
        (IncomingHook, Panic, "refused", [0, 0]),
        (IncomingHook, HookReturns, "refused", [0, 0]),
        (IncomingHook, HandlerRemoved, "no_handler", [0, 0]),
        (Handler, Nothing, "ok", [1, 1]),
        (Handler, CallerCancels, "dropped", [1, 0]),
        (Handler, DeadlinePasses, "deadline_passed", [1, 0]),
        (Handler, Panic, "failed", [1, 0]),
        (Handler, HookReturns, "failed", [1, 0]),
        (Handler, HandlerRemoved, "ok", [1, 1]),
    ]
};

impl Kind {
    fn has_caller(self) -> bool {
        matches!(self, K::Method | K::Feed | K::Upload | K::Duplex | K::RawCall)
    }

    /// Nothing may wait on the way of gossip, or in a sink that runs on the runtime.
    fn can_wait_at(self, step: Step) -> bool {
        self != K::Gossip && (self, step) != (K::Sink, Step::Handler)
    }

    /// Its part of a row of the table, if it has one.
    fn expects(
        self,
        (step, event, result, runs): (Step, Event, &'static str, Runs),
    ) -> Option<(&'static str, Runs)> {
        use {Event::*, Step::*};
        match (step, event) {
            (OutgoingHook, CallerCancels) if self == K::ByteStream => Some((result, runs)),
            (_, CallerCancels | DeadlinePasses) if !self.has_caller() => None,
            (OutgoingHook, _) if !self.has_caller() && self != K::ByteStream => None,
            (DeferredStart, Nothing) if self == K::Gossip => Some((result, runs)),
            (_, HandlerRemoved) | (Handler, HookReturns) if !self.can_wait_at(step) => None,
            // These cannot be cancelled.
            (Handler, HookReturns) if matches!(self, K::Blocking | K::BlockingSink) => {
                Some(("ok", [1, 1]))
            }
            _ => Some((result, runs)),
        }
    }

    fn id(self) -> HandlerId<'static> {
        match self {
            K::Method | K::RawCall => METHOD.into(),
            K::Feed => FEED.into(),
            K::Upload | K::Duplex => UPLOAD.into(),
            K::Topic | K::TellAt => TOPIC.into(),
            K::Gossip => GOSSIP.into(),
            K::ByteStream => HandlerId::ByteStream("x"),
            K::Tell | K::Blocking | K::Sink | K::BlockingSink => HandlerId::Tells,
        }
    }
}

/// One request's way, shared by its hooks and its handler.
struct Case {
    kind: Kind,
    step: Step,
    event: Event,
    released: watch::Sender<bool>,
    /// Set for a hook to return while the handler runs.
    hook_returns: watch::Sender<bool>,
    /// Has one more reference while the request is held.
    held: Arc<()>,
    runs: [AtomicUsize; 2],
}

impl Case {
    async fn pass(&self, step: Step) {
        if step == self.step {
            let _held = Arc::clone(&self.held);
            // Not `wait_for`, because it may yield although the value is there.
            if !*self.released.borrow() {
                self.released.subscribe().wait_for(|released| *released).await.unwrap();
            }
            assert_ne!(self.event, Event::Panic, "on purpose");
        }
    }

    async fn hook(self: Arc<Self>, step: Step, request: Intercepted) -> Result<(), &'static str> {
        self.pass(step).await;
        if step == Step::IncomingHook {
            assert_eq!(
                (request.handler(), request.context().get("token")),
                (Some(self.kind.id()), Some("1"))
            );
        }
        if (self.step, self.event) == (step, Event::HookReturns) {
            return Err("no");
        }
        let mut returns = self.hook_returns.subscribe();
        tokio::select! {
            biased;
            _ = request.proceed() => Ok(()),
            _ = returns.wait_for(|returns| *returns), if step == Step::IncomingHook => Err("too slow"),
        }
    }

    async fn handle(self: Arc<Self>) -> Result<(), String> {
        self.runs[0].fetch_add(1, SeqCst);
        self.pass(Step::Handler).await;
        self.runs[1].fetch_add(1, SeqCst);
        Ok(())
    }

    fn handle_blocking(self: &Arc<Self>) {
        let mut handling = Box::pin(Arc::clone(self).handle());
        while futures_util::FutureExt::now_or_never(&mut handling).is_none() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn serve(self: &Arc<Self>, node: &ClusterTransport) {
        let case = Arc::clone(self);
        match self.kind {
            K::Method => METHOD.serve_with(node, case, |case, _, ()| case.handle()),
            K::Feed => FEED.serve_with(node, case, |case, _, ()| async {
                case.handle().await.map(|()| stream::empty())
            }),
            K::Upload => UPLOAD.serve_with(node, case, |case, _, (), items| async move {
                (case.handle().await, items).0
            }),
            K::Duplex => DUPLEX.serve_with(node, case, |case, _, (), items, out| async move {
                (case.handle().await, items, out).0
            }),
            K::Topic => TOPIC.serve_with(node, case, |case, _, ()| case.handle()),
            K::Gossip => GOSSIP.serve(node, move |_, ()| case.handle_blocking()),
            K::RawCall => node.on_fallible_call("x", move |_, ()| Arc::clone(&case).handle()),
            K::ByteStream => node.on_stream("x", move |mut stream| {
                let handling = Arc::clone(&case).handle();
                async move {
                    handling.await.unwrap();
                    stream.shutdown().await
                }
            }),
            K::TellAt => node.on_tell_at("x", move |_| Arc::clone(&case).handle()),
            K::Tell => node.on_tell(move |_| Arc::clone(&case).handle()),
            K::Blocking => node.on_tell_blocking(move |_| case.handle_blocking()),
            K::Sink | K::BlockingSink => {
                let sink = TellSink::from(Arc::new(move |_: &Address, _: RemoteTellRef<'_>| {
                    case.handle_blocking()
                }));
                node.on_tell_sink(if self.kind == K::Sink { sink } else { sink.blocking() })
            }
        }
        .unwrap();
    }

    /// Makes the request, and returns "ok" or the kind of its error.
    async fn request(&self, a: &ClusterTransport, b: &ClusterTransport) -> &'static str {
        let limit = Duration::from_secs(if self.event == Event::DeadlinePasses { 2 } else { 40 });
        let (node, to) = (&a.with_context(&CallContext::new().within(limit)), b.address());
        let typed = |result: Result<(), MethodError>| match result {
            Err(MethodError::Call { error, .. }) => Err(error),
            Err(error) => panic!("{error}"),
            Ok(()) => Ok(()),
        };
        let result = match self.kind {
            K::Method => typed(METHOD.call(node, to, &()).await),
            K::Feed => typed(
                async { FEED.subscribe(node, to, &()).await?.recv().await.unwrap_or(Ok(())) }.await,
            ),
            K::Upload => typed(async { UPLOAD.open(node, to, &()).await?.finish().await }.await),
            K::Duplex => typed(
                async {
                    let (_items, mut received) = DUPLEX.open(node, to, &()).await?;
                    received.recv().await.unwrap_or(Ok(()))
                }
                .await,
            ),
            K::Topic => {
                TOPIC.broadcast(node, [to], &()).await.pop().map_or(Ok(()), |(_, error)| Err(error))
            }
            K::Gossip => {
                GOSSIP.send(node, to, &()).unwrap();
                let stats = || b.peer_stats(a.address()).filter(|stats| stats.gossip_received > 0);
                until("gossip", || stats().is_some()).await;
                let missed = if self.runs[0].load(SeqCst) > 0 { "failed" } else { "refused" };
                return if stats().unwrap().gossip_refused == 0 { "ok" } else { missed };
            }
            K::RawCall => a.peer(to).unwrap().call("x", &()).within(limit).await,
            K::ByteStream => {
                let read =
                    async { a.peer(to).unwrap().open_stream("x/1").await?.read(&mut [0]).await };
                match read.await.map_err(|error| error.downcast::<StreamError>().unwrap()) {
                    Err(StreamError::Dropped) => return "failed",
                    read => read.map(drop).map_err(CallError::from),
                }
            }
            _ => {
                let (returned, mut letters) = mpsc::unbounded_channel();
                a.on_dead_letter(move |letter| _ = returned.send(letter.cause.cloned())).unwrap();
                a.tell(to, RemoteTell::new("x/1", "", [])).unwrap();
                match a.flush(to).await {
                    Ok(()) => Ok(()),
                    Err(_) if self.runs[0].load(SeqCst) > 0 => return "failed",
                    Err(_) => Err(letters.recv().await.unwrap().unwrap()),
                }
            }
        };
        let Err(error) = result else { return "ok" };
        assert!(!error.is_unhandled() || self.runs[0].load(SeqCst) == 0, "{error}");
        error.kind()
    }

    async fn run(
        self: &Arc<Self>,
        a: &ClusterTransport,
        b: &ClusterTransport,
    ) -> (&'static str, Runs) {
        let (outgoing, incoming) = (Arc::clone(self), Arc::clone(self));
        a.set_context(&CallContext::new().with("token", "1").unwrap()).unwrap();
        a.intercept_outgoing(move |request| {
            Arc::clone(&outgoing).hook(Step::OutgoingHook, request)
        })
        .unwrap();
        b.intercept_incoming(move |request| {
            Arc::clone(&incoming).hook(Step::IncomingHook, request)
        })
        .unwrap();
        self.serve(b);
        if self.step != Step::DeferredStart {
            b.start_serving();
        }
        let waits = self.kind.can_wait_at(self.step);
        self.released.send_replace(!waits);
        let is_held = || Arc::strong_count(&self.held) > 1;
        let reached = async {
            match self.step {
                Step::DeferredStart => settle().await,
                _ => _ = until("the step", is_held).await,
            }
        };
        let mut request = Box::pin(self.request(a, b));
        if !waits {
            return (request.await, self.runs());
        }
        tokio::select! {
            result = &mut request => panic!("{:?} has ended before {:?}: {result}", self.kind, self.step),
            () = reached => {}
        }
        let release = || {
            self.released.send_replace(true);
            b.start_serving();
        };
        let result = match (self.step, self.event) {
            (_, Event::CallerCancels) => {
                drop(request);
                "dropped"
            }
            (_, Event::DeadlinePasses) => request.await,
            (step, event) => {
                assert!(event != Event::HandlerRemoved || b.remove_handler(self.kind.id()));
                if (step, event) == (Step::Handler, Event::HookReturns) {
                    self.hook_returns.send_replace(true);
                    settle().await;
                }
                release();
                return (request.await, self.runs());
            }
        };
        until("the cancellation", || !is_held()).await;
        settle().await;
        release();
        settle().await;
        (result, self.runs())
    }

    fn runs(&self) -> Runs {
        self.runs.each_ref().map(|count| count.load(SeqCst))
    }
}

/// Lets packets go to and fro. In many steps, because the process may be stalled during any of them.
async fn settle() {
    for _ in 0..30 {
        sleep(Duration::from_millis(10)).await;
    }
}

async fn check(net: &impl Net, at: Step) {
    let kinds = TYPED
        .into_iter()
        .chain(RAW)
        .map(|kind| (kind, false))
        .chain(TYPED.map(|kind| (kind, true)));
    for row @ (step, event, ..) in TABLE.into_iter().filter(|row| row.0 == at) {
        let cases = kinds.clone().filter_map(|(kind, own)| {
            let expected = kind.expects(row)?;
            let node = |side| {
                net.node(&format!("{side}-{kind:?}-{event:?}-{own}"), |config| {
                    config.defer_serving()
                })
            };
            let b = node("b");
            let a = if own { b.clone() } else { node("a") };
            let (released, hook_returns, held, runs) = Default::default();
            let case = Arc::new(Case { kind, step, event, released, hook_returns, held, runs });
            Some(async move {
                if !own {
                    a.peer(b.address()).unwrap().connect().await.unwrap();
                }
                let found = case.run(&a, &b).await;
                (found != expected)
                    .then(|| format!("{kind:?}, own: {own}: {found:?}, not {expected:?}"))
            })
        });
        let wrong: Vec<_> = join_all(cases).await.into_iter().flatten().collect();
        assert!(wrong.is_empty(), "{event:?} at {step:?}: {wrong:#?}");
    }
}

pub(crate) async fn every_request_at_the_outgoing_hook(net: impl Net) {
    check(&net, Step::OutgoingHook).await;
}

pub(crate) async fn every_request_at_a_deferred_start(net: impl Net) {
    check(&net, Step::DeferredStart).await;
}

pub(crate) async fn every_request_at_the_incoming_hook(net: impl Net) {
    check(&net, Step::IncomingHook).await;
}

pub(crate) async fn every_request_in_its_handler(net: impl Net) {
    check(&net, Step::Handler).await;
}
