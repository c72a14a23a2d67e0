//! A node's own log names the mistakes of its user.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Received};
use kit::{Log, new_identity, until};
use tokio::time::sleep;
use tracing::subscriber::DefaultGuard;

use crate::node::tell;

/// Keeps this thread's warnings.
fn warnings() -> (Log, DefaultGuard) {
    Log::begin(tracing::Level::WARN)
}

async fn said(log: &Log, part: &str) {
    until(part, || log.text().contains(part)).await;
}

fn node(network: &InProcessNetwork, host: &str) -> ClusterTransport {
    ClusterTransport::in_process(Config::builder("test").build().unwrap(), network, host).unwrap()
}

#[tokio::test(start_paused = true)]
async fn tells_without_a_handler() {
    let (log, _guard) = warnings();
    let network = InProcessNetwork::new();
    let (a, b) = (node(&network, "a"), node(&network, "b"));
    a.tell(b.address(), tell(0)).unwrap();
    said(&log, "no handler is registered: call `Topic::serve`, `on_tell` or `start`").await;
}

#[tokio::test]
async fn a_node_that_nothing_holds() {
    let (log, _guard) = warnings();
    let network = InProcessNetwork::new();
    drop(node(&network, "a"));
    said(&log, "dropped without `shutdown`").await;
    let (log, _guard) = warnings();
    node(&network, "b").shutdown(Duration::from_secs(1)).await;
    assert_eq!(log.text(), "");
}

async fn blocks_its_thread(_: Received) {
    std::thread::sleep(Duration::from_millis(1_100));
}

#[tokio::test]
async fn a_handler_that_blocks_the_runtime() {
    let (log, _guard) = warnings();
    let network = InProcessNetwork::new();
    let (a, b) = (node(&network, "a"), node(&network, "b"));
    b.on_tell(blocks_its_thread).unwrap();
    a.tell(b.address(), tell(0)).unwrap();
    a.flush(b.address()).await.unwrap();
    let text = log.text();
    assert!(text.contains("use `on_tell_blocking`"), "{text}");
    assert!(text.contains("own_mistakes::blocks_its_thread"), "{text}");
}

/// The peers see a silent node, and answer its next packets as those of a stranger.
#[tokio::test]
async fn a_runtime_that_stood_still() {
    let (log, _guard) = warnings();
    let identity = new_identity();
    let config = Config::builder("test")
        .idle_timeout(Duration::from_millis(200))
        .keep_alive(Duration::from_millis(50));
    let node = ClusterTransport::bind(config.build().unwrap(), &identity).unwrap();
    sleep(Duration::from_millis(10)).await;
    std::thread::sleep(Duration::from_millis(500));
    said(&log, "runtime stalled, so calls and tells had to wait").await;
    node.shutdown(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_search_for_seeds_that_is_no_longer_polled_does_not_delay_the_shutdown() {
    let [node] = crate::node::in_process(|config| config);
    let (mut seeds, second) =
        (node.seeds(["nobody:1"]).unwrap(), std::time::Duration::from_secs(1));
    let mut absent = std::pin::pin!(seeds.absent(|_| false));
    tokio::time::timeout(second, &mut absent).await.unwrap_err();
    assert!(node.shutdown(10 * second).await.took < second);
}
