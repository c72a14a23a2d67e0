//! How much heap actors and their mailboxes take. Each case has a process of its own, because it counts all allocations.

use std::time::Duration;

use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::RemoteActors;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config};
use kit::process::child;
use tokio::time::sleep;

use crate::ALLOCATED;

const MIB: usize = 1 << 20;

struct Slow;

#[async_trait]
impl Actor for Slow {
    type Msg = Vec<u8>;

    async fn handle(&mut self, _: &mut Context<Self>, _: Vec<u8>) {
        sleep(Duration::from_millis(10)).await;
    }
}

struct Node {
    transport: ClusterTransport,
    system: ActorSystem,
    actors: RemoteActors,
}

impl Node {
    async fn start(simulation: &Simulation, host: &str) -> Self {
        let config = Config::builder("sys").total_memory(256 * MIB as u64).build().unwrap();
        let transport = simulation.start(config, host).unwrap();
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let actors = RemoteActors::new(&system, &transport);
        transport.on_tell_sink(&actors).unwrap();
        Self { transport, system, actors }
    }
}

#[test]
fn flood_to_a_slow_actor_waits_at_its_sender() {
    assert!(child("actors::flood").status().unwrap().success());
}

#[test]
fn exposed_actor_takes_little_memory() {
    assert!(child("actors::exposures").status().unwrap().success());
}

#[tokio::test(start_paused = true)]
#[ignore = "run by another test, as a process of its own"]
async fn flood() {
    let simulation = Simulation::new(1, Link::new().rate(125_000_000));
    let (a, b) = (Node::start(&simulation, "a").await, Node::start(&simulation, "b").await);
    b.actors.spawn(Props::create(|| Slow), "0").unwrap();
    let slow = a.actors.handle_at(&format!("{}/user/0", b.transport.address())).unwrap();
    for _ in 0..1000 {
        slow.tell_when_ready(vec![0_u8; 100 * 1024]).await.unwrap();
    }
    a.transport.flush(b.transport.address()).await.unwrap();
    let peak = ALLOCATED.peak_usage() / MIB;
    println!("both nodes: {peak} MiB");
    assert!(peak < 32);
}

#[tokio::test(start_paused = true)]
#[ignore = "run by another test, as a process of its own"]
async fn exposures() {
    const COUNT: usize = 5000;
    let simulation = Simulation::new(1, Link::new());
    let node = Node::start(&simulation, "a").await;
    let start = ALLOCATED.current_usage();
    for number in 0..COUNT {
        let actor = node.system.actor_of(Props::create(|| Slow), &format!("a{number}"));
        actor.unwrap().tell(Vec::new());
    }
    sleep(Duration::from_secs(1)).await;
    let plain = ALLOCATED.current_usage() - start;
    for number in 0..COUNT {
        let actor = node.actors.spawn(Props::create(|| Slow), &format!("b{number}"));
        node.actors.handle_of(&actor.unwrap()).unwrap().tell(Vec::new());
    }
    sleep(Duration::from_secs(1)).await;
    let each = (ALLOCATED.current_usage() - start - 2 * plain) / COUNT;
    println!("an exposure: {each} bytes");
    assert!(each < 2000);
}
