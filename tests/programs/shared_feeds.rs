//! The subscriptions of a peer on 0.1.4 share one byte stream, and still end one by one.

use cluster_quic::bench_support::with_extensions_of_0_1_4;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Feed};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde_bytes::ByteBuf;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{MIB, MS, SECOND};

const ROWS: Feed<(), ByteBuf> = Feed::new("rows");

/// An old node and a new one, on a link with so many `megabits_per_second`.
fn old_and_new(megabits_per_second: u64) -> (ClusterTransport, ClusterTransport) {
    let link = Link::new().delay(MS(5)).rate(megabits_per_second * 125_000);
    let simulation = Simulation::new(1, link);
    let old = with_extensions_of_0_1_4(Config::builder("test")).build().unwrap();
    let new = Config::builder("test").build().unwrap();
    (simulation.start(old, "old").unwrap(), simulation.start(new, "new").unwrap())
}

#[tokio::test(start_paused = true)]
async fn cancelled_subscriptions_leave_the_link_to_others() {
    let (client, server) = old_and_new(10);
    ROWS.serve(&server, async |_, ()| Ok(stream::repeat(vec![0; 2000].into()))).unwrap();
    let subscribe = || ROWS.subscribe(&client, server.address(), &());
    let mut subscriptions = join_all((0..1000).map(|_| subscribe())).await;
    sleep(SECOND).await;
    subscriptions.truncate(1);
    sleep(SECOND).await;
    let mut next = subscribe().await.unwrap();
    timeout(SECOND, next.recv()).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_sends_the_ready_items_over_a_busy_link() {
    let (client, server) = old_and_new(10);
    let (subscribed, mut subscribers) = mpsc::unbounded_channel();
    ROWS.serve_with(&server, subscribed, async |subscribed, _, ()| {
        let (sender, mut items) = mpsc::unbounded_channel();
        subscribed.send(sender).unwrap();
        Ok(stream::poll_fn(move |cx| items.poll_recv(cx)))
    })
    .unwrap();
    let (mut readers, mut senders) = (JoinSet::new(), Vec::new());
    for _ in 0..200 {
        let items = ROWS.subscribe(&client, server.address(), &()).await.unwrap();
        readers.spawn(items.filter_map(async |item| item.ok()).count());
        senders.push(subscribers.recv().await.unwrap());
    }
    // All of them are within a subscription's credit.
    for _ in 0..10 {
        senders.iter().for_each(|sender| sender.send(vec![0; 5000].into()).unwrap());
        sleep(MS(5)).await;
    }
    assert!(server.shutdown(30 * SECOND).await.is_clean());
    assert_eq!(readers.join_all().await.into_iter().sum::<usize>(), 2000);
}

#[tokio::test(start_paused = true)]
async fn kept_subscriptions_that_have_ended_hold_no_window() {
    let (server, client) = old_and_new(1000);
    let rows = async |_, ()| Ok(stream::repeat(vec![0; 10_000].into()).take(300));
    ROWS.serve(&server, rows).unwrap();
    let mut kept = Vec::new();
    for _ in 0..10 {
        let mut items = ROWS.subscribe(&client, server.address(), &()).await.unwrap();
        assert_eq!(items.by_ref().take(300).count().await, 300);
        kept.push(items);
    }
    sleep(60 * SECOND).await;
    let used = client.used_memory();
    drop(kept);
    sleep(60 * SECOND).await;
    assert!(used < client.used_memory() + MIB as u64);
}
