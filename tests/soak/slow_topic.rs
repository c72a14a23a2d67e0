//! One member keeps a backlog for a slow topic at another. Their other tells must be as prompt as ever.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use cluster_quic::bench_support::lane_of;
use cluster_quic::{ClusterTransport, Topic};
use tokio::time::sleep;

use crate::handlers::TOPIC;
use crate::journal::Seconds;
use crate::member::Context;

/// The sender and the receiver.
pub(crate) const PAIR: (usize, usize) = (0, 1);

/// How long a backlog lasts. A flush and a drain wait for it.
pub(crate) const BACKLOG: Seconds = 2.0;
const MESSAGES: u32 = 20;

/// It prefers the same lane as the quick topic. A message says until when its handler waits, so an outage piles up no work.
pub(crate) static SLOW: LazyLock<Topic<Seconds>> = LazyLock::new(|| {
    let mut names = (0..).map(|n| format!("soak/slow-{n}"));
    Topic::new(names.find(|name| lane_of(name, 16) == lane_of(TOPIC.name(), 16)).unwrap().leak())
});

pub(crate) fn serve(node: &ClusterTransport, cx: Arc<Context>) {
    let wait = move |_, until: Seconds| {
        sleep(Duration::from_secs_f64((until - cx.journal.now()).max(0.0)))
    };
    SLOW.serve(node, wait).unwrap();
}

pub(crate) async fn send(cx: Arc<Context>) {
    loop {
        sleep(Duration::from_secs_f64(4.0 * BACKLOG) * cx.life.pace).await;
        for n in 1..=MESSAGES {
            let until = cx.journal.now() + BACKLOG * f64::from(n) / f64::from(MESSAGES);
            // These are only load. The ledger judges the tells beside them.
            let _ = SLOW.tell(&cx.node, &cx.addresses[PAIR.1], &until);
        }
    }
}
