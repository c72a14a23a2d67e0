//! What a user can multiply. Each was used once, and is idle while the messages are sent.

use std::any::Any;
use std::future::pending;
use std::time::Duration;

use anyhow::{Result, anyhow};
use atomr_core::actor::{Actor, ActorRef, Context, Props};
use atomr_core::prelude::async_trait;
use cluster_quic::atomr::RemoteActors;
use cluster_quic::{Config, Feed, Method, Topic};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::messages::Pair;

/// Sends one item, and stays open.
const WATCH: Feed<(), ()> = Feed::new("watch");
/// Never responds.
const LONG_POLL: Method<(), ()> = Method::new("long-poll");

const HOUR: Duration = Duration::from_secs(3600);
const SETTLING_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(crate) enum Thing {
    Peers,
    Streams,
    Calls,
    Topics,
    Targets,
    Watches,
}

struct Watcher(RemoteActors, ActorRef<u32>);

#[async_trait]
impl Actor for Watcher {
    type Msg = ();

    async fn pre_start(&mut self, ctx: &mut Context<Self>) {
        self.0.watch(ctx, &self.1);
    }

    async fn handle(&mut self, _: &mut Context<Self>, (): ()) {}
}

impl Thing {
    pub(crate) const ALL: [Self; 6] =
        [Self::Peers, Self::Streams, Self::Calls, Self::Topics, Self::Targets, Self::Watches];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Peers => "peers",
            Self::Streams => "streams",
            Self::Calls => "calls",
            Self::Topics => "topics",
            Self::Targets => "targets",
            Self::Watches => "watches",
        }
    }

    /// They last as long as the result.
    pub(crate) async fn open(self, pair: &Pair, count: usize) -> Result<Box<dyn Any>> {
        let kept: Box<dyn Any> = match self {
            Self::Peers => Box::new(peers(pair, count).await?),
            Self::Streams => Box::new(subscriptions(pair, count).await?),
            Self::Calls => Box::new(long_polls(pair, count)?),
            Self::Topics => Box::new(topics(pair, count).await?),
            Self::Targets => Box::new(targets(pair, count).await?),
            Self::Watches => Box::new(watches(pair, count).await?),
        };
        sleep(SETTLING_TIME).await;
        Ok(kept)
    }
}

/// Half of them are connected to the client, and half to the server.
async fn peers(pair: &Pair, count: usize) -> Result<impl Any> {
    let start = |n| {
        pair.simulation
            .start(Config::builder("bench").build()?, &format!("peer-{n}"))
            .map_err(|error| anyhow!(error))
    };
    let nodes = (0..count).map(start).collect::<Result<Vec<_>>>()?;
    for (group, hub) in nodes.chunks(50).zip([&pair.client, &pair.server].iter().cycle()) {
        let connect = group
            .iter()
            .map(async |node| anyhow::Ok(node.peer(hub.transport.address())?.connect().await?));
        try_join_all(connect).await?;
    }
    Ok(nodes)
}

async fn subscriptions(pair: &Pair, count: usize) -> Result<impl Any> {
    WATCH.serve(&pair.server.transport, async |_, ()| {
        Ok(stream::iter([()]).chain(stream::pending()))
    })?;
    let subscribe = async |_| {
        let mut subscription = WATCH.subscribe(&pair.client.transport, pair.to(), &()).await?;
        subscription.recv().await.transpose()?;
        anyhow::Ok(subscription)
    };
    try_join_all((0..count).map(subscribe)).await
}

fn long_polls(pair: &Pair, count: usize) -> Result<impl Any> {
    LONG_POLL.serve(&pair.server.transport, |_, ()| pending())?;
    let call = |_| LONG_POLL.call(&pair.client.transport, pair.to(), &()).within(HOUR);
    Ok((0..count).map(call).collect::<JoinSet<_>>())
}

async fn topics(pair: &Pair, count: usize) -> Result<impl Any> {
    let topics = Vec::from_iter((0..count).map(|n| Topic::new(format!("topic-{n}").leak())));
    for topic in &topics {
        pair.serve_topic(*topic)?;
        topic.tell(&pair.client.transport, pair.to(), &0)?;
    }
    pair.arrival(count as u32).await?;
    Ok(topics)
}

async fn targets(pair: &Pair, count: usize) -> Result<Vec<ActorRef<u32>>> {
    let start = |n| pair.start_actor(&format!("target-{n}"));
    let targets = (0..count).map(start).collect::<Result<Vec<_>>>()?;
    targets.iter().for_each(|target| target.tell(0));
    pair.arrival(count as u32).await?;
    Ok(targets)
}

async fn watches(pair: &Pair, count: usize) -> Result<impl Any> {
    let watch = |(n, target): (usize, ActorRef<u32>)| {
        let actors = pair.client.actors.clone();
        let watcher = Props::create(move || Watcher(actors.clone(), target.clone()));
        Ok(pair.client.system.actor_of(watcher, &format!("watcher-{n}"))?)
    };
    targets(pair, count).await?.into_iter().enumerate().map(watch).collect::<Result<Vec<_>>>()
}
