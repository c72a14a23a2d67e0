//! The chat that `docs/tutorial.md` builds: `cargo run --features foca --example tutorial 5001`.

use std::error::Error;
use std::time::Duration;

use cluster_quic::foca::{Change, Swim, lan};
use cluster_quic::{ClusterTransport, Config, DevCa};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let port = std::env::args().nth(1).ok_or("usage: chat PORT")?;
    let identity = DevCa::load_or_create("certs")?.identity(&["127.0.0.1"])?;
    let config = Config::builder("chat").bind(format!("127.0.0.1:{port}").parse()?).build()?;
    let node = ClusterTransport::bind(config, &identity)?;
    serve(&node)?;

    let swim = Swim::start(&node, lan(3))?;
    let mut changes = swim.changes();
    swim.join_at(["127.0.0.1:5001"])?;
    tokio::spawn(async move {
        while let Some(change) = changes.recv().await {
            match change {
                Change::Up(member) => println!("{} is up", member.address),
                Change::Down(member) => println!("{} is down", member.address),
                _ => {}
            }
        }
    });

    chat(&node, &swim).await?;
    swim.leave().await;
    let report = node.shutdown(Duration::from_secs(5)).await;
    if report.is_clean() { Ok(()) } else { Err(format!("work was lost: {report:?}").into()) }
}

use cluster_quic::{Topic, errors::HandlerExists};

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Message {
    author: u16,
    text: String,
}

type Log = tokio::sync::watch::Sender<Vec<Message>>;

const SAY: Topic<Message> = Topic::new("chat/say");

fn serve_say(node: &ClusterTransport, log: Log) -> Result<(), HandlerExists> {
    SAY.serve(node, move |_from, message| {
        log.send_modify(|log| log.push(message));
        async {}
    })
}

use cluster_quic::Method;

const SEARCH: Method<String, Vec<Message>> = Method::new("chat/search");

fn serve_search(node: &ClusterTransport, log: Log) -> Result<(), HandlerExists> {
    SEARCH.serve(node, move |_from, word| {
        let found = log.borrow().iter().filter(|m| m.text.contains(&word)).cloned().collect();
        async { Ok(found) }
    })
}

use cluster_quic::Feed;
use futures_util::stream::unfold;

const FOLLOW: Feed<usize, Message> = Feed::new("chat/follow");

fn serve_follow(node: &ClusterTransport, log: Log) -> Result<(), HandlerExists> {
    FOLLOW.serve(node, move |_from, first| {
        let messages = unfold((log.subscribe(), first), |(mut log, next)| async move {
            let message = log.wait_for(|log| log.len() > next).await.ok()?[next].clone();
            Some((message, (log, next + 1)))
        });
        async { Ok(messages) }
    })
}

use tokio::io::{AsyncBufReadExt, BufReader, stdin};

fn serve(node: &ClusterTransport) -> Result<(), HandlerExists> {
    let log = Log::default();
    serve_say(node, log.clone())?;
    serve_search(node, log.clone())?;
    serve_follow(node, log)
}

async fn chat(node: &ClusterTransport, swim: &Swim) -> Result<(), Box<dyn Error>> {
    let mut messages = FOLLOW.subscribe(node, node.address(), &0).await?;
    tokio::spawn(async move {
        while let Some(Ok(message)) = messages.recv().await {
            println!("{}: {}", message.author, message.text);
        }
    });
    let (group, mut lines) = (swim.group(), BufReader::new(stdin()).lines());
    while let Some(text) = lines.next_line().await? {
        if let Some(word) = text.strip_prefix('?') {
            println!("{:?}", group.any(SEARCH, &word.into()).await);
        } else {
            let message = Message { author: node.address().port(), text };
            for (member, error) in SAY.broadcast(node, group.members(), &message).await {
                println!("{member} has not confirmed it: {error}");
            }
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn tell_survives_partition() -> Result<(), Box<dyn Error>> {
    let network = cluster_quic::InProcessNetwork::new();
    let config = Config::builder("chat").build()?;
    let start = |name| ClusterTransport::in_process(config.clone(), &network, name);
    let (a, b, c) = (start("a")?, start("b")?, start("c")?);
    serve(&c)?;
    let mut messages = FOLLOW.subscribe(&b, c.address(), &0).await?;

    network.cut(a.address(), c.address());
    let hello = Message { author: 1, text: "hello".into() };
    SAY.tell(&a, c.address(), &hello)?;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(SEARCH.call(&b, c.address(), &hello.text).await?, []);

    network.heal(a.address(), c.address());
    assert_eq!(messages.recv().await, Some(Ok(hello)));
    Ok(())
}
