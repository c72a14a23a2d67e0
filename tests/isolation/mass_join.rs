//! Peers that dial at once queue at the node. If it dropped their packets, they would back off and return in waves.

use std::time::Duration;

use cluster_quic::options::CustomSocket;
use cluster_quic::simulation::unstable::{Network, Pipe};
use cluster_quic::{ClusterTransport, Config, DevCa};
use tokio::task::JoinSet;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn peers_behind_one_address_join_without_backing_off() {
    let identity = DevCa::new("join").unwrap().identity(&["127.0.0.1"]).unwrap();
    let network = Network::new(
        7,
        Pipe { delay: Duration::from_millis(1), queue: 8 << 20, ..Pipe::default() },
    );
    let bind = |port: u16| {
        let socket = network.socket(([127, 0, 0, 1], port).into());
        let seed = Some(std::array::from_fn(|n| port.to_le_bytes()[n % 2]));
        let config = Config::builder("join").max_udp_payload(1200).build().unwrap();
        ClusterTransport::bind_socket(config, &identity, CustomSocket { socket, seed }).unwrap()
    };
    let (node, peers) = (bind(1000), Vec::from_iter((1001..=1500).map(bind)));
    let start = Instant::now();
    let dials = peers.iter().map(|peer| peer.peer(node.address()).unwrap());
    let dials: JoinSet<_> =
        dials.map(|peer| async move { peer.connect().await.unwrap() }).collect();
    dials.join_all().await;
    let failed: u64 =
        peers.iter().flat_map(|peer| peer.peers().remove(0).failed_dials.into_values()).sum();
    assert!(
        start.elapsed() < Duration::from_millis(100),
        "{:?}, {failed} failed dials",
        start.elapsed()
    );
}
