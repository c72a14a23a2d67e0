//! The process of a SWIM member that sends tells to the others. It prints all that a test checks.

use std::time::Duration;

use cluster_quic::foca::{Swim, lan};
use cluster_quic::{ClusterTransport, Config, DevCa, Event, Received, RemoteTell};
use kit::site::DOMAIN;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use crate::node::PORT;

/// Any line on the standard input shuts it down.
#[tokio::test]
#[ignore = "started by `Cluster`"]
async fn process() {
    let var = |name| std::env::var(format!("MEMBER_{name}"));
    let Ok(name) = var("NAME") else { return };
    let ca = DevCa::load(var("CERTS").unwrap()).unwrap().unwrap();
    let config = Config::builder("test").bind(([0, 0, 0, 0], PORT).into());
    let config = config.advertise_host(format!("{name}.{DOMAIN}")).build().unwrap();
    let node =
        ClusterTransport::bind(config, &ca.identity(&[format!("*.{DOMAIN}")]).unwrap()).unwrap();
    let mut events = node.events();
    let text = |payload: &[u8]| String::from_utf8_lossy(payload).trim().to_owned();
    node.on_tell(move |tell: Received| async move { println!("handled {}", text(tell.payload())) })
        .unwrap();
    node.on_dead_letter(move |letter| println!("lost {}", text(letter.tell.payload))).unwrap();
    let swim = Swim::start(&node, lan(5)).unwrap();
    swim.join_at(var("SEED").unwrap().split_whitespace()).unwrap();
    let others = var("OTHERS").unwrap();
    let peer = |other| node.peer_at(&format!("{other}.{DOMAIN}:{PORT}")).unwrap();
    let peers: Vec<_> = others.split_whitespace().map(peer).collect();
    let (stop, mut stopped) = mpsc::unbounded_channel();
    std::thread::spawn(move || stop.send(std::io::stdin().lines().next()));
    println!("\nup {}", node.incarnation());

    let mut tick = interval(Duration::from_millis(20));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sent = 0;
    loop {
        tokio::select! {
            _ = stopped.recv() => break,
            Some(event) = events.recv() => match event {
                Event::DialFailed { error, .. } => println!("event {error}"),
                event => println!("event {event:?}"),
            },
            _ = tick.tick() => {
                let members = swim.all_members().into_iter();
                println!("members {}", members.map(|m| m.incarnation.to_string()).collect::<String>());
                for peer in &peers {
                    sent += 1;
                    let id = format!("{}-{sent}", node.incarnation());
                    if peer.tell(RemoteTell::new("/", "", format!("{id:1000}"))).is_ok() {
                        println!("accepted {id}");
                    }
                }
            }
        }
    }
    swim.leave().await;
    node.shutdown(Duration::from_secs(2)).await;
}
