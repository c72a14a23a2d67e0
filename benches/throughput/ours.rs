//! This crate's transport, over QUIC and in process.

use std::sync::Arc;

use anyhow::Result;
use cluster_quic::raw::{RemoteTellRef, gossip_inbox};
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigError, DevCa, Identity, InProcessNetwork, Received,
};

use crate::counter::Counter;
use crate::measure::{Pair, SET_UP, within};

/// The kind of handler that receives the tells.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handler {
    /// A sink, as `atomr-cluster`'s transports take.
    Sink,
    /// An `async fn`.
    Async,
}

/// The defaults.
pub(crate) fn config() -> Result<Config, ConfigError> {
    Config::builder("bench").build()
}

/// Where all nodes of the benchmark are.
pub(crate) fn identity(ca: &DevCa) -> Result<Identity> {
    Ok(ca.identity(&["127.0.0.1"])?)
}

/// Two nodes over QUIC on 127.0.0.1.
pub(crate) async fn quic(ca: &DevCa, config: &Config, handler: Handler) -> Result<Pair> {
    let identity = identity(ca)?;
    let node = || ClusterTransport::bind(config.clone(), &identity);
    between([node()?, node()?], handler).await
}

/// Two nodes on an in-process network.
pub(crate) async fn in_process(config: &Config) -> Result<Pair> {
    let network = InProcessNetwork::new();
    let node = |host| ClusterTransport::in_process(config.clone(), &network, host);
    between([node("a")?, node("b")?], Handler::Sink).await
}

/// The first node sends to the second.
async fn between(nodes: [ClusterTransport; 2], handler: Handler) -> Result<Pair> {
    let counter = Arc::new(Counter::new());
    for node in &nodes {
        let counter = Arc::clone(&counter);
        match handler {
            Handler::Sink => {
                let sink = move |_: &Address, tell: RemoteTellRef<'_>| {
                    counter.record(tell.target_path, tell.payload);
                };
                node.start(gossip_inbox::<()>(1).0, Arc::new(sink))?;
            }
            Handler::Async => node.on_tell(move |tell: Received| {
                let counter = Arc::clone(&counter);
                async move { counter.record(tell.target_path(), tell.payload()) }
            })?,
        }
    }
    let peer = nodes[0].peer(nodes[1].address())?;
    within(SET_UP, "an association", peer.connect()).await??;
    Ok(Pair::new(peer, counter, nodes))
}
