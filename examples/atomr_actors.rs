//! A typed atomr actor asks one on another node, and notices that it stops.
//!
//! ```text
//! cargo run --example atomr_actors
//! ```

use std::time::Duration;

use atomr_core::prelude::{Actor, ActorPath, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{ActorHandle, RemoteActors, ReplyTo};
use cluster_quic::{ClusterTransport, Config, DevCa, Identity};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Serialize, Deserialize)]
struct Double(u64, ReplyTo<u64>);

struct Doubler;

#[async_trait]
impl Actor for Doubler {
    type Msg = Double;

    async fn handle(&mut self, _: &mut Context<Self>, Double(n, reply): Double) {
        println!("node b: what is twice {n}?");
        reply.send(2 * n);
    }
}

struct Asker {
    remote: RemoteActors,
    doubler: ActorHandle<Double>,
}

#[async_trait]
impl Actor for Asker {
    type Msg = u64;

    async fn pre_start(&mut self, ctx: &mut Context<Self>) {
        self.remote.watch(ctx, &self.doubler);
    }

    async fn handle(&mut self, ctx: &mut Context<Self>, n: u64) {
        let ask = self.doubler.ask(|reply| Double(n, reply), Duration::from_secs(5));
        let twice = ask.await.unwrap_or_else(|error| {
            eprintln!("node a: {error}");
            std::process::exit(1);
        });
        println!("node a: it is {twice}");
        match twice {
            0..10 => ctx.self_ref().tell(twice),
            _ => self.doubler.stop(),
        }
    }

    async fn on_terminated(&mut self, _: &mut Context<Self>, actor: &ActorPath) {
        println!("node a: {actor} has stopped");
        std::process::exit(0);
    }
}

/// Starts a node with an actor system.
async fn start(identity: &Identity) -> Result<(ClusterTransport, ActorSystem, RemoteActors)> {
    let node = ClusterTransport::bind(Config::builder("demo").build()?, identity)?;
    let system = ActorSystem::create("demo", Default::default()).await?;
    let remote = RemoteActors::new(&system, &node);
    Ok((node, system, remote))
}

#[tokio::main]
async fn main() -> Result<()> {
    let identity = DevCa::new("demo")?.identity(&["127.0.0.1"])?;
    let (a, system_a, remote_a) = start(&identity).await?;
    let (b, _, remote_b) = start(&identity).await?;
    remote_b.spawn(Props::create(|| Doubler), "doubler")?;
    a.on_tell_sink(&remote_a)?;
    b.on_tell_sink(&remote_b)?;

    let doubler = remote_a.handle_at(&format!("{}/user/doubler", b.address()))?;
    let asker = move || Asker { remote: remote_a.clone(), doubler: doubler.clone() };
    system_a.actor_of(Props::create(asker), "asker")?.tell(1);
    std::future::pending().await
}
