//! Makes a call to another node, and sends it a tell. Start the example `receive` first.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, DevCa, Method, Topic};

const DOUBLE: Method<u32, u32> = Method::new("demo/double");
const GREET: Topic<String> = Topic::new("demo/greet");

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let identity = DevCa::load_or_create("certs")?.identity(&["127.0.0.1"])?;
    let config = Config::builder("demo").bind("127.0.0.1:4400".parse()?).build()?;
    let node = ClusterTransport::bind(config, &identity)?;
    let other = "akka.quic://demo@127.0.0.1:4401".parse()?;
    let twice = DOUBLE.call(&node, &other, &21).await?;
    println!("Twice 21 is {twice}.");
    GREET.tell(&node, &other, &"Ada".into())?;
    node.flush(&other).await?; // waits until the other node has handled it
    println!("Ada was greeted.");
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}
