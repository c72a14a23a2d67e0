//! The congestion controller spreads packets over time. That must not slow down a sender that has little to send.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use tokio::time::{Instant, sleep};

use crate::cluster::{Nowhere, ProbedCluster, tell};

/// No acknowledgement arrives while the tell leaves, so only the pacer's timer wakes the connection.
#[tokio::test(start_paused = true)]
async fn a_tell_after_a_pause_leaves_at_the_rate_from_before_the_pause() {
    let world = ProbedCluster::new();
    let [a, b] = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
    world.join(&a, &b, &Pipe { delay: Duration::from_millis(100), ..Pipe::default() });
    let peer = a.connect(&b).await;
    let send = async |bytes| {
        let begin = Instant::now();
        peer.tell(tell("/user/target", &vec![0x5a; bytes])).unwrap();
        peer.flush().await.unwrap();
        begin.elapsed()
    };
    send(2_000_000).await;
    for pause in [0, 1, 5] {
        sleep(Duration::from_secs(pause)).await;
        let took = send(100_000).await;
        println!("{took:?}");
        assert!(
            took < Duration::from_millis(350),
            "{took:?} after {pause} s, with a round trip of 200 ms"
        );
    }
}
