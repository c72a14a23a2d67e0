//! The end of a connection that has much to send.

use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Config, RemoteTell};
use kit::new_identity;
use tokio::time::{Instant, sleep};

use crate::node::Node;

/// The peer hears the reason at once, although the window is full. Otherwise it would wait for its idle timeout of 10 s.
#[tokio::test(start_paused = true)]
async fn a_connection_says_why_it_ends_though_it_may_send_nothing_more() {
    let identity = new_identity();
    let (rate, delay) = (Some(1_250_000.0), Duration::from_millis(10));
    let world = Simulation::shared(Pipe { rate, delay, queue: 1_000_000, ..Pipe::default() });
    let [a, mut b] = [(); 2].map(|()| Node::start(world.bind(Config::builder("busy"), &identity)));
    let peer = a.connect(&b).await;
    for _ in 0..10 {
        peer.tell(RemoteTell::new("/user/t", "m", vec![0; 1_000_000])).unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    let begin = Instant::now();
    peer.disconnect();
    assert_eq!(b.down().await, AssociationError::Disconnected);
    assert!(begin.elapsed() < Duration::from_millis(200), "{:?}", begin.elapsed());
}
