//! Packets grow to what the path carries.

use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Config, ConfigBuilder, Peer, RemoteTell};
use kit::{LIMIT, new_identity};
use tokio::time::timeout;

use crate::node::Node;

/// Sends large tells, because quinn tries a larger packet each time something is acknowledged. Returns the size that
/// it has found.
async fn talk(peer: &Peer) -> u16 {
    peer.tell(RemoteTell::new("/user/t", "m", vec![0; 100_000])).unwrap();
    peer.flush().await.unwrap();
    peer.stats().link.unwrap().mtu
}

/// What discovery settles for on a network that carries any packet and loses none.
async fn settled(adapt: impl Fn(ConfigBuilder) -> ConfigBuilder) -> u16 {
    let identity = new_identity();
    let world = Simulation::shared(Pipe { mtu: usize::from(u16::MAX), ..Pipe::default() });
    let [a, b] =
        [(); 2].map(|()| Node::start(world.bind(adapt(Config::builder("mtu")), &identity)));
    let peer = a.to(&b);
    let mut mtu = 0;
    for _ in 0..100 {
        let now = talk(&peer).await;
        assert!(now >= mtu, "nothing was lost: {now} after {mtu}");
        mtu = now;
    }
    mtu
}

#[tokio::test(start_paused = true)]
async fn packets_grow_up_to_the_configured_size() {
    // Discovery stops within 20 bytes of the largest.
    assert!((6480..=6500).contains(&settled(|c| c).await));
    assert!((2980..=3000).contains(&settled(|c| c.max_udp_payload(3000)).await));
    assert_eq!(settled(|c| c.max_udp_payload(1200)).await, 1200);
}

/// The system's socket lets large packets go whole, too: loopback carries any. A busy machine may lose some.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packets_grow_on_a_real_socket() {
    let identity = new_identity();
    let [a, b] = [(); 2].map(|()| Node::bind(Config::builder("mtu"), &identity));
    let peer = a.to(&b);
    let grown = async { while !(6480..=6500).contains(&talk(&peer).await) {} };
    timeout(LIMIT, grown).await.expect("6480 bytes or more");
}
