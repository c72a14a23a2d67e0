//! Messages between actors: replies, references, backpressure, and the report of each loss.

use std::sync::{Arc, Mutex};

use atomr_core::prelude::{Actor, ActorPath, ActorRef, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{ActorHandle, RemoteActors};
use cluster_quic::errors::{FlushError, PeerError};
use cluster_quic::observability::LostReason;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{
    CallError, ClusterTransport, Config, ConfigBuilder, Event, RecordingSink, RemoteTell, SendError,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::secs;
use super::world::{CLUSTER, World, address, host_name};

/// A node with actors, and without membership.
pub(super) struct Node {
    pub(super) transport: ClusterTransport,
    pub(super) system: ActorSystem,
    pub(super) actors: RemoteActors,
}

type Behaviour<M> = Arc<dyn Fn(&mut Context<Closure<M>>, M) + Send + Sync>;

/// An actor that calls a closure.
pub(super) struct Closure<M: Send + 'static>(Behaviour<M>);

#[async_trait]
impl<M: Send + 'static> Actor for Closure<M> {
    type Msg = M;

    async fn handle(&mut self, ctx: &mut Context<Self>, message: M) {
        (self.0)(ctx, message);
    }
}

type Start = dyn Fn(&mut Context<Watcher>) + Send + Sync;

/// An actor that watches one other.
#[derive(Clone)]
pub(super) struct Watcher {
    watch: Arc<Start>,
    target: ActorPath,
    on_terminated: Arc<dyn Fn() + Send + Sync>,
}

impl Watcher {
    pub(super) fn of<M: Send + 'static>(
        actors: &RemoteActors,
        target: ActorHandle<M>,
        on_terminated: impl Fn() + Send + Sync + 'static,
    ) -> Props<Self> {
        let actors = actors.clone();
        let watcher = Self {
            target: target.path().clone(),
            watch: Arc::new(move |ctx| actors.watch(ctx, &target)),
            on_terminated: Arc::new(on_terminated),
        };
        Props::create(move || watcher.clone())
    }
}

#[async_trait]
impl Actor for Watcher {
    type Msg = ();

    async fn pre_start(&mut self, ctx: &mut Context<Self>) {
        (self.watch)(ctx);
    }

    async fn handle(&mut self, _: &mut Context<Self>, (): ()) {}

    async fn on_terminated(&mut self, _: &mut Context<Self>, path: &ActorPath) {
        assert_eq!(*path, self.target);
        (self.on_terminated)();
    }
}

impl Node {
    pub(super) async fn start(simulation: &Simulation, host: usize) -> Self {
        Self::with(simulation, host, Config::builder("sys")).await
    }

    pub(super) async fn with(simulation: &Simulation, host: usize, config: ConfigBuilder) -> Self {
        let transport = simulation.start(config.build().unwrap(), &host_name(host)).unwrap();
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let actors = RemoteActors::new(&system, &transport);
        transport.on_tell_sink(&actors).unwrap();
        Self { transport, system, actors }
    }

    pub(super) fn of(world: &World, process: usize) -> Self {
        let process = &world[process];
        let actors = process.cluster().actors().clone();
        Self { transport: process.node.clone(), system: process.system.clone(), actors }
    }

