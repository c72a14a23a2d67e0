//! The kinds of messages, and the two nodes that exchange them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use atomr_core::actor::{Actor, ActorRef, ActorSystem, Context, Props};
use atomr_core::prelude::async_trait;
use cluster_quic::atomr::RemoteActors;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{
    Address, ByteStream, ClusterTransport, Config, Feed, GossipTopic, Method, Peer, Topic,
};
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;

const TELLS: Topic<u32> = Topic::new("tells");
const GOSSIP: GossipTopic<u32> = GossipTopic::new("gossip");
const ECHO: Method<u32, u32> = Method::new("echo");
/// Sends so many items.
const ITEMS: Feed<u32, u32> = Feed::new("items");

/// Messages go in bursts of this size, each of which waits for its arrival. So little simulated time passes, in which idle peers would
/// add their keep-alives.
const BURST: u32 = 5000;
/// The length of a write to the byte stream.
const WRITE_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy)]
pub(crate) enum Message {
    Tell,
    Gossip,
    Call,
    Item,
    Bytes,
    Actor,
}

pub(crate) struct Pair {
    pub(crate) simulation: Simulation,
    pub(crate) client: Node,
    pub(crate) server: Node,
    /// Gets a permit for each one-way message that the server has handled.
    pub(crate) arrived: Arc<Semaphore>,
}

pub(crate) struct Node {
    pub(crate) transport: ClusterTransport,
    pub(crate) system: ActorSystem,
    pub(crate) actors: RemoteActors,
}

impl Node {
    async fn start(simulation: &Simulation, host: &str) -> Result<Self> {
        let config = Config::builder("bench").max_peers(2 * crate::MANY).build()?;
        let transport = simulation.start(config, host)?;
        let system = ActorSystem::create("bench", Default::default()).await?;
        let actors = RemoteActors::new(&system, &transport);
        transport.on_tell_sink(&actors)?;
        Ok(Self { transport, system, actors })
    }
}

struct Counter(Arc<Semaphore>);

#[async_trait]
impl Actor for Counter {
    type Msg = u32;

    async fn handle(&mut self, _: &mut Context<Self>, _: u32) {
        self.0.add_permits(1);
    }
}

impl Pair {
    /// The link has 10 Gbit/s and an RTT of 2 ms.
    pub(crate) async fn start() -> Result<Self> {
        let link = Link::new().delay(Duration::from_millis(1)).rate(1_250_000_000);
        let simulation = Simulation::new(1, link);
        let client = Node::start(&simulation, "client").await?;
        let server = Node::start(&simulation, "server").await?;
        let pair = Self { simulation, client, server, arrived: Arc::new(Semaphore::new(0)) };
        pair.serve()?;
        pair.peer()?.connect().await?;
        Ok(pair)
    }

    fn serve(&self) -> Result<()> {
        let (server, arrived) = (&self.server.transport, || Arc::clone(&self.arrived));
        self.serve_topic(TELLS)?;
        GOSSIP.serve_with(server, arrived(), |arrived, _, _| arrived.add_permits(1))?;
        ECHO.serve(server, async |_, number| Ok(number))?;
        ITEMS.serve(server, async |_, count| Ok(stream::iter(0..count)))?;
        server.on_stream("bytes", async |mut stream: ByteStream| {
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
            stream.shutdown().await
        })?;
        self.start_actor("counter").map(drop)
    }

    pub(crate) fn serve_topic(&self, topic: Topic<u32>) -> Result<()> {
        let count = async |arrived: Arc<Semaphore>, _, _| arrived.add_permits(1);
        Ok(topic.serve_with(&self.server.transport, Arc::clone(&self.arrived), count)?)
    }

    /// Starts an actor on the server, and returns the client's reference to it.
    pub(crate) fn start_actor(&self, name: &str) -> Result<ActorRef<u32>> {
        let arrived = Arc::clone(&self.arrived);
        let counter = Props::create(move || Counter(Arc::clone(&arrived)));
        self.server.actors.spawn(counter, name)?;
        self.actor(name)
    }

    fn actor(&self, name: &str) -> Result<ActorRef<u32>> {
        Ok(self.client.actors.actor_selection(&format!("{}/user/{name}", self.to()))?)
    }

    pub(crate) fn to(&self) -> &Address {
        self.server.transport.address()
    }

    pub(crate) fn peer(&self) -> Result<Peer> {
        Ok(self.client.transport.peer(self.to())?)
    }

    /// Waits until the server has handled so many one-way messages.
    pub(crate) async fn arrival(&self, count: u32) -> Result<()> {
        self.arrived.acquire_many(count).await?.forget();
        Ok(())
    }

    async fn in_bursts(&self, count: u32, send: impl Fn(u32) -> Result<()>) -> Result<()> {
        for _ in 0..count / BURST {
            (0..BURST).try_for_each(&send)?;
            self.arrival(BURST).await?;
        }
        Ok(())
    }
}

impl Message {
    pub(crate) const ALL: [Self; 6] =
        [Self::Tell, Self::Gossip, Self::Call, Self::Item, Self::Bytes, Self::Actor];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tell => "tell",
            Self::Gossip => "gossip",
            Self::Call => "call",
            Self::Item => "feed item",
            Self::Bytes => "byte stream",
            Self::Actor => "actor message",
        }
    }

    /// Sends about 50 ms of CPU time's worth, and waits until all has arrived.
    pub(crate) async fn send(self, pair: &Pair) -> Result<()> {
        let (client, to) = (&pair.client.transport, pair.to());
        match self {
            Self::Tell => pair.in_bursts(100_000, |n| Ok(TELLS.tell(client, to, &n)?)).await?,
            Self::Gossip => pair.in_bursts(20_000, |n| Ok(GOSSIP.send(client, to, &n)?)).await?,
            Self::Call => {
                for _ in 0..10_000 / BURST {
                    try_join_all((0..BURST).map(|n| ECHO.call(client, to, &n))).await?;
                }
            }
            Self::Item => {
                for _ in 0..5 {
                    let items: Vec<_> =
                        ITEMS.subscribe(client, to, &100_000).await?.try_collect().await?;
                    ensure!(items.len() == 100_000, "a feed has ended early");
                }
            }
            Self::Bytes => {
                let mut stream = pair.peer()?.open_stream("bytes").await?;
                for _ in 0..1000 {
                    stream.write_all(&[0; WRITE_BYTES]).await?;
                }
                stream.shutdown().await?;
                stream.read_to_end(&mut Vec::new()).await?;
            }
            Self::Actor => {
                let counter = pair.actor("counter")?;
                let tell = |n| {
                    counter.tell(n);
                    Ok(())
                };
                pair.in_bursts(40_000, tell).await?;
            }
        }
        Ok(())
    }
}
