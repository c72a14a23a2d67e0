//! One tonic service, served to the cluster over a node and to outside clients over TCP. The client's code is the same for both.
//!
//! ```sh
//! cargo run --features tonic --example tonic_both
//! ```

use std::error::Error;
use std::time::Duration;

use cluster_quic::{ClusterSecret, ClusterTransport, Config};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic_health::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Any generated server works here.
    let (reporter, service) = tonic_health::server::health_reporter();

    let listener = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(Server::builder().add_service(service.clone()).serve_with_incoming(listener));
    let mut over_tcp = HealthClient::new(Endpoint::new(url)?.connect().await?);

    let secret: ClusterSecret = ClusterSecret::generate()?.parse()?;
    let config = Config::builder("demo").build()?;
    let identity = secret.identity(&config)?;
    let a = ClusterTransport::bind(config.clone(), &identity)?;
    let b = ClusterTransport::bind(config, &identity)?;
    cluster_quic::tonic::serve(&b, service)?;
    let mut over_node = HealthClient::new(cluster_quic::tonic::Channel::new(&a, b.address()));

    let request = HealthCheckRequest::default();
    let watches = [
        ("TCP", over_tcp.watch(request.clone()).await?.into_inner()),
        ("the node", over_node.watch(request).await?.into_inner()),
    ];
    reporter.set_service_status("", ServingStatus::NotServing).await;
    for (transport, mut changes) in watches {
        for _ in 0..2 {
            let change = changes.message().await?.ok_or("the watch has ended")?;
            println!("over {transport}: {:?}", change.status());
        }
    }
    tokio::join!(a.shutdown(Duration::from_secs(5)), b.shutdown(Duration::from_secs(5)));
    Ok(())
}
