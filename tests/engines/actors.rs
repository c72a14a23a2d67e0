//! Typed atomr actors on two nodes: they send to each other and watch each other.

use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{ClusterEventBus, DaemonConfig, Member, RemoteMessageSink, spawn_daemon};
use atomr_core::actor::{Actor, ActorPath, ActorRef, ActorSystem, Address, Context, Props};
use atomr_core::prelude::async_trait;
use cluster_quic::atomr::{RemoteActors, SelectionError, join_through};
use cluster_quic::observability::LostReason;
use cluster_quic::{ClusterTransport, Config, Event, InProcessNetwork, RemoteTell};
use kit::new_identity;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(60);

/// What an actor of a test has got.
#[derive(Debug, PartialEq)]
enum Got {
    Number(u64),
    Terminated(String),
}

/// Reports what it gets, and answers each number with the next one, up to 5.
struct Counter {
    remote: RemoteActors,
    got: mpsc::UnboundedSender<Got>,
    watches: Option<ActorRef<u64>>,
}

#[async_trait]
impl Actor for Counter {
    type Msg = u64;

    async fn pre_start(&mut self, ctx: &mut Context<Self>) {
        // It is exposed before it starts, also if another thread runs it at once.
        self.remote.handle_of(ctx.self_ref()).unwrap();
        if let Some(target) = &self.watches {
            self.remote.watch(ctx, target);
            let _ = self.got.send(Got::Number(0));
        }
    }

    async fn handle(&mut self, ctx: &mut Context<Self>, number: u64) {
        let _ = self.got.send(Got::Number(number));
        if let Some(sender) = self.remote.sender::<u64>(ctx.sender()).filter(|_| number < 5) {
            sender.tell_from(number + 1, ctx.self_ref().into());
        }
    }

    async fn on_terminated(&mut self, _: &mut Context<Self>, path: &ActorPath) {
        let _ = self.got.send(Got::Terminated(path.to_string()));
    }
}

/// A node with an actor system.
struct ActorNode {
    transport: ClusterTransport,
    system: ActorSystem,
    remote: RemoteActors,
}

impl ActorNode {
    async fn new(transport: ClusterTransport) -> Self {
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let remote = RemoteActors::new(&system, &transport);
        Self { transport, system, remote }
    }

    async fn in_process(network: &InProcessNetwork, host: &str) -> Self {
        let config = Config::builder("sys").build().unwrap();
        let node = Self::new(ClusterTransport::in_process(config, network, host).unwrap()).await;
        node.transport.on_tell_sink(&node.remote).unwrap();
        node
    }

    /// Starts a [`Counter`], and waits until it can be reached.
    async fn counter(
        &self,
        name: &str,
        watches: Option<ActorRef<u64>>,
    ) -> (ActorRef<u64>, mpsc::UnboundedReceiver<Got>) {
        let (got, mut results) = mpsc::unbounded_channel();
        let remote = self.remote.clone();
        let new =
            move || Counter { remote: remote.clone(), got: got.clone(), watches: watches.clone() };
        let actor = self.remote.spawn(Props::create(new), name).unwrap();
        actor.tell(100);
        while next(&mut results).await != Got::Number(100) {}
        (actor, results)
    }

    fn select(&self, on: &Self, name: &str) -> ActorRef<u64> {
        let path = format!("{}/user/{name}", on.transport.address());
        self.remote.actor_selection(&path).unwrap()
    }
}

async fn next(results: &mut mpsc::UnboundedReceiver<Got>) -> Got {
    timeout(LIMIT, results.recv()).await.expect("in time").expect("an actor")
}

async fn event(
    events: &mut cluster_quic::observability::Events,
    is: impl Fn(&Event) -> bool,
) -> Event {
    timeout(LIMIT, kit::event(events, |event| is(event).then(|| event.clone())))
        .await
        .expect("in time")
}

