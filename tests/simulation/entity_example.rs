use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Entities, Entity, Instance, ReplyTo};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, InProcessNetwork};

struct Visits(u64);

impl Entity for Visits {
    type Msg = ReplyTo<u64>;

    async fn handle(&mut self, _: &Instance<Self>, reply: ReplyTo<u64>) {
        self.0 += 1;
        reply.send(self.0);
    }
}

async fn member(node: &ClusterTransport) -> (Cluster, Entities<ReplyTo<u64>>) {
    let system = ActorSystem::create("demo", Default::default()).await.unwrap();
    let cluster = Cluster::builder(&system, node).join(["a:1"]).unwrap();
    let visits = cluster.entities("visits", |_| async { Ok(Visits(0)) }).unwrap();
    cluster.joined().await.unwrap();
    (cluster, visits)
}

#[tokio::test]
async fn counts_visits() {
    let config = Config::builder("demo").build().unwrap();
    let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "a").unwrap();
    let (_cluster, visits) = member(&node).await;
    assert_eq!(
        visits.get("/home").unwrap().ask(|reply| reply, Duration::from_secs(1)).await,
        Ok(1)
    );
}

#[tokio::test(start_paused = true)]
async fn serves_each_key_after_a_crash() {
    let simulation = Simulation::new(7, Link::new());
    let nodes = ["a", "b", "c"]
        .map(|host| simulation.start(Config::builder("demo").build().unwrap(), host).unwrap());
    let members = [member(&nodes[0]).await, member(&nodes[1]).await, member(&nodes[2]).await];
    simulation.crash(nodes[2].address());
    tokio::time::sleep(Duration::from_secs(10)).await;
    for key in ["/home", "/cart", "/help"] {
        assert_eq!(
            members[0].1.get(key).unwrap().ask(|reply| reply, Duration::from_secs(1)).await,
            Ok(1)
        );
    }
}
