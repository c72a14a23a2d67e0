//! Finds the members of a cluster with SWIM. Five nodes find each other. Then one dies while tells keep all lanes
//! busy, and the others notice it in time.
//!
//! ```sh
//! cargo run --release --features foca --example foca
//! ```

use std::time::{Duration, Instant};

use cluster_quic::foca::{Change, Swim, lan};
use cluster_quic::{ClusterTransport, Config, DevCa, Received, RemoteTell};

/// Makes tells queue up.
fn handle_slowly(_tell: Received) {
    std::thread::sleep(Duration::from_millis(2));
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let begin = Instant::now();
    let identity = DevCa::new("foca")?.identity(&["127.0.0.1"])?;
    let mut nodes: Vec<(ClusterTransport, Swim)> = Vec::new();
    for _ in 0..5 {
        let transport = ClusterTransport::bind(Config::builder("demo").build()?, &identity)?;
        transport.on_tell_blocking(handle_slowly)?;
        let swim = Swim::start(&transport, lan(5))?;
        // The first node is the seed for all others.
        swim.join(nodes.first().map(|(first, _)| first.address().clone()));
        nodes.push((transport, swim));
    }
    let mut changes = nodes[0].1.changes();
    while nodes.iter().any(|(_, swim)| swim.members().len() < 4) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    println!("{:6.2} s  five nodes, each sees the other four", begin.elapsed().as_secs_f64());

    for (from, _) in &nodes {
        for (to, _) in nodes.iter().filter(|(to, _)| to.address() != from.address()) {
            for n in 0..20_000 {
                from.tell(
                    to.address(),
                    RemoteTell {
                        target_path: format!("/user/{}", n % 16),
                        manifest: "bulk".into(),
                        payload: vec![0; 100],
                        sender_path: None,
                    },
                )?;
            }
        }
    }
    let dead = nodes.pop().ok_or("five nodes")?;
    println!(
        "{:6.2} s  400,000 tells queued; {} dies",
        begin.elapsed().as_secs_f64(),
        dead.0.address()
    );
    drop(dead);
    loop {
        match changes.recv().await.ok_or("the node ended")? {
            Change::Down(member) => {
                let waiting: u64 =
                    nodes[0].0.peers().iter().map(|peer| peer.tells().pending_frames()).sum();
                let at = begin.elapsed().as_secs_f64();
                println!("{at:6.2} s  {member} is down; {waiting} tells still wait here");
                break;
            }
            Change::Up(member) => {
                println!("{:6.2} s  {member} is up", begin.elapsed().as_secs_f64());
            }
            change => println!("{:6.2} s  {change:?}", begin.elapsed().as_secs_f64()),
        }
    }
    let (transport, swim) = nodes.remove(0);
    println!("{:6.2} s  members: {}", begin.elapsed().as_secs_f64(), swim.members().len() + 1);
    swim.leave().await;
    transport.shutdown(Duration::from_millis(100)).await;
    while nodes.iter().any(|(_, swim)| swim.members().len() > 2) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    println!("{:6.2} s  one has left, and the other three know", begin.elapsed().as_secs_f64());
    Ok(())
}