    /// Starts and exposes an actor.
    pub(super) fn spawn<M: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
        behaviour: impl Fn(&mut Context<Closure<M>>, M) + Send + Sync + 'static,
    ) -> ActorRef<M> {
        let behaviour: Behaviour<M> = Arc::new(behaviour);
        self.actors.spawn(Props::create(move || Closure(Arc::clone(&behaviour))), name).unwrap()
    }

    /// Starts an actor that passes its messages on to a channel.
    pub(super) fn inbox<M: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
    ) -> (ActorRef<M>, mpsc::UnboundedReceiver<M>) {
        let (sender, received) = mpsc::unbounded_channel();
        (self.spawn(name, move |_, message| _ = sender.send(message)), received)
    }

    pub(super) fn handle<M: Serialize + Send + 'static>(
        &self,
        host: usize,
        name: &str,
    ) -> ActorHandle<M> {
        self.actors.handle_at(&format!("{}/user/{name}", address(host))).unwrap()
    }

    /// Collects the reason and the cause of each dead letter, all of which must be unhandled.
    pub(super) fn dead_letters(&self) -> Arc<Mutex<Vec<(LostReason, CallError)>>> {
        let letters = Arc::<Mutex<Vec<_>>>::default();
        let collected = Arc::clone(&letters);
        let hook = self.transport.on_dead_letter(move |letter| {
            assert!(letter.is_unhandled());
            assert!(letter.reason != LostReason::Unsendable || !letter.is_retryable());
            collected.lock().unwrap().push((letter.reason, letter.cause.unwrap().clone()));
        });
        hook.unwrap();
        letters
    }
}

pub(super) async fn nodes<const N: usize>(link: Link) -> (Simulation, [Node; N]) {
    let simulation = Simulation::new(1, link);
    let starts = (0..N).map(|host| Node::start(&simulation, host));
    let nodes = futures_util::future::join_all(starts).await;
    (simulation, nodes.try_into().ok().unwrap())
}

#[tokio::test(start_paused = true)]
async fn shards_reply_to_a_sender_on_any_node() {
    let (_simulation, nodes) = nodes::<3>(Link::new()).await;
    for node in &nodes {
        let actors = node.actors.clone();
        node.spawn("shard", move |ctx, key: u32| actors.sender(ctx.sender()).unwrap().tell(key));
    }
    let (asker, replies) = nodes[0].inbox::<u32>("asker");
    for key in 0..300_u32 {
        let path = format!("{}/user/shard", address(key as usize % 3));
        nodes[0].actors.actor_selection(&path).unwrap().tell_from(key, (&asker).into());
    }
    sleep(secs(1)).await;
    assert_eq!(replies.len(), 300);
}

#[tokio::test(start_paused = true)]
async fn reply_goes_to_the_remote_actor_that_a_local_sender_has_named() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let actors = a.actors.clone();
    let shard =
        a.spawn("shard", move |ctx, key: u32| actors.sender(ctx.sender()).unwrap().tell(key));
    let [(_, at_a), (_, mut at_b)] = [&a, &b].map(|node| node.inbox::<u32>("client"));
    shard.tell_from(7, (&a.handle::<u32>(1, "client")).into());
    sleep(secs(1)).await;
    assert_eq!((at_a.len(), at_b.try_recv()), (0, Ok(7)));
}

#[tokio::test(start_paused = true)]
async fn handle_of_an_actor_that_is_not_exposed_fails_with_the_step() {
    let (_simulation, [a, other]) = nodes(Link::new()).await;
    let (exposed, _inbox) = a.inbox::<u32>("worker");
    // It has the same path, as a successor has while its predecessor stops.
    let (plain, _inbox) = other.inbox::<u32>("worker");
    let error = a.actors.handle_of(&plain).unwrap_err().to_string();
    assert!(error.ends_with("start it with `RemoteActors::spawn` or `spawn_child`"), "{error}");
    assert!(a.actors.handle_of(&exposed).is_ok());
}

#[tokio::test(start_paused = true)]
async fn send_remote_to_the_own_address_reaches_the_sink_in_order() {
    let simulation = Simulation::new(1, Link::new());
    let node = simulation.start(Config::builder("sys").build().unwrap(), "a").unwrap();
    let (own, sink) = (node.address(), RecordingSink::new());
    node.on_tell_sink(Arc::clone(&sink)).unwrap();
    for n in 0..200 {
        node.send_remote(&own.into(), "/user/a".into(), "m".into(), vec![n], None).unwrap();
    }
    node.flush(own).await.unwrap();
    let received = sink.records().into_iter().map(|(from, tell)| (from, tell.payload[0]));
    assert!(received.eq((0..200).map(|n| (own.clone(), n))));
    assert!(matches!(node.peer(own), Err(PeerError::Own(_))));
    assert!(matches!(node.tell(own, RemoteTell::new("/a", "", "")), Err(SendError::Peer { .. })));
}

