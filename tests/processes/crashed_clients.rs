//! A server keeps only a small record of a plain client that has crashed.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, InProcessNetwork, RemoteTell};
use kit::process::child;
use tokio::time::sleep;

use crate::ALLOCATED;

const CLIENTS: usize = 1000;
const MAX_RECORD_BYTES: usize = 2048;

#[test]
fn a_crashed_client_leaves_a_small_record() {
    assert!(child("crashed_clients::measure").status().unwrap().success());
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn measure() {
    let network = InProcessNetwork::new();
    let start = |system, host: &str| {
        let config = Config::builder(system).cluster("test").build().unwrap();
        ClusterTransport::in_process(config, &network, host).unwrap()
    };
    let server = start("test", "server");
    server.on_tell(async |_| ()).unwrap();
    let before = ALLOCATED.current_usage();
    for n in 0..CLIENTS {
        // In process, this system name makes the address that of a plain client.
        let client = start("cli-1f", &format!("client-{n}"));
        client.tell(server.address(), RemoteTell::new("/target", "note", [0])).unwrap();
        client.flush(server.address()).await.unwrap();
        network.kill(client.address());
    }
    sleep(Duration::from_secs(5)).await;
    let bytes_each = ALLOCATED.current_usage().saturating_sub(before) / CLIENTS;
    println!("each crashed client keeps {bytes_each} bytes");
    assert!(bytes_each <= MAX_RECORD_BYTES);
}