#[tokio::test(start_paused = true)]
async fn two_actors_answer_each_other() {
    let network = InProcessNetwork::new();
    let (a, b) =
        (ActorNode::in_process(&network, "a").await, ActorNode::in_process(&network, "b").await);
    let (on_a, mut got_a) = a.counter("one", None).await;
    let (_, mut got_b) = b.counter("two", None).await;
    a.select(&b, "two").tell_from(1, (&on_a).into());
    let numbers = [next(&mut got_b).await, next(&mut got_a).await, next(&mut got_b).await];
    assert_eq!(numbers, [1, 2, 3].map(Got::Number));
    assert_eq!([next(&mut got_a).await, next(&mut got_b).await], [4, 5].map(Got::Number));

    // A path on the own node leads to the actor itself, if the type is right.
    a.select(&a, "one").tell(7);
    assert_eq!(next(&mut got_a).await, Got::Number(7));
    let path = format!("{}/user/one", a.transport.address());
    let error = a.remote.actor_selection::<String>(&path).unwrap_err();
    assert!(matches!(error, SelectionError::NotExposed { .. }), "{error}");
    assert!(a.remote.actor_selection::<u64>("akka://sys/user/one").is_err());
}

#[tokio::test(start_paused = true)]
async fn a_sender_learns_that_nobody_takes_its_message() {
    let network = InProcessNetwork::new();
    let (a, b) =
        (ActorNode::in_process(&network, "a").await, ActorNode::in_process(&network, "b").await);
    let (_, mut got) = b.counter("numbers", None).await;
    let (mut events_a, mut events_b) = (a.transport.events(), b.transport.events());
    let path = format!("{}/user/numbers", b.transport.address());
    a.remote.actor_selection::<String>(&path).unwrap().tell("text".into());
    let why = event(&mut events_b, |event| matches!(event, Event::HandlerFailed { .. })).await;
    let text = "the actor /user/numbers expects `u64`, but received `alloc::string::String`";
    assert!(format!("{why:?}").contains(text), "{why:?}");
    let lost =
        |event: &Event| matches!(event, Event::TellsLost { reason: LostReason::HandlerFailed, .. });
    event(&mut events_a, lost).await;

    a.select(&b, "nobody").tell(1);
    let why = event(&mut events_b, |event| matches!(event, Event::HandlerFailed { .. })).await;
    assert!(format!("{why:?}").contains("no actor is exposed at /user/nobody"), "{why:?}");
    a.select(&b, "numbers").tell(2);
    assert_eq!(next(&mut got).await, Got::Number(2));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_hears_when_an_actor_stops() {
    let network = InProcessNetwork::new();
    let (a, b) =
        (ActorNode::in_process(&network, "a").await, ActorNode::in_process(&network, "b").await);
    let (target, _got) = b.counter("target", None).await;
    let (_, mut got) = a.counter("watcher", Some(a.select(&b, "target"))).await;
    a.transport.flush(b.transport.address()).await.unwrap();
    target.stop();
    let path = "akka.quic://sys@b:1/user/target";
    assert_eq!(next(&mut got).await, Got::Terminated(path.into()));

    // One that is not there has stopped already. A new actor may have the name of a stopped one.
    let (_, mut got) = a.counter("late", Some(a.select(&b, "target"))).await;
    assert_eq!(next(&mut got).await, Got::Terminated(path.into()));
    let (_, _got) = b.counter("target", None).await;
    let (_, mut got) = a.counter("again", Some(a.select(&b, "target"))).await;
    a.select(&b, "target").stop();
    assert_eq!(next(&mut got).await, Got::Terminated(path.into()));

    let (_, _got) = b.counter("last", None).await;
    let (_, mut got) = a.counter("until the end", Some(a.select(&b, "last"))).await;
    a.transport.flush(b.transport.address()).await.unwrap();
    b.system.terminate().await;
    let path = "akka.quic://sys@b:1/user/last";
    assert_eq!(next(&mut got).await, Got::Terminated(path.into()));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_hears_when_a_node_is_killed_shut_down_or_replaced() {
    let network = InProcessNetwork::new();
    let a = ActorNode::in_process(&network, "a").await;
    for (n, end) in ["killed", "shut down", "replaced"].into_iter().enumerate() {
        let host = format!("b{n}");
        let b = ActorNode::in_process(&network, &host).await;
        let (_, _got) = b.counter("target", None).await;
        let (_, mut got) = a.counter(&host, Some(a.select(&b, "target"))).await;
        a.transport.flush(b.transport.address()).await.unwrap();
        // Longer than `idle_release` leaves an idle connection.
        tokio::time::sleep(Duration::from_secs(400)).await;
        assert!(got.try_recv().is_err(), "before the node is {end}");
        let path = format!("{}/user/target", b.transport.address());
        let mut successor = None;
        match end {
            "killed" => network.kill(b.transport.address()),
            "shut down" => drop(b.transport.shutdown(Duration::from_secs(1)).await),
            _ => {
                network.kill(b.transport.address());
                let b = ActorNode::in_process(&network, &host).await;
                successor = Some((b.counter("target", None).await, b));
            }
        }
        assert_eq!(next(&mut got).await, Got::Terminated(path), "{end}");
        drop(successor);
    }
}

/// The other node's last process has ended, and this node has not met the next one yet.
#[tokio::test(start_paused = true)]
async fn who_watches_an_actor_of_the_next_process_does_not_take_it_for_dead() {
    let network = InProcessNetwork::new();
    let (a, b) =
        (ActorNode::in_process(&network, "a").await, ActorNode::in_process(&network, "b").await);
    a.transport.peer(b.transport.address()).unwrap().connect().await.unwrap();
    b.transport.shutdown(Duration::from_secs(1)).await;
    let b = ActorNode::in_process(&network, "b").await;
    let (target, _got) = b.counter("target", None).await;
    let mut events = a.transport.events();
    let (_, mut got) = a.counter("watcher", Some(a.select(&b, "target"))).await;
    event(&mut events, |event| matches!(event, Event::PeerRestarted { .. })).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(got.try_recv().is_err(), "it lives");
    target.stop();
    assert!(matches!(next(&mut got).await, Got::Terminated(_)));
}

/// As above, over QUIC: the runtime of the other node ends without a word.
#[tokio::test]
async fn a_watcher_hears_when_a_node_dies_over_quic() {
    let identity = new_identity();
    let start = async move || {
        let ms = Duration::from_millis;
        let config = Config::builder("sys").idle_timeout(ms(400)).keep_alive(ms(100));
        let transport = ClusterTransport::bind(config.build().unwrap(), &identity).unwrap();
        ActorNode::new(transport).await
    };
    let a = start().await;
    a.transport.on_tell_sink(&a.remote).unwrap();
    let process = tokio::runtime::Runtime::new().unwrap();
    let b = process.spawn(async move {
        let b = start().await;
        b.transport.on_tell_sink(&b.remote).unwrap();
        let counter = b.counter("target", None).await;
        (b, counter)
    });
    let (b, _counter) = b.await.unwrap();
    let (_, mut got) = a.counter("watcher", Some(a.select(&b, "target"))).await;
    a.transport.flush(b.transport.address()).await.unwrap();
    process.shutdown_background();
    let path = format!("{}/user/target", b.transport.address());
    assert_eq!(next(&mut got).await, Got::Terminated(path));
}

/// One node, and one connection, for gossip, for the application's tells and for actors.
#[tokio::test(start_paused = true)]
async fn a_cluster_and_its_actors_share_a_connection() {
    let network = InProcessNetwork::new();
    let member = async |host, seed: Option<&Address>| {
        let config = Config::builder("sys").build().unwrap();
        let node =
            ActorNode::new(ClusterTransport::in_process(config, &network, host).unwrap()).await;
        let (_, got) = node.counter("actor", None).await;
        let address = Address::from(node.transport.address());
        let transport = Arc::new(node.transport.clone());
        let events = ClusterEventBus::new();
        let daemon = spawn_daemon(address.clone(), transport, events, DaemonConfig::default());
        let sink = Arc::new(atomr_cluster::RecordingSink::default());
        let tells: Arc<dyn RemoteMessageSink> = sink.clone();
        node.transport.start(daemon.gossip_inbox(), node.remote.or_else(tells)).unwrap();
        match seed {
            Some(seed) => {
                join_through(&node.transport, &daemon, vec![], seed, LIMIT).await.unwrap()
            }
            None => daemon.join(Member::new(address, vec![])),
        }
        (node, daemon, sink, got)
    };
    let (a, _daemon, ..) = member("a", None).await;
    let (b, _daemon, sink, mut got) = member("b", Some(&a.transport.address().into())).await;
    let peer = a.transport.peer(b.transport.address()).unwrap();
    peer.tell(RemoteTell::new("/user/other", "text", "hi")).unwrap();
    a.select(&b, "actor").tell(1);
    assert_eq!(next(&mut got).await, Got::Number(1));
    peer.flush().await.unwrap();
    assert_eq!(sink.records.lock().len(), 1);
    assert!(peer.stats().gossip_received > 0);
    assert_eq!(peer.stats().associations, 1);
}

/// Counts numbers that come in order. After the first one that does not, the count is [`WRONG`].
struct Order(watch::Sender<u64>);

const WRONG: u64 = u64::MAX;

#[async_trait]
impl Actor for Order {
    type Msg = u64;

    async fn handle(&mut self, _: &mut Context<Self>, number: u64) {
        let expected = *self.0.borrow();
        self.0.send_replace(if number == expected { number + 1 } else { WRONG });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_million_messages_arrive_in_order_and_once_over_broken_connections() {
    const PARTS: u64 = 5;
    const PART: u64 = 200_000;
    let identity = new_identity();
    let bind = || {
        let ms = Duration::from_millis;
        let config = Config::builder("sys").backoff_min(ms(10)).backoff_max(ms(50));
        ClusterTransport::bind(config.build().unwrap(), &identity).unwrap()
    };
    let (a, b) = (ActorNode::new(bind()).await, ActorNode::new(bind()).await);
    let (progress, mut arrived) = watch::channel(0);
    let new = move || Order(progress.clone());
    b.remote.spawn(Props::create(new), "order").unwrap();
    b.transport.on_tell_sink(&b.remote).unwrap();

    let order = a.select(&b, "order");
    let peer = a.transport.peer(b.transport.address()).unwrap();
    let mut events = a.transport.events();
    let mut in_flight = 0;
    timeout(LIMIT, peer.connect()).await.expect("in time").unwrap();
    for part in 0..PARTS {
        event(&mut events, |event| matches!(event, Event::PeerUp { .. })).await;
        (part * PART..(part + 1) * PART).for_each(|number| order.tell(number));
        in_flight += peer.stats().tells().pending_frames();
        peer.disconnect();
    }
    assert!(in_flight > 0, "the connection broke only when all had arrived");
    let last = arrived.wait_for(|arrived| *arrived >= PARTS * PART);
    let last = *timeout(LIMIT, last).await.expect("in time").unwrap();
    assert_eq!(last, PARTS * PART, "lost, repeated or out of order");
    peer.flush().await.unwrap();
    assert_eq!(*arrived.borrow(), PARTS * PART, "repeated");
}

/// Takes so long in `post_stop`.
struct SlowToStop(Duration);

#[async_trait]
impl Actor for SlowToStop {
    type Msg = u64;

    async fn handle(&mut self, _: &mut Context<Self>, _: u64) {}

    async fn post_stop(&mut self, _: &mut Context<Self>) {
        tokio::time::sleep(self.0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn actors_that_stop_slowly_leave_no_exposure_and_no_task() {
    let node = ActorNode::in_process(&InProcessNetwork::new(), "a").await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    // One task of a new node ends at once.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = tasks();
    for delay in [Duration::from_millis(5), Duration::from_secs(5)] {
        for n in 0..1000 {
            let props = Props::create(move || SlowToStop(delay));
            let actor = node.remote.spawn(props, &n.to_string()).unwrap();
            actor.stop();
        }
        tokio::time::sleep(delay + Duration::from_millis(200)).await;
        let path = |n| format!("{}/user/{n}", node.transport.address());
        let exposed = (0..1000).filter(|n| node.remote.actor_selection::<u64>(&path(*n)).is_ok());
        assert_eq!((exposed.count(), tasks()), (0, before));
    }
}
