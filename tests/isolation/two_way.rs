//! Two peers that fill their congestion windows at the same time still acknowledge each other's packets.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use tokio::time::{Instant, sleep};

use crate::cluster::{Nowhere, ProbedCluster, tell};

/// The path has no delay, so only a timer can take time. With jumbo frames a window leaves in one burst.
#[tokio::test(start_paused = true)]
async fn crossing_bursts_wait_for_no_probe_timeout() {
    for len in [100_000, 200_000, 1_000_000] {
        let world = ProbedCluster::new();
        world.simulation.network().enable_offload();
        let [a, b] = [(); 2].map(|()| world.node(|config| config, Arc::new(Nowhere)));
        world.join(&a, &b, &Pipe { delay: Duration::ZERO, mtu: 9000, ..Pipe::default() });
        let peers = [a.connect(&b).await, b.peer(&a)];
        sleep(Duration::from_millis(500)).await;
        let (begin, payload) = (Instant::now(), vec![0; len]);
        peers.iter().for_each(|peer| peer.tell(tell("/x", &payload)).unwrap());
        tokio::try_join!(peers[0].flush(), peers[1].flush()).unwrap();
        let took = begin.elapsed();
        assert!(took < Duration::from_millis(5), "{len} bytes took {took:?}");
    }
}
