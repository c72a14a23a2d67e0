//! atomr-cluster's TCP transport.

use std::pin::Pin;
use std::sync::Arc;

use atomr_cluster::{GossipPdu, RemoteMessageSink};
use atomr_core::actor::Address;
use kit::bench::TcpNode;
use tokio::sync::mpsc;

use super::{Clock, Pinger};
use crate::Error;

pub(super) struct Tcp {
    here: TcpNode,
    there: Address,
    clock: Arc<Clock>,
    _there: TcpNode,
    _gossip: [mpsc::UnboundedReceiver<GossipPdu>; 2],
}

/// There: tells back.
struct Echo {
    clock: Arc<Clock>,
    there: TcpNode,
    here: Address,
}

/// Here.
struct Returned(Arc<Clock>);

fn tell(from: &TcpNode, to: &Address) {
    from.tell(to, "/user/echo".into(), vec![0x5a; 64]);
}

impl RemoteMessageSink for Echo {
    fn deliver(&self, _: &str, _: &str, _: &[u8], _: Option<&str>) {
        self.clock.arrived();
        tell(&self.there, &self.here);
    }
}

impl RemoteMessageSink for Returned {
    fn deliver(&self, _: &str, _: &str, _: &[u8], _: Option<&str>) {
        self.0.returned();
    }
}

pub(super) async fn connect() -> Result<Tcp, Error> {
    let (clock, node, echoing) = (Clock::new(), TcpNode::new(), TcpNode::new());
    let (here, here_gossip) = node.listen(Arc::new(Returned(Arc::clone(&clock)))).await?;
    let echo = Echo { clock: Arc::clone(&clock), there: echoing.clone(), here };
    let (there, there_gossip) = echoing.listen(Arc::new(echo)).await?;
    Ok(Tcp { here: node, there, clock, _there: echoing, _gossip: [here_gossip, there_gossip] })
}

impl Pinger for Tcp {
    fn clock(&self) -> &Clock {
        &self.clock
    }

    fn send(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        tell(&self.here, &self.there);
        Box::pin(std::future::ready(Ok(())))
    }
}
