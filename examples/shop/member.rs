//! One process of the shop. This is all its cluster code.

use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::ClusterTransport;
use cluster_quic::atomr::Cluster;

use crate::entities::{Cart, CartMessage, OrderNumbers};
use crate::store::Store;
use crate::{ADD, CHECKOUT, Result};

const TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn serve(
    node: &ClusterTransport,
    seeds: &[&str],
    store: Store,
    stop: impl Future,
) -> Result {
    let system = ActorSystem::create("shop", Default::default()).await?;
    let cluster = Cluster::builder(&system, node).join(seeds)?;
    let numbers = cluster.singleton("order-numbers", move |it| OrderNumbers::load(it, store))?;
    let carts = cluster.entities("cart", move |it| Cart::load(it, store, numbers.clone()))?;
    ADD.serve_with(node, carts.clone(), async |carts, _, (customer, item)| {
        let cart = carts.get(customer).map_err(|error| error.to_string())?;
        cart.ask(|done| CartMessage::Add(item, done), TIMEOUT)
            .await
            .map_err(|error| error.to_string())
    })?;
    CHECKOUT.serve_with(node, carts, async |carts, _, customer| {
        let cart = carts.get(customer).map_err(|error| error.to_string())?;
        cart.ask(CartMessage::Checkout, TIMEOUT).await.map_err(|error| error.to_string())
    })?;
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
