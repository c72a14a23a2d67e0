//! The log of nodes that run for a long time with a fault: it reports the fault and its end, and does not repeat itself.

use std::time::Duration;

use cluster_quic::{CallError, ClusterTransport, Config, InProcessNetwork};
use kit::Log;
use tokio::time::sleep;

use crate::node::{Node, tell};

const MINUTE: Duration = Duration::from_secs(60);

fn lines(log: &Log, part: &str) -> Vec<String> {
    log.text().lines().filter(|line| line.contains(part)).map(str::to_owned).collect()
}

/// Tells are lost again and again, and still the log says that the peer is back.
#[tokio::test(start_paused = true)]
async fn an_outage_has_one_warning_and_an_end() {
    let (log, _guard) = Log::begin(tracing::Level::INFO);
    let network = InProcessNetwork::new();
    let config = || Config::builder("test").retention(Duration::from_secs(1));
    let [a, b] = ["a", "b"].map(|host| Node::in_process(config(), &network, host));
    let peer = a.connect(&b).await;
    network.cut(a.address(), b.address());
    for n in 0..600 {
        peer.tell(tell(n)).unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    assert!(lines(&log, "tells lost").len() >= 15);
    network.heal(a.address(), b.address());
    a.connect(&b).await;
    // Ten minutes and a little.
    let is_back = |line: &String| line.contains("away=6");
    assert!(lines(&log, "peer up").iter().any(is_back), "{}", log.text());
    assert_eq!(lines(&log, "dial failed").len(), 2, "one on each node: {}", log.text());
}

/// A node with the wrong settings tries again every few seconds.
#[tokio::test(start_paused = true)]
async fn who_is_refused_again_and_again_is_reported_once() {
    let (log, _guard) = Log::begin(tracing::Level::WARN);
    let network = InProcessNetwork::new();
    let node = |host: &str, cluster: &str| {
        let config = Config::builder("test").cluster(cluster).retention(90 * MINUTE).build();
        ClusterTransport::in_process(config.unwrap(), &network, host).unwrap()
    };
    let (a, stranger) = (node("a", "ours"), node("b", "other"));
    stranger.tell(a.address(), tell(0)).unwrap();
    sleep(30 * MINUTE).await;
    let refused = a.refused_connections();
    assert!(refused > 100, "{refused}");
    let said = "akka.quic://test@b:1 is in `other`, and akka.quic://test@a:1 in `ours`";
    assert_eq!(lines(&log, "connection refused").len(), 1);
    assert_eq!(lines(&log, said).len(), 2, "on both nodes: {}", log.text());
    sleep(40 * MINUTE).await;
    assert_eq!(lines(&log, "connection refused").len(), 2, "once an hour");
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_handler_is_named_once() {
    let (log, _guard) = Log::begin(tracing::Level::WARN);
    let network = InProcessNetwork::new();
    let [a, b] = ["a", "b"].map(|host| Node::in_process(Config::builder("test"), &network, host));
    let peer = a.connect(&b).await;
    for name in ["kv/put", "kv/put", "kv/get"] {
        assert_eq!(peer.call::<()>(name, &()).await, Err(CallError::NoHandler));
    }
    assert_eq!([lines(&log, "kv/put").len(), lines(&log, "kv/get").len()], [1, 1]);
}