#[derive(Debug, Serialize, Deserialize)]
enum Awkward {
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    #[serde(skip)]
    Unencodable,
}

#[tokio::test(start_paused = true)]
async fn messages_that_cannot_be_queued_are_counted_and_reported() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let (_, _inbox) = b.inbox::<Awkward>("inbox");
    let (letters, mut events) = (a.dead_letters(), a.transport.events());
    let inbox = a.actors.actor_selection(&format!("{}/user/inbox", address(1))).unwrap();
    let peer = a.transport.peer(&address(1)).unwrap();
    inbox.tell(Awkward::Unencodable);
    // The first cannot be compressed, and the second is too large for that.
    let mut random = kit::Random::new(1);
    inbox.tell(Awkward::Bytes(
        (0..cluster_quic::raw::MAX_FRAME).map(|_| random.next() as u8).collect(),
    ));
    inbox.tell(Awkward::Bytes(vec![0; 128 << 20]));
    inbox.tell(Awkward::Bytes(Vec::new()));
    assert!(matches!(peer.flush().await, Err(FlushError::Lost { frames: 3, .. })));
    peer.quarantine(b.transport.incarnation());
    inbox.tell(Awkward::Bytes(Vec::new()));
    assert!(matches!(peer.flush().await, Err(FlushError::Lost { frames: 1, .. })));
    sleep(secs(1)).await;

    let tells = peer.stats().tells();
    assert_eq!(
        (tells.accepted_frames, tells.acknowledged_frames, tells.pending_frames()),
        (5, 1, 0)
    );
    assert_eq!(tells.lost(LostReason::Unsendable).frames, 3);
    assert!(a.transport.shutdown(secs(1)).await.is_clean());
    let mut reported = 0;
    while let Some(event) = events.recv().await {
        if let Event::TellsLost { frames, .. } = event {
            reported += frames;
        }
    }
    assert_eq!(reported, 4);
    inbox.tell(Awkward::Bytes(Vec::new()));
    let letters =
        Vec::from_iter(letters.lock().unwrap().iter().map(|it| (it.0.kind(), it.1.kind())));
    let unsendable =
        [("unsendable", "unencodable"), ("unsendable", "too_large"), ("unsendable", "too_large")];
    assert_eq!(letters[..3], unsendable);
    assert_eq!(letters[3..], [("quarantined", "unreachable"), ("shut_down", "shutting_down")]);
}

