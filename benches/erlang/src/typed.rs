//! The subject `typed`: the same values without actors, through a `Topic` and a `Method`.

use std::sync::atomic::Ordering::Relaxed;

use anyhow::Result;
use cluster_quic::{Address, ClusterTransport, Method, Topic};

use crate::child::{Child, serve_at};
use crate::client::{COUNTED, Client, measure};
use crate::node::{beside_gossip, bind};
use crate::payload::Payload;

const GET_COUNTED: Method<(), u64> = Method::new("bench/counted");

struct TypedClient<P> {
    payload: P,
    node: ClusterTransport,
    server: Address,
}

impl<P: Payload> TypedClient<P> {
    const DATA: Topic<P> = Topic::new("bench/data");
    const ECHO: Method<P, P> = Method::new("bench/echo");
}

impl<P: Payload> Client for TypedClient<P> {
    async fn tell(&self, _: usize) -> Result<()> {
        Ok(Self::DATA.tell_when_ready(&self.node, &self.server, &self.payload.clone()).await?)
    }

    async fn ask(&self, _: Option<usize>) -> Result<()> {
        Self::ECHO.call(&self.node, &self.server, &self.payload.clone()).await?;
        Ok(())
    }

    async fn counted(&self) -> Result<u64> {
        Ok(GET_COUNTED.call(&self.node, &self.server, &()).await?)
    }
}

pub(crate) async fn run<P: Payload>(child: &Child, payload: P) -> Result<()> {
    let node = bind(&child.folder)?;
    let Some(server) = &child.server else {
        TypedClient::<P>::DATA.serve(&node, |_, _| async { _ = COUNTED.fetch_add(1, Relaxed) })?;
        TypedClient::<P>::ECHO.serve(&node, |_, payload| async { Ok(payload) })?;
        GET_COUNTED.serve(&node, |_, ()| async { Ok(COUNTED.load(Relaxed)) })?;
        return serve_at(node.address()).await;
    };
    let server: Address = server.parse()?;
    let client = TypedClient { payload, node: node.clone(), server: server.clone() };
    println!("{}", beside_gossip(&node, &server, measure(client, child.load, child.time)).await?);
    Ok(())
}
