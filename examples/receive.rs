//! Receives gossip and tells, and answers calls. Run the example `send` beside it.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, DevCa, GossipTopic, Method, Topic};

const LOAD: GossipTopic<f32> = GossipTopic::new("demo/load");
const GREET: Topic<String> = Topic::new("demo/greet");
const DOUBLE: Method<u32, u32> = Method::new("demo/double");

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let identity = DevCa::load_or_create("certs")?.identity(&["127.0.0.1"])?;
    let config = Config::builder("demo").bind("127.0.0.1:4401".parse()?).build()?;
    let node = ClusterTransport::bind(config, &identity)?;
    LOAD.serve(&node, |_from, load| println!("the sender's load is {load}"))?;
    GREET.serve(&node, |_from, name| async move { println!("{name} says hello") })?;
    DOUBLE.serve(&node, |_from, n| async move { n.checked_mul(2).ok_or("too large".into()) })?;
    println!("listening at {}", node.address());
    tokio::signal::ctrl_c().await?;
    let report = node.shutdown(Duration::from_secs(5)).await;
    if report.is_clean() { Ok(()) } else { Err(format!("work was lost: {report:?}").into()) }
}
