//! Tell handlers that wait for each other finish, or get an error that names the cycle. Other waits never do.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Peer, Received, RemoteTell};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::node::in_process;

const MINUTE: Duration = Duration::from_secs(60);

fn tell(path: &str, manifest: &str) -> RemoteTell {
    RemoteTell::new(path, manifest, vec![0; 4000])
}

/// Sends a pong to the next node for each ping, waits, and reports the result.
#[derive(Clone)]
struct Relay {
    next: Peer,
    results: mpsc::UnboundedSender<Result<(), String>>,
}

impl Relay {
    async fn flush(&self, got: RemoteTell) {
        if got.manifest == "ping" {
            self.next.tell(tell(&got.target_path, "pong")).unwrap();
            let _ = self.results.send(self.next.flush().await.map_err(|e| e.to_string()));
        }
    }
}

/// Each node of a ring sends `pings` to the next, over `paths` target paths. Returns the number of errors.
async fn ring(
    nodes: &[ClusterTransport],
    (pings, paths): (usize, usize),
    limit: Duration,
    set_handler: impl Fn(&ClusterTransport, Relay),
) -> usize {
    let (results, mut reported) = mpsc::unbounded_channel();
    for (node, next) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        let next = node.peer(next.address()).unwrap();
        (0..pings).for_each(|n| next.tell(tell(&format!("/{}", n % paths), "ping")).unwrap());
        set_handler(node, Relay { next, results: results.clone() });
    }
    let mut errors = 0;
    let all = async {
        for _ in 0..pings * nodes.len() {
            let Err(error) = reported.recv().await.unwrap() else { continue };
            let named = nodes.iter().all(|node| error.contains(&node.address().to_string()));
            assert!(error.contains("cycle") && named, "{error}");
            errors += 1;
        }
    };
    timeout(limit, all).await.expect("the handlers are stuck");
    errors
}

fn on_tell<F: Future<Output = ()> + Send + 'static>(
    handler: impl Fn(Relay, RemoteTell) -> F + Copy + Send + Sync + 'static,
) -> impl Fn(&ClusterTransport, Relay) {
    move |node, relay| {
        node.on_tell(move |got: Received| handler(relay.clone(), got.to_tell())).unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn async_handlers_learn_of_a_cycle_without_delay() {
    for size in [2, 3, 5] {
        for load in [(1, 1), (200, 1), (200, 50)] {
            let nodes = in_process::<5>(|config| config);
            let handler = on_tell(async |relay: Relay, got: RemoteTell| relay.flush(got).await);
            assert!(ring(&nodes[..size], load, Duration::from_secs(1), handler).await > 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cycle_is_found_across_a_reconnect() {
    let handler = on_tell(async |relay: Relay, got: RemoteTell| {
        sleep(Duration::from_secs(1)).await;
        relay.next.disconnect();
        relay.flush(got).await;
    });
    assert!(ring(&in_process::<2>(|config| config), (1, 1), MINUTE, handler).await > 0);
}

#[tokio::test]
async fn blocking_handlers_learn_of_a_cycle() {
    let handler = |node: &ClusterTransport, relay: Relay| {
        let runtime = Handle::current();
        node.on_tell_blocking(move |got: Received| runtime.block_on(relay.flush(got.to_tell())))
            .unwrap();
    };
    assert!(ring(&in_process::<3>(|config| config), (20, 4), MINUTE / 4, handler).await > 0);
}

#[tokio::test(start_paused = true)]
async fn tasks_that_handlers_await_learn_of_a_cycle() {
    let handler = on_tell(async |relay: Relay, got: RemoteTell| {
        tokio::spawn(async move { relay.flush(got).await }).await.unwrap();
    });
    assert!(ring(&in_process::<3>(|config| config), (200, 4), MINUTE / 4, handler).await > 0);
}

#[tokio::test(start_paused = true)]
async fn handlers_that_wait_for_capacity_fail_only_beyond_the_budget() {
    for (budget, fits) in [(32 << 20, true), (8 << 20, false)] {
        let handler = on_tell(async |relay: Relay, got: RemoteTell| {
            if got.manifest == "ping" {
                let pong = RemoteTell::new(&*got.target_path, "pong", vec![0; 8000]);
                let sent = relay.next.tell_when_ready(pong).await;
                let _ = relay.results.send(sent.map_err(|e| e.to_string()));
            }
        });
        let nodes = in_process::<2>(|config| config.lane_budget(budget));
        assert_eq!(ring(&nodes, (2000, 1), MINUTE / 2, handler).await == 0, fits);
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_may_flush_to_a_slow_peer_whose_application_flushes_too() {
    let [a, b] = in_process(|config| config);
    a.on_tell(|_| sleep(MINUTE)).unwrap();
    b.on_tell(async |got: Received| {
        got.peer().tell(tell("/x", "pong")).unwrap();
        got.peer().flush().await
    })
    .unwrap();
    for _ in 0..3 {
        a.tell(b.address(), tell("/x", "ping")).unwrap();
    }
    assert_eq!(a.flush(b.address()).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn tasks_that_handlers_do_not_await_may_flush() {
    let handler = on_tell(async |relay: Relay, got: RemoteTell| {
        let busy = if got.manifest == "ping" { Duration::from_secs(3) } else { MINUTE };
        tokio::spawn(async move { relay.flush(got).await });
        sleep(busy).await;
    });
    assert_eq!(ring(&in_process::<2>(|config| config), (5, 1), MINUTE * 10, handler).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_does_not_fail_the_flushes_of_later_tells() {
    // Each tell causes the next. Only the first one's handler awaits its flush.
    let nodes = in_process::<2>(|config| config);
    let (results, mut reported) = mpsc::unbounded_channel();
    for (node, other) in nodes.iter().zip(nodes.iter().rev()) {
        node.tell(other.address(), tell("/x", "0")).unwrap();
        let results = results.clone();
        node.on_tell(move |got: Received| {
            let (peer, results) = (got.peer().clone(), results.clone());
            let round: u32 = got.to_tell().manifest.parse().unwrap();
            peer.tell(tell("/x", &(round + 1).to_string())).unwrap();
            let flush = async move { drop(results.send((round, peer.flush().await))) };
            async move {
                if round == 0 {
                    return flush.await;
                }
                tokio::spawn(flush);
                sleep(Duration::from_millis(300)).await;
            }
        })
        .unwrap();
    }
    let mut failed = Vec::new();
    for _ in 0..40 {
        let (round, result) = timeout(MINUTE, reported.recv()).await.unwrap().unwrap();
        failed.extend(result.is_err().then_some(round));
    }
    assert!(matches!(failed.iter().max(), Some(0 | 1)), "{failed:?}");
}
