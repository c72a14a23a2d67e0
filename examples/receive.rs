//! Receives tells with a name in them, and answers calls. Run the example `send` beside it.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, DevCa, Method, Topic};

const DOUBLE: Method<u32, u32> = Method::new("demo/double");
const GREET: Topic<String> = Topic::new("demo/greet");

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let identity = DevCa::load_or_create("certs")?.identity(&["127.0.0.1"])?;
    let config = Config::builder("demo").bind("127.0.0.1:4401".parse()?).build()?;
    let node = ClusterTransport::bind(config, &identity)?;
    DOUBLE.serve(&node, |_from, n| async move { n.checked_mul(2).ok_or("too large".into()) })?;
    GREET.serve(&node, |_from, name| async move { println!("{name} says hello") })?;
    println!("listening at {}", node.address());
    tokio::signal::ctrl_c().await?;
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}
