//! What a node in `node.rs` does in place of its other work if it runs atomr: typed actors, or atomr's daemon.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use atomr_cluster::{ClusterEventBus, DaemonConfig, Member, MemberStatus, spawn_daemon};
use atomr_core::actor::ActorPath;
use atomr_core::prelude::{Actor, ActorRef, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{RemoteActors, join_through};
use cluster_quic::{ClusterTransport, ConfigBuilder, Peer};
use tokio::sync::oneshot;

use super::DEADLINE;

type Request = Vec<u8>;

/// Death watch checks its nodes four times per `idle_timeout`.
pub(super) fn configure(config: ConfigBuilder) -> ConfigBuilder {
    config.idle_timeout(Duration::from_secs(3)).keep_alive(Duration::from_millis(500))
}

struct Sink;

#[async_trait]
impl Actor for Sink {
    type Msg = Request;

    async fn handle(&mut self, _: &mut Context<Self>, request: Request) {
        assert!(request.iter().all(|byte| *byte == 1), "{request:?} was misread");
    }
}

#[derive(Clone)]
struct Watcher {
    actors: RemoteActors,
    terminated: Arc<Mutex<Vec<String>>>,
}

#[async_trait]
impl Actor for Watcher {
    type Msg = (ActorRef<Request>, oneshot::Sender<()>);

    async fn handle(&mut self, ctx: &mut Context<Self>, (target, done): Self::Msg) {
        self.actors.watch(ctx, &target);
        done.send(()).unwrap();
    }

    async fn on_terminated(&mut self, _: &mut Context<Self>, path: &ActorPath) {
        self.terminated.lock().unwrap().push(path.name().into());
    }
}

/// Prints the node's address, and reads the peer's. Returns that peer and the further lines.
fn commands(node: &ClusterTransport) -> (Peer, impl Iterator<Item = String>) {
    println!("{}", node.address());
    let mut lines = std::io::stdin().lines().map(Result::unwrap);
    let peer = node.peer(&lines.next().unwrap().parse().unwrap()).unwrap();
    println!("ok");
    (peer, lines)
}

/// A command may name a [`Sink`]. `spawn` and `stop` mean one of this node, and the other commands one of the peer.
pub(super) async fn run_actors(node: &ClusterTransport) {
    let system = ActorSystem::create(node.address().system(), Default::default()).await.unwrap();
    let actors = RemoteActors::new(&system, node);
    let terminated = Arc::<Mutex<Vec<String>>>::default();
    let watcher = Watcher { actors: actors.clone(), terminated: Arc::clone(&terminated) };
    let watcher = system.actor_of(Props::create(move || watcher.clone()), "watcher").unwrap();
    node.on_tell_sink(&actors).unwrap();

    let (peer, lines) = commands(node);
    let mut spawned = HashMap::new();
    for line in lines {
        let (command, name) = line.split_once(' ').unwrap_or((&line, ""));
        let path = format!("{}/user/{name}", peer.address());
        let remote = || actors.actor_selection::<Request>(&path).unwrap();
        let mut output = "ok".to_owned();
        match command {
            "terminated?" => output = terminated.lock().unwrap().join(" "),
            "connections?" => output = peer.stats().associations.to_string(),
            "dial" => peer.connect().await.unwrap(),
            "disconnect" => peer.disconnect(),
            "spawn" => {
                let actor = system.actor_of(Props::create(|| Sink), name).unwrap();
                actors.expose_actor(actor.clone());
                spawned.insert(name.to_owned(), actor);
            }
            "stop" => spawned[name].stop(),
            "stop-remote" => remote().stop(),
            "watch" => {
                let (done, watching) = oneshot::channel();
                watcher.tell((remote(), done));
                watching.await.unwrap();
                peer.flush().await.unwrap();
            }
            "tell" => {
                (0..600).for_each(|len| remote().tell(vec![1; len]));
                peer.flush().await.unwrap();
            }
            "shutdown" => assert!(node.shutdown(DEADLINE).await.is_clean()),
            _ => panic!("unknown command {command}"),
        }
        println!("{output}");
    }
}

/// The peer is the seed.
pub(super) async fn run_daemon(node: &ClusterTransport) {
    let config = DaemonConfig { gossip_interval: Duration::from_millis(50) };
    let transport = Arc::new(node.clone());
    let daemon = spawn_daemon(node.address().into(), transport, ClusterEventBus::new(), config);
    node.on_gossip(daemon.gossip_inbox()).unwrap();

    let (seed, lines) = commands(node);
    for line in lines {
        let mut output = "ok".to_owned();
        match &*line {
            "up?" => {
                let members = daemon.snapshot().state.members.into_iter();
                let up = members.filter(|member| member.status == MemberStatus::Up);
                let mut up: Vec<_> = up.map(|member| member.address.to_string()).collect();
                up.sort();
                output = up.join(" ");
            }
            "found" => daemon.join(Member::new(node.address().into(), Vec::new())),
            "join" => {
                let seed = seed.address().into();
                join_through(node, &daemon, Vec::new(), &seed, DEADLINE).await.unwrap();
            }
            _ => panic!("unknown command {line}"),
        }
        println!("{output}");
    }
}
