//! One node of a cluster that serves and calls a tonic service, and admits its peers by a secret. docs/tonic.md has the steps.

use std::error::Error;
use std::time::Duration;

use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{Address, ClusterSecret, ClusterTransport, Config, group::Group};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let (host, others) = (std::env::var("HOST")?, std::env::var("OTHERS")?);
    let config = Config::builder("demo").bind("0.0.0.0:4400".parse()?).advertise_host(host);
    let config = config.defer_serving().build()?;
    let identity = ClusterSecret::from_file("cluster.secret")?.identity(&config)?;
    let node = ClusterTransport::bind(config, &identity)?;

    let (_reporter, service) = tonic_health::server::health_reporter();
    serve(&node, service)?;
    node.start_serving();

    let others = others.split(',').map(|host| Address::new("demo", host, 4400));
    let others = Group::new(&node, others.collect::<Result<Vec<_>, _>>()?);
    let mut client = HealthClient::new(Channel::to_group(&others));
    let ask = async {
        loop {
            match client.check(HealthCheckRequest::default()).await {
                Ok(response) => println!("another node is {:?}", response.into_inner().status()),
                Err(status) => println!("{:?}: {}", status.code(), status.message()),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = ask => {}
        signal = tokio::signal::ctrl_c() => signal?,
    }
    let report = node.shutdown(Duration::from_secs(10)).await;
    if report.is_clean() { Ok(()) } else { Err(format!("work was lost: {report:?}").into()) }
}
