//! Two nodes on 127.0.0.1, and what the one sends to the other.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use cluster_quic::raw::gossip_inbox;
use cluster_quic::{ClusterTransport, Config, Peer, Runtime, SendError, TellSink};
use harness::tell;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::case::Variant;
use super::places::Place;
use super::setting::Setting;
use super::sink::{Sink, TARGETS, target_path};
use super::tcp::Tcp;
use crate::probe::{self, Probe};

const SET_UP: Duration = Duration::from_secs(10);

/// Gossip that waits for the receiving daemon.
const INBOX: usize = 1024;

/// The sending node's view.
#[derive(Clone)]
pub(super) enum Pair {
    Ours {
        peer: Peer,
        /// Kept alive.
        _nodes: [ClusterTransport; 2],
    },
    Tcp(Arc<Tcp>),
}

impl Pair {
    pub(super) async fn connect(variant: Variant, setting: Setting<'_>) -> Result<Self> {
        match variant {
            Variant::Tcp => Ok(Self::Tcp(Arc::new(Tcp::connect(setting).await?))),
            _ => Self::ours(variant, setting).await,
        }
    }

    async fn ours(variant: Variant, setting: Setting<'_>) -> Result<Self> {
        let Setting { ca, places, place, sink, epoch, heard, lane_budget } = setting;
        let mut config = Config::builder("bench").congestion(variant.congestion());
        if let Some(bytes) = lane_budget {
            config = config.lane_budget(bytes);
        }
        if place == Place::Hogged {
            config = config.runtime(Runtime::Dedicated { threads: 2 });
        }
        let (config, identity) = (config.build()?, ca.identity(&["127.0.0.1"])?);
        // A node runs on the runtime that it is bound in.
        let bind = || {
            let _entered = places.nodes.enter();
            ClusterTransport::bind(config.clone(), &identity)
        };
        let nodes = [bind()?, bind()?];
        let (inbox, gossip) = gossip_inbox::<Probe>(INBOX);
        let handler = TellSink::from(Arc::clone(&sink));
        nodes[1].start(inbox, if sink.blocks() { handler.blocking() } else { handler })?;
        places.daemons[1].spawn(probe::receive(gossip, epoch, heard));
        nodes[0].start(gossip_inbox::<Probe>(1).0, sink)?;
        let peer = nodes[0].peer(nodes[1].address())?;
        timeout(SET_UP, peer.connect()).await??;
        Ok(Self::Ours { peer, _nodes: nodes })
    }

    pub(super) fn gossip(&self, probe: &Probe) {
        match self {
            Self::Ours { peer, .. } => drop(peer.send_gossip(probe)),
            Self::Tcp(tcp) => tcp.gossip(probe),
        }
    }

    /// Tells as fast as it goes, until the end. `full` is told when it goes no faster.
    pub(super) async fn saturate(self, sink: Arc<Sink>, payload: usize, full: Arc<Notify>) {
        match self {
            Self::Ours { peer, .. } => {
                let paths: Vec<_> = (0..TARGETS).map(target_path).collect();
                let payload = vec![0x5a; payload];
                for path in paths.iter().cycle() {
                    let sent = match peer.tell(tell(path, &payload)) {
                        Err(SendError::Full { message: tell, .. }) => {
                            full.notify_one();
                            peer.tell_when_ready(tell).await
                        }
                        sent => sent,
                    };
                    if sent.is_err() {
                        return;
                    }
                }
            }
            Self::Tcp(tcp) => tcp.saturate(&sink, payload, &full).await,
        }
    }

    /// Tells so many, at once; there must be room.
    pub(super) fn queue(&self, tells: usize, payload: usize) -> Result<()> {
        let bytes = vec![0x5a; payload];
        for n in 0..tells {
            let path = target_path(n);
            match self {
                Self::Ours { peer, .. } => {
                    peer.tell(tell(&path, &bytes)).map_err(|error| anyhow!("{error}"))?;
                }
                Self::Tcp(tcp) => tcp.tell(path, bytes.clone()),
            }
        }
        Ok(())
    }
}
