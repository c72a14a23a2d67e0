//! The subjects `tell` and `when-ready`: atomr's actors over this library.

use std::marker::PhantomData;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, anyhow};
use atomr_core::actor::Sender;
use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{
    ActorHandle, Cluster, Entities, Entity, EntityKind, EntityRef, Instance, RemoteActors, ReplyTo,
};
use cluster_quic::{Address, ClusterTransport};
use serde::{Deserialize, Serialize};

use crate::child::{Child, serve_at};
use crate::client::{COUNTED, Client, TIMEOUT, measure};
use crate::node::{beside_gossip, bind};
use crate::payload::Payload;
use crate::subject::Subject;

#[derive(Serialize, Deserialize)]
enum Message<P> {
    Data(P),
    Echo(P, ReplyTo<P>),
    Counted(ReplyTo<u64>),
}

struct Worker<P>(PhantomData<P>);

fn take<P: Payload>(message: Message<P>) {
    match message {
        Message::Data(_) => _ = COUNTED.fetch_add(1, Relaxed),
        Message::Echo(payload, reply) => reply.send(payload),
        Message::Counted(reply) => reply.send(COUNTED.load(Relaxed)),
    }
}

#[async_trait]
impl<P: Payload> Actor for Worker<P> {
    type Msg = Message<P>;

    async fn handle(&mut self, _: &mut Context<Self>, message: Self::Msg) {
        take(message);
    }
}

impl<P: Payload> Entity for Worker<P> {
    type Msg = Message<P>;

    async fn handle(&mut self, _: &Instance<Self>, message: Self::Msg) {
        take(message);
    }
}

enum Targets<P: Payload> {
    Actors(Vec<ActorHandle<Message<P>>>),
    Entities(Vec<EntityRef<Message<P>>>),
}

struct ActorClient<P: Payload> {
    payload: P,
    targets: Targets<P>,
    echo: ActorHandle<Message<P>>,
    sender: Option<Sender>,
    waits_for_capacity: bool,
}

impl<P: Payload> Client for ActorClient<P> {
    async fn tell(&self, target: usize) -> Result<()> {
        let message = Message::Data(self.payload.clone());
        let sent = match (&self.targets, self.waits_for_capacity) {
            (Targets::Actors(all), true) => all[target].tell_when_ready(message).await,
            (Targets::Entities(all), true) => all[target].tell_when_ready(message).await,
            (Targets::Actors(all), false) => {
                match &self.sender {
                    Some(sender) => all[target].tell_from(message, sender.clone()),
                    None => all[target].tell(message),
                }
                Ok(())
            }
            (Targets::Entities(all), false) => {
                all[target].tell(message);
                Ok(())
            }
        };
        sent.map_err(|error| anyhow!("{error}"))
    }

    async fn ask(&self, target: Option<usize>) -> Result<()> {
        let echo = |reply| Message::Echo(self.payload.clone(), reply);
        let reply = match (&self.targets, target) {
            (_, None) => self.echo.ask(echo, TIMEOUT),
            (Targets::Actors(all), Some(target)) => all[target].ask(echo, TIMEOUT),
            (Targets::Entities(all), Some(target)) => all[target].ask(echo, TIMEOUT),
        };
        reply.await?;
        Ok(())
    }

    async fn counted(&self) -> Result<u64> {
        Ok(self.echo.ask(Message::Counted, TIMEOUT).await?)
    }
}

/// Only the server hosts entities.
async fn join<P: Payload>(
    system: &ActorSystem,
    node: &ClusterTransport,
    server: &Address,
) -> Result<(Cluster, Entities<Message<P>>)> {
    let role = (node.address() == server).then_some("host");
    let cluster = Cluster::builder(system, node).roles(role).join([server])?;
    let kind = EntityKind::new("worker").role("host");
    let entities = cluster.entities(kind, |_| async { Ok(Worker::<P>(PhantomData)) })?;
    cluster.joined().await?;
    Ok((cluster, entities))
}

pub(crate) async fn run<P: Payload>(child: &Child, payload: P) -> Result<()> {
    let (node, load) = (bind(&child.folder)?, child.load);
    let server = child.server.as_deref().map_or(Ok(node.address().clone()), str::parse)?;
    let system = ActorSystem::create("bench", Default::default()).await?;
    let member = if load.are_entities { Some(join(&system, &node, &server).await?) } else { None };
    let actors = match &member {
        Some((cluster, _)) => cluster.actors().clone(),
        None => {
            let actors = RemoteActors::new(&system, &node);
            node.on_tell_sink(&actors)?;
            actors
        }
    };
    let names = (0..load.targets).map(|n| format!("worker-{n}"));
    if child.server.is_none() {
        for name in names.filter(|_| !load.are_entities).chain(["echo".into()]) {
            actors.spawn(Props::create(|| Worker::<P>(PhantomData)), &name)?;
        }
        return serve_at(&server).await;
    }
    let actor = |name: &str| actors.handle_at(&format!("{server}/user/{name}"));
    let targets = match &member {
        Some((_, all)) => Targets::Entities(names.map(|it| all.get(it)).collect::<Result<_, _>>()?),
        None => Targets::Actors(names.map(|it| actor(&it)).collect::<Result<_, _>>()?),
    };
    let waits_for_capacity = child.subject == Subject::WhenReady;
    let own = system.actor_of(Props::create(|| Worker::<P>(PhantomData)), "sender")?;
    let sender = load.has_sender.then(|| Sender::from(&own));
    let client = ActorClient { payload, targets, sender, echo: actor("echo")?, waits_for_capacity };
    println!("{}", beside_gossip(&node, &server, measure(client, load, child.time)).await?);
    Ok(())
}
