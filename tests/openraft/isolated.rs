//! Raft on the transport's runtime, beside handlers that compute.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, Method, Runtime};
use kit::new_identity;

use crate::cluster::{RaftNode, found, leader};

/// The handler blocks the only thread of all three applications.
#[tokio::test]
async fn a_handler_that_computes_causes_no_election() {
    const COMPUTE: Method<(), ()> = Method::new("compute");
    let (identity, mut nodes) = (new_identity(), Vec::new());
    for id in 1..=3 {
        let config = Config::builder("test").runtime(Runtime::Isolated).build().unwrap();
        let transport = ClusterTransport::bind(config, &identity).unwrap();
        let runtime = transport.runtime().clone();
        nodes.push(runtime.spawn(RaftNode::start(id, transport)).await.unwrap());
    }
    found(&nodes).await;
    let leader = leader(&nodes).await;
    let (follower, leader) = (&nodes[(leader + 1) % 3], &nodes[leader]);
    leader.write("key", "value").await;
    let compute = async |_, ()| {
        std::thread::sleep(Duration::from_secs(4));
        Ok(())
    };
    COMPUTE.serve(&follower.transport, compute).unwrap();
    let term = leader.metrics().current_term;
    COMPUTE.call(&leader.transport, follower.transport.address(), &()).await.unwrap();
    assert!(nodes.iter().all(|node| node.metrics().current_term <= term));
}
