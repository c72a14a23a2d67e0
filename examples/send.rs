//! Sends gossip and a tell to another node, and makes a call. Start the example `receive` first.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, DevCa, GossipTopic, Method, Topic};

const LOAD: GossipTopic<f32> = GossipTopic::new("demo/load");
const GREET: Topic<String> = Topic::new("demo/greet");
const DOUBLE: Method<u32, u32> = Method::new("demo/double");

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let identity = DevCa::load_or_create("certs")?.identity(&["127.0.0.1"])?;
    let config = Config::builder("demo").bind("127.0.0.1:4400".parse()?).build()?;
    let node = ClusterTransport::bind(config, &identity)?;
    let other = "akka.quic://demo@127.0.0.1:4401".parse()?;
    LOAD.send(&node, &other, &0.7)?; // on the gossip lane
    GREET.tell(&node, &other, &"Ada".into())?; // on a tell lane
    node.flush(&other).await?; // waits until the tell is handled
    println!("Twice 21 is {}.", DOUBLE.call(&node, &other, &21).await?);
    let report = node.shutdown(Duration::from_secs(5)).await;
    if report.is_clean() { Ok(()) } else { Err(format!("work was lost: {report:?}").into()) }
}
