//! A node of bc7c9ac. It writes a certificate folder, dials each address on its input, and prints the result.

use cluster_quic::{ClusterTransport, Config, DevCa, Event};

#[tokio::main]
async fn main() {
    let args: Vec<_> = std::env::args().collect();
    let ca = DevCa::load_or_create(&args[1]).unwrap();
    ca.write_to(&args[1], "node", &["127.0.0.1"]).unwrap();
    let config = Config::builder(&args[2]).bind(([127, 0, 0, 1], 0).into()).build().unwrap();
    let node = ClusterTransport::bind(config, &ca.identity(&["127.0.0.1"]).unwrap()).unwrap();
    println!("{}", node.address());
    for line in std::io::stdin().lines() {
        let mut events = node.events();
        node.send_gossip(&line.unwrap().parse().unwrap(), &0).unwrap();
        loop {
            if let Event::DialFailed { error, .. } = events.recv().await.unwrap() {
                break println!("{error}");
            }
        }
    }
}