#[tokio::test(start_paused = true)]
async fn messages_for_a_stopped_actor_come_back_and_can_be_rerouted() {
    // These nodes also have a sink of their own.
    let world = World::formed(1, 2, CLUSTER).await;
    let [a, b] = [0, 1].map(|process| Node::of(&world, process));
    let (_, mut rerouted) = a.inbox::<u32>("spare");
    let (actors, spare) = (a.actors.clone(), a.handle::<u32>(0, "spare"));
    let hook = a.transport.on_dead_letter(move |letter| {
        assert!(letter.is_unhandled() && !letter.is_retryable());
        assert!(actors.decode_dead_letter::<String>(&letter).is_none());
        spare.tell(actors.decode_dead_letter(&letter).unwrap().unwrap());
    });
    hook.unwrap();
    for (host, node) in [&a, &b].into_iter().enumerate() {
        node.inbox::<u32>("stops").0.stop();
        sleep(secs(1)).await;
        (0..100).for_each(|n| a.handle::<u32>(host, "stops").tell(n));
        sleep(secs(1)).await;
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| rerouted.try_recv().ok())),
            Vec::from_iter(0..100)
        );
        assert!(world[host].sink.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn handle_in_a_message_works_on_any_node() {
    let (_simulation, nodes) = nodes::<3>(Link::new()).await;
    for node in &nodes {
        node.spawn("greeter", |_, (n, to): (usize, ActorHandle<usize>)| to.tell(n));
    }
    let (actor, mut received) = nodes[0].inbox::<usize>("own");
    let own = nodes[0].actors.handle_of(&actor).unwrap();
    assert_eq!(own, nodes[1].handle(0, "own"));
    for host in 0..3 {
        nodes[0].handle(host, "greeter").tell((host, own.clone()));
        assert_eq!(received.recv().await, Some(host));
    }
    let text = serde_json::to_string(&own.path().to_string()).unwrap();
    let error = serde_json::from_str::<ActorHandle<usize>>(&text).unwrap_err();
    assert!(error.to_string().contains("only be in a message to an actor"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn flood_to_a_slow_link_stays_within_the_lane_budget() {
    const BUDGET: usize = 256 * 1024;
    let simulation = Simulation::new(1, Link::new().rate(1_250_000));
    let a = Node::with(&simulation, 0, Config::builder("sys").lane_budget(BUDGET)).await;
    let b = Node::start(&simulation, 1).await;
    let (_, mut inbox) = b.inbox::<Awkward>("inbox");
    let (handle, peer) = (a.handle(1, "inbox"), a.transport.peer(&address(1)).unwrap());
    for _ in 0..500 {
        handle.tell_when_ready(Awkward::Bytes(vec![0; 10_000])).await.unwrap();
        let tells = peer.stats().tells();
        assert!(tells.queued_bytes + tells.in_flight_bytes <= BUDGET as u64);
    }
    let refused = handle.tell_when_ready(Awkward::Unencodable).await;
    assert!(matches!(refused, Err(SendError::Encode { message: Awkward::Unencodable, .. })));
    peer.flush().await.unwrap();
    assert_eq!(inbox.recv_many(&mut Vec::new(), 1000).await, 500);
}

#[tokio::test(start_paused = true)]
async fn a_sink_beside_the_actors_does_not_hide_that_one_has_stopped() {
    let simulation = Simulation::new(1, Link::new());
    let a = Node::start(&simulation, 0).await;
    let transport =
        simulation.start(Config::builder("sys").build().unwrap(), &host_name(1)).unwrap();
    let system = ActorSystem::create("sys", Default::default()).await.unwrap();
    let (actors, sink) = (RemoteActors::new(&system, &transport), RecordingSink::new());
    transport.on_tell_sink(actors.or_else(Arc::clone(&sink))).unwrap();
    let b = Node { transport, system, actors };
    b.spawn("gone", |_, _: u32| {}).stop();
    sleep(secs(1)).await;
    a.handle(1, "gone").tell(1_u32);
    assert!(matches!(a.transport.flush(&address(1)).await, Err(FlushError::Lost { .. })));
    assert!(sink.is_empty());
}

#[tokio::test(start_paused = true)]
async fn each_message_in_a_mailbox_keeps_its_own_sender() {
    let (_simulation, [a, b, c]) = nodes(Link::new()).await;
    let (actors, kept) = (c.actors.clone(), Mutex::new(Vec::new()));
    c.spawn("echo", move |ctx, text: String| {
        let sender: ActorRef<String> = actors.sender(ctx.sender()).unwrap();
        sender.tell(text);
        kept.lock().unwrap().push(sender);
    });
    let mut senders =
        [(&a, "x"), (&b, "x"), (&b, "y")].map(|(node, name)| (node, node.inbox::<String>(name)));
    for (round, index) in [0, 0, 1, 2, 2, 1, 0].into_iter().enumerate() {
        let (node, (sender, replies)) = &mut senders[index];
        node.handle(2, "echo").tell_from(round.to_string(), (&*sender).into());
        assert_eq!(
            tokio::time::timeout(secs(5), replies.recv()).await,
            Ok(Some(round.to_string()))
        );
    }
}
