//! Peers that die, leave and come back.

use std::time::Duration;

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, InProcessNetwork, RemoteTell};
use tokio::time::sleep;

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

fn config() -> ConfigBuilder {
    Config::builder("test")
}

fn in_process(network: &InProcessNetwork, config: ConfigBuilder, host: &str) -> ClusterTransport {
    ClusterTransport::in_process(config.build().unwrap(), network, host).unwrap()
}

#[tokio::test(start_paused = true)]
async fn dead_peers_leave_the_node_s_budget_to_a_healthy_one() {
    let network = InProcessNetwork::with_seed(1);
    let node = in_process(&network, config().node_budget(64 << 20), "node");
    let healthy = in_process(&network, config(), "healthy");
    healthy.on_tell(|_| async {}).unwrap();
    let dead = |n| node.peer(&format!("akka.quic://test@dead{n}:1").parse().unwrap()).unwrap();
    let tell = || RemoteTell::new("/a", "", vec![0; 256 << 10]);
    let mut refused = 0;
    for _ in 0..100 {
        refused += (0..10).filter(|n| dead(*n).tell(tell()).is_err()).count();
        node.peer(healthy.address()).unwrap().tell(tell()).unwrap();
        sleep(SECOND / 10).await;
    }
    assert!(refused > 700, "the dead peers got {} tells", 1000 - refused);
}
