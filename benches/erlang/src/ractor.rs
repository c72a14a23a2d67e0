//! The subject `ractor`: `ractor_cluster` over plain TCP.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, anyhow};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, call, pg};
use ractor_cluster::{NodeServer, RactorClusterMessage, client_connect};
use tokio::time::{sleep, timeout};

use crate::child::{Child, free_port, serve_at};
use crate::client::{COUNTED, Client, TIMEOUT, measure};

#[derive(RactorClusterMessage)]
enum Message {
    Data(Vec<u8>),
    #[rpc]
    Echo(Vec<u8>, RpcReplyPort<Vec<u8>>),
    #[rpc]
    Counted(RpcReplyPort<u64>),
}

struct Worker;

impl Actor for Worker {
    type Msg = Message;
    type State = ();
    /// The group in which other nodes find it.
    type Arguments = &'static str;

    async fn pre_start(
        &self,
        own: ActorRef<Message>,
        group: &str,
    ) -> Result<(), ActorProcessingErr> {
        pg::join(group.into(), vec![own.get_cell()]);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Data(_) => _ = COUNTED.fetch_add(1, Relaxed),
            Message::Echo(payload, reply) => reply.send(payload)?,
            Message::Counted(reply) => reply.send(COUNTED.load(Relaxed))?,
        }
        Ok(())
    }
}

struct RactorClient {
    payload: Vec<u8>,
    targets: Vec<ActorRef<Message>>,
    echo: ActorRef<Message>,
}

impl Client for RactorClient {
    async fn tell(&self, target: usize) -> Result<()> {
        self.targets[target].cast(Message::Data(self.payload.clone())).map_err(|e| anyhow!("{e}"))
    }

    async fn ask(&self, target: Option<usize>) -> Result<()> {
        let actor = target.map_or(&self.echo, |target| &self.targets[target]);
        call!(actor, Message::Echo, self.payload.clone()).map(drop).map_err(|e| anyhow!("{e}"))
    }

    async fn counted(&self) -> Result<u64> {
        call!(self.echo, Message::Counted).map_err(|e| anyhow!("{e}"))
    }
}

async fn members(group: &str, count: usize) -> Vec<ActorRef<Message>> {
    loop {
        let members = pg::get_members(&group.to_owned());
        if members.len() == count {
            return members.into_iter().map(ActorRef::from).collect();
        }
        sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) async fn run(child: &Child, payload: Vec<u8>) -> Result<()> {
    let port = free_port()?;
    let node =
        NodeServer::new(port, "bench".into(), port.to_string(), "localhost".into(), None, None);
    let (node, _) =
        Actor::spawn(None, node.with_listen_addr(Ipv4Addr::LOCALHOST.into()), ()).await?;
    let Some(server) = &child.server else {
        for group in std::iter::repeat_n("workers", child.load.targets).chain(["echo"]) {
            Actor::spawn(None, Worker, group).await?;
        }
        return serve_at(&format!("127.0.0.1:{port}")).await;
    };
    client_connect(&node, server).await?;
    let targets = timeout(TIMEOUT, members("workers", child.load.targets)).await?;
    let echo = timeout(TIMEOUT, members("echo", 1)).await?.remove(0);
    println!("{}", measure(RactorClient { payload, targets, echo }, child.load, child.time).await?);
    Ok(())
}
