//! All the shop's cluster code: that of a member, and that of the front end.

use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, ClusterClient, Entities, EntityKind};
use cluster_quic::{Address, ClusterTransport};

use crate::Result;
use crate::entities::{Cart, CartMessage, OrderNumbers};
use crate::store::Store;

pub(crate) async fn serve(
    node: &ClusterTransport,
    seeds: &[&str],
    store: Store,
    stop: impl Future,
) -> Result {
    let system = ActorSystem::create("shop", Default::default()).await?;
    let cluster = Cluster::builder(&system, node).join(seeds)?;
    let (of_numbers, of_list) = (store.clone(), store.clone());
    cluster.singleton("order-numbers", move |it| OrderNumbers::load(it, of_numbers.clone()))?;
    // After a move or a crash, nobody may send to a cart that has to expire.
    let carts = EntityKind::new("cart").start_keys(move || of_list.clone().open_carts());
    cluster.entities(carts, move |it| Cart::load(it, store.clone()))?;
    cluster.joined().await?;
    println!("up");
    tokio::select! {
        removal = cluster.removed() => {
            // A return would wait for worker threads that may be deadlocked.
            eprintln!("{removal}");
            std::process::exit(1);
        }
        _ = stop => cluster.leave().await?,
    }
    let report = node.shutdown(Duration::from_secs(5)).await;
    if report.is_clean() { Ok(()) } else { Err(format!("work was lost: {report:?}").into()) }
}

/// The front end is no member. It needs only the seeds and the type of the messages.
pub(crate) fn carts(node: &ClusterTransport, seeds: &[Address]) -> Result<Entities<CartMessage>> {
    Ok(ClusterClient::connect(node, seeds)?.entities("cart")?)
}
